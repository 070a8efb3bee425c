"""Checks that certificates are valid and do not expire soon."""

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.concerns import Concern
from failoverd.core.readiness.fixes import RELOAD, Fix, as_postgres, here, psql
from failoverd.core.readiness.rehearsal_results import NodeCertificate
from failoverd.core.readiness.survey import (
    Check,
    ServerReadiness,
    Survey,
    Verdict,
    combined,
    fails,
    passes,
    warns,
)
from failoverd.text import span

DAY_S = 86400.0
CERTIFICATE_WARN_S, CERTIFICATE_FAIL_S = 14 * DAY_S, 2 * DAY_S


def certificate(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The node's server, replication client and CA certificates are valid for two more weeks.

    An earlier expiry is a warning. It is a failure if the server's is within two days.
    """
    checks: list[Check] = []
    if server.certificate_ends_at is not None:
        fix = as_postgres(node, psql(RELOAD), "after renewing ssl_cert_file")
        subject, left_s = "the server's TLS certificate", server.certificate_ends_at - survey.at
        checks.append(judge_certificate(decisions.CERTIFICATE_EXPIRES, subject, left_s, fix))
    if rehearsal := survey.found.rehearsals.get(node):
        files = sorted(rehearsal.certificates, key=lambda file: file.ends_at)
        checks += (_replication_certificate(survey, node, file) for file in files)
    problems = [check for check in checks if check.verdict is not Verdict.PASS]
    return combined(problems) if problems else next(iter(checks), None)


def _replication_certificate(survey: Survey, node: NodeName, file: NodeCertificate) -> Check:
    """Never fail, because an expiry does not end a connection. The trial logins show its harm."""
    concern = decisions.REPLICATION_CERTIFICATE_EXPIRES
    subject = f"the replication login's TLS certificate in {file.file}"
    renew = here(f"replace {file.file} on {node} with a renewed one", "the next connection uses it")
    check = judge_certificate(concern, subject, file.ends_at - survey.at, renew)
    return warns(concern, check.sentence, renew) if check.failed else check


def judge_certificate(concern: Concern, subject: str, left_s: float, fix: Fix) -> Check:
    if left_s > CERTIFICATE_WARN_S:
        return passes(f"{subject} is valid for {span(left_s)}")
    if left_s <= 0:
        return fails(f"{subject} has expired", fix)
    message = f"{subject} expires in {span(left_s)}"
    return warns(concern, message, fix) if left_s > CERTIFICATE_FAIL_S else fails(message, fix)
