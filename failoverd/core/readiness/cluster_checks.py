"""Cluster-wide checks: the primary, fencing, redirect targets and the daemon itself."""

import re

from failoverd.core.diagnosis.commit_stall import is_out_of_transaction_ids
from failoverd.core.diagnosis.memory import writable_servers
from failoverd.core.diagnosis.stranded import is_stalled
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.commits import WHAT_HOLDS_BACK_VACUUM
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.values import NodeName, WallTime
from failoverd.core.failover.incident_elections import stops_within_s
from failoverd.core.policy import Mode
from failoverd.core.readiness import decisions
from failoverd.core.readiness.certificate_checks import judge_certificate
from failoverd.core.readiness.fixes import RELOAD, Fix, as_postgres, here, psql
from failoverd.core.readiness.recovery_checks import INSTALL_GATE
from failoverd.core.readiness.recovery_time import (
    MEANING,
    unseen_writes_to_allow_s,
)
from failoverd.core.readiness.survey import (
    Check,
    OfCluster,
    OfNode,
    OwnCertificate,
    Row,
    RungTrial,
    Survey,
    Verdict,
    combined,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.core.reconcile.dead_man_conditions import lacks_required_gate
from failoverd.text import listed, shell_word, size, span, they

STATE_DIR_FAIL_BYTES, STATE_DIR_WARN_BYTES = 64 << 20, 1 << 30


def one_primary(survey: Survey) -> Check | None:
    """Exactly one node accepts writes, and it is not about to run out of transaction IDs."""
    writable = sorted(writable_servers(survey.view, survey.memory))
    message = (
        f"{they(writable, 'accepts', 'accept')} writes" if writable else "no node accepts writes"
    )
    if len(writable) == 1:
        report = survey.view.report(writable[0])
        if report.server is not None and report.server.read_only:
            reset = psql("alter system reset default_transaction_read_only", RELOAD)
            fix = as_postgres(writable[0], reset, "unless that is intended")
            return warns(
                decisions.READ_ONLY_PRIMARY,
                f"{writable[0]} is the primary, but is set to read-only",
                fix,
            )
        if report.server is not None and report.server.is_near_wraparound:
            state = "has run" if is_out_of_transaction_ids(report) else "is running"
            fix = as_postgres(
                writable[0], "vacuumdb --all", f"first end any of these: {WHAT_HOLDS_BACK_VACUUM}"
            )
            return fails(f"{writable[0]} {state} out of transaction IDs, which stops writes", fix)
        write = report.write
        if write.ok or write.outcome is Outcome.NOT_TRIED:
            return passes(message)
        why = write.detail or write.outcome.words
        fix = as_postgres(writable[0], 'df -h "$PGDATA"', "also check the server log")
        return fails(f"{writable[0]} serves reads, but a test write failed ({why})", fix)
    if not writable and survey.primary in survey.awaiting_upgrade:
        return not_known("the upgraded primary is not admitted yet")
    if not writable and survey.primary is not None and survey.view.server(survey.primary) is None:
        return not_known("the primary is not responding")
    if not writable and all(survey.view.server(node) is None for node in survey.policy.nodes):
        return not_known("no server is responding")
    to_do = (
        here(survey.to_do)
        if survey.to_do
        else here("make exactly one node the primary, as docs/recovery.md describes")
    )
    return fails(message, to_do)


def failover_possible(survey: Survey) -> Check | None:
    """A standby could take over now, and no cooldown, pause or mode prevents it."""
    if not survey.obstacles:
        return passes("if the primary failed now, a standby would take over")
    why = "; ".join(survey.obstacles)
    if survey.primary is None:
        return fails(why, here("first fix the failures of the `sql` check"))
    if len(survey.policy.nodes) == 1 and survey.view.report(survey.primary).serves:
        add = here("failoverd add HOST", "HOST must have PostgreSQL's packages installed")
        return warns(
            decisions.ONLY_NODE,
            f"{survey.primary} is the only node, so no standby could take over",
            add,
        )
    if survey.view.server(survey.primary) is None:
        message = f"{survey.primary} cannot be replaced automatically now: {why}"
    else:
        message = f"if {survey.primary} failed now, no standby would take over: {why}"
    if survey.shared is not None and survey.shared.leader and not survey.shared.leads:
        return fails(
            message, here("failoverd check", f"run this on the leader, {survey.shared.leader}")
        )
    if survey.to_do:
        return fails(message, here(survey.to_do))
    if survey.by_hand:
        return fails(message, here(survey.by_hand, "this replaces the primary now"))
    effect = "" if survey.view.report(survey.primary).serves else "may start a failover"
    fixes = [here(command, effect) for command in survey.commands]
    if survey.policy.mode is not Mode.AUTOMATIC:
        which = f", which {effect}" if effect else ""
        managers = listed(sorted(set(survey.memory.other_managers.values()) - {""}), none="")
        when = f"after stopping {managers} on every node; " if managers else ""
        fixes.append(here("failover: {mode: automatic}", f"{when}then failoverd reload{which}"))
    site = survey.policy.site_of(survey.primary)
    if survey.policy.nodes_in(site) == [survey.primary] and site and not survey.policy.leaves_site:
        note = f"then failoverd reload; or add a standby in site {site}"
        fixes.append(here("failover: {across_sites: automatic}", note))
    otherwise = "remove that obstacle; the other checks and `failoverd status` show how"
    if shut_down := listed(survey.memory.shut_down_standbys, none=""):
        otherwise = f"let {shut_down} boot again"  # During a reboot, no other check fails.
    elif survey.is_paused:  # Resuming early could disturb the work for which it was paused.
        otherwise = "finish the work for which failoverd is paused; `failoverd status` shows how"
    return fails(message, *(fixes or [here(otherwise)]))


def unknown_walsenders(survey: Survey) -> Check | None:
    """Only nodes of this cluster and backup tools stream from the primary."""
    server = survey.view.server(survey.primary)
    if server is None:
        return not_known("the primary is not responding")
    known_names = {*survey.policy.nodes, *survey.memory.application_names.values()}
    addresses = {node.host for node in survey.policy.nodes.values()}
    unknown = sorted(
        (sender.application_name, sender.client_address.partition("/")[0])
        for sender in server.senders
        if sender.application_name not in known_names
        and not sender.is_logical
        and not (
            survey.policy.keeper if is_keeper(sender.application_name) else sender.is_copy_client
        )
        and sender.client_address.partition("/")[0] not in addresses
    )
    if not unknown:
        return passes("only nodes of this cluster and backup tools stream from the primary")
    clients = [f"{name or 'unnamed'} from {address or 'localhost'}" for name, address in unknown]
    return warns(
        decisions.UNKNOWN_CLIENT,
        f"the primary streams to clients missing from the configuration ({listed(clients)}):"
        " they would not be repointed after a failover",
        *(
            here(_add_command(*client), "if this client is a standby; otherwise stop the client")
            for client in unknown
        ),
    )


def _add_command(application_name: str, address: str) -> str:
    """Return the `failoverd add` command that makes an unknown replication client a node.

    The client chooses its own `application_name` and the operator will paste this text, so only a
    simple name is copied.
    """
    is_plain = re.fullmatch("[A-Za-z][A-Za-z0-9._-]{0,62}", application_name)
    name = f" --name {application_name}" if is_plain and application_name != "walreceiver" else ""
    return f"failoverd add {shell_word(address or 'localhost')}{name}"


def fence_rungs(survey: Survey, node: NodeName) -> Check | None:
    """Each fencing method in `fencing.ladder` works, as far as it can be tested safely."""
    trials = [*_try_stop(survey, node), *survey.found.rungs.get(node, ())]
    failed = [trial for trial in trials if trial.works is False]
    if len(trials) < len(survey.means.rungs):
        return not_known("some methods in fencing.ladder have not been tested yet")
    if [trial.rung for trial in failed] == ["stop"]:
        return not_known(failed[0].sentence)  # The ssh_login, sudo or identity check has the fix.
    if not failed:
        return passes(
            "; ".join(f"fencing method {trial.rung}: {trial.sentence}" for trial in trials)
        )
    failures = "; ".join(f"{trial.rung}: {trial.sentence}" for trial in failed)
    fix = here(
        f"run {failed[-1].rung} manually with action=status (docs/fencing.md), and correct"
        " fencing.ladder or the node's agent"
    )
    if len(failed) < len(trials):
        # `stop` needs the host. A method that cannot be tested is assumed to work.
        has_spare = survey.policy.dead_man is not None or any(
            trial.rung != "stop" and trial.works is not False for trial in trials
        )
        concern = decisions.SPARE_FENCING_METHOD if has_spare else decisions.CANNOT_FENCE_HOST
        return warns(concern, f"a fencing method does not work ({failures})", fix)
    return fails(f"this node cannot be fenced: no fencing method works ({failures})", fix)


def _try_stop(survey: Survey, node: NodeName) -> list[RungTrial]:
    """Test the `stop` fencing method, which needs SSH and permission to signal PostgreSQL."""
    if all(rung.name != "stop" for rung in survey.means.rungs):
        return []
    host = survey.found.hosts.get(node)
    if host is None:
        return [RungTrial("stop", False, "failoverd could not probe the node's host over SSH")]
    works = host.owns_data and node in survey.memory.calibrations
    message = "failoverd can" if works else "failoverd cannot"
    message += " identify the node's PostgreSQL server over SSH"
    return [RungTrial("stop", works, message)]


_DEAD_MAN = "the dead-man switch"


def dead_man(survey: Survey) -> Check | None:
    """The dead-man switch is armed, if `fencing.ladder` has one."""
    if survey.dead_man is None:
        return None
    if survey.dead_man and survey.obstacles:
        return not_known(
            f"no failover is possible now, and {_DEAD_MAN} is armed only while one is possible"
        )
    if not survey.dead_man:
        return passes(f"{_DEAD_MAN} is armed{_cost_of_dead_man(survey)}")
    if survey.dead_man_pending:
        return not_known(f"{_DEAD_MAN} is about to be armed")
    message = f"{_DEAD_MAN} is not armed: {survey.dead_man}"
    if survey.primary and lacks_required_gate(survey.view.report(survey.primary), survey.policy):
        return warns(decisions.NOT_ARMED, message, here(INSTALL_GATE))
    if _limits_prevent_arming(survey):
        return warns(decisions.NOT_ARMED, message, *_loss_limit_fixes(survey))
    return fails(
        message,
        here(
            "failoverd check",
            "if the cause above does not pass by itself, fix it; failoverd then arms the switch",
        ),
    )


def _cost_of_dead_man(survey: Survey) -> str:
    lost, policy = survey.dead_man_loss_bytes, survey.policy
    if policy.max_unseen_writes_s is not None:
        period = span(stops_within_s(policy))
        return f"; an isolated asynchronous primary can lose its last {period} of commits"
    return (
        f"; up to {size(lost)} of WAL may be lost before the switch stops an isolated primary"
        if lost
        else ""
    )


def _limits_prevent_arming(survey: Survey) -> bool:
    """Return whether the data loss limits prevent arming the dead-man switch at this load."""
    lost, policy = survey.dead_man_loss_bytes, survey.policy
    if policy.max_unseen_writes_s is None:
        return lost > policy.max_data_loss_bytes
    is_too_short = policy.max_unseen_writes_s < stops_within_s(policy)
    return is_too_short or lost > policy.max_data_loss_bytes // 2


_RESTORE_RECEIVERS = here(
    "failoverd status", "this shows why commits are not protected by synchronous replication now"
)


def _loss_limit_fixes(survey: Survey) -> tuple[Fix, ...]:
    """Suggest data loss limits that allow a failover when a busy primary's host is lost."""
    policy = survey.policy
    if policy.synchronous_managed:
        return (_RESTORE_RECEIVERS,)
    if not policy.max_data_loss_bytes:
        return (
            here(
                "synchronous: managed",
                "replicate synchronously, because max_data_loss: 0 allows no loss",
            ),
        )
    seconds = unseen_writes_to_allow_s(policy)
    cost = (
        f"an isolated asynchronous primary can then lose its last {seconds} s of commits"
        " (max_unseen_writes)"
    )
    if (policy.max_unseen_writes_s or 0) < seconds:
        return (here(f"failover: {{max_unseen_writes: {seconds}s}}", cost),)
    if any(is_stalled(survey.view.server(node)) for node in survey.standbys):
        return (here("first fix the failure of the `streaming` check"),)
    needed_mb = 2 * (survey.dead_man_loss_bytes >> 20) + 2
    limit = f"failover: {{max_data_loss: {max(needed_mb, policy.max_data_loss_bytes >> 19)}MB}}"
    return (
        here(
            limit, "a failover can then lose that much WAL; alternatively, reduce the standby's lag"
        ),
    )


def redirect(survey: Survey) -> Check | None:
    """Every redirect target responds and points at the primary."""
    if not survey.policy.targets:
        return None
    problems: list[Check] = []
    for name, target in sorted(survey.policy.targets.items()):
        report = survey.targets.get(name)
        if report is None:
            continue
        if not report.look.ok:
            sentence = f"{name} cannot be queried: {report.sentence or report.look.detail}"
            problems.append(fails(sentence, _FIX_HOSTS if target.virtual_ip else _CORRECT_TARGET))
        elif not report.leads_to(survey.primary):
            where = listed(sorted(report.points_at))
            wanted = (
                f"not at {survey.primary}, the primary"
                if survey.primary
                else "but the primary is unknown"
            )
            sentence = f"{name} points at {where}, {wanted}"
            if target.virtual_ip and survey.primary:  # A host can hold it without serving clients.
                sentence = (
                    f"{name} does not lead to {survey.primary}, the primary: {report.sentence}"
                )
            problems.append(fails(sentence, _AWAIT_REDIRECT))
    return combined(problems) or passes(
        "all redirect targets, such as proxies or virtual IPs, point at the primary"
    )


_CORRECT_TARGET = here("correct the `redirect` section or the target (docs/redirect.md)")
_FIX_HOSTS = here("first fix the failure of the `redirect_to_node` or `ssh_login` check")
_AWAIT_REDIRECT = here(
    "failoverd status",
    "the daemon retries the redirect; if that keeps failing, correct the `redirect` section or the"
    " target (docs/redirect.md)",
)


def state_dir(survey: Survey) -> Check | None:
    """The journal is writable and undamaged, and its disk has 1 GB free.

    Less free space is a warning, and less than 64 MB is a failure.
    """
    own = survey.found.own
    fix = here(f"install -d -o failoverd -g failoverd -m 750 {shell_word(own.state_dir)}")
    if own.state_dir_fault:
        return fails(
            f"failoverd cannot write to {own.state_dir} and will not act until it can:"
            f" {own.state_dir_fault}",
            fix,
        )
    if survey.view.journal_failing:
        return fails(
            "failoverd will not act, even to fail over, until this is fixed:"
            f" {survey.view.journal_failing}",
            here(
                f"df -h {shell_word(own.state_dir)}",
                "if this file system is full, free some space on it; otherwise fix the error above",
            ),
        )
    if own.damaged_journal:
        return warns(
            decisions.JOURNAL_STILL_WORKS,
            f"failoverd's journal was damaged; the damaged file was moved to {own.damaged_journal}",
            here("check that disk, and delete the file when it is no longer needed"),
        )
    free = own.state_free_bytes
    if free is None or free >= STATE_DIR_WARN_BYTES:
        return passes("failoverd can write its journal")
    message = f"only {size(free)} free in {own.state_dir}, where failoverd saves its state"
    grow = here("enlarge that file system: once it is full, only a few failovers are possible")
    return (
        fails(message, grow)
        if free < STATE_DIR_FAIL_BYTES
        else warns(decisions.JOURNAL_STILL_WORKS, message, grow)
    )


def reload(survey: Survey) -> Check | None:
    """The running daemon has loaded the current configuration file."""
    if not survey.found.own.in_daemon:
        return None
    if survey.found.own.not_in_force:
        return warns(
            decisions.NOT_RELOADED, survey.found.own.not_in_force, here(survey.found.own.reload)
        )
    return passes("the current configuration file is loaded")


def own_certificates(survey: Survey) -> Check | None:
    """The daemon's own certificates are valid for two more weeks.

    An earlier expiry is a warning, and one within two days is a failure.
    """
    # Report the worst verdict. Among equal verdicts, report the certificate that expires first.
    certificates = sorted(
        survey.found.own.certificates, key=lambda certificate: certificate.ends_at
    )
    checks = [_own_certificate(certificate, survey.at) for certificate in certificates]
    return max(checks, key=lambda check: check.severity, default=None)


def _own_certificate(certificate: OwnCertificate, now: WallTime) -> Check:
    renew = here(f"replace {certificate.file} with a renewed one", "failoverd needs no restart")
    is_needed = certificate.is_needed
    concern = decisions.OWN_CERTIFICATE_EXPIRES if is_needed else decisions.API_CERTIFICATE_EXPIRES
    check = judge_certificate(
        concern, f"the TLS certificate in {certificate.file}", certificate.ends_at - now, renew
    )
    optional = check.verdict is Verdict.FAIL and not is_needed
    return warns(concern, check.sentence, renew) if optional else check


def leadership(survey: Survey) -> Check | None:
    """The daemon starts at boot. Of several, one is the leader and another could take over."""
    election = _election(survey)
    if not survey.found.own.is_unit_disabled:
        return election
    disabled = warns(
        decisions.UNIT_DISABLED,
        "failoverd.service is disabled, so the daemon would not start after a reboot of its host",
        here("systemctl enable failoverd", "as root"),
    )
    return combined([check for check in (election, disabled) if check.fixes])


def _election(survey: Survey) -> Check:
    shared = survey.shared
    if shared is None:
        return passes("no leader election is configured, so this daemon acts alone")
    if shared.failing and shared.state_unreadable:
        fix = here(
            "failoverd --version",
            "run this on each daemon's host, then upgrade all daemons to the newest version",
        )
        return fails(shared.sentence, fix)
    if shared.failing:
        return fails(
            f"etcd is unavailable, so a failed primary would not be replaced: {shared.failing}",
            here(
                "etcdctl endpoint health",
                "this shows whether etcd responds; see docs/several-daemons.md. PostgreSQL keeps"
                " running without etcd.",
            ),
        )
    if not shared.leads and not shared.leader:
        fix = here(
            "etcdctl endpoint health", "each daemon must reach etcd: docs/several-daemons.md"
        )
        return fails("no daemon is the leader, so a failed primary would not be replaced", fix)
    if not shared.others:
        return warns(
            decisions.ONLY_DAEMON,
            "no other daemon could take over from this one",
            here("start another failoverd daemon"),
        )
    if shared.leads:
        return passes(f"this daemon is the leader; {listed(shared.others)} could take over")
    return passes(f"{shared.leader} is the leader; this daemon could take over")


def rto(survey: Survey) -> Check | None:
    """For every fault that failoverd handles, the worst-case outage is within `failover.rto`."""
    wanted = survey.means.rto_s
    if wanted is None or not survey.objectives:
        return None
    covered = [
        (objective, objective.worst_s)
        for objective in survey.objectives
        if objective.worst_s is not None
    ]
    late = [
        f"{worst_s:.1f} s if {MEANING[goal.fault]}" for goal, worst_s in covered if worst_s > wanted
    ]
    if late:
        fix = here(
            "failoverd check --all",
            "this shows how long each failover step can take; shorten the slowest step (lower"
            " detection.failures, a value in `limits` or a timeout in fencing.ladder), or raise"
            " failover.rto",
        )
        return fails(
            f"an outage may last longer than failover.rto ({wanted:g} s), the longest acceptable"
            f" outage. It can last {'; '.join(late)}",
            fix,
        )
    return passes(
        f"every fault that is handled automatically causes an outage of at most {wanted:g} s"
    )


def not_covered(survey: Survey) -> Check | None:
    """A primary whose host is lost or isolated could be replaced automatically."""
    if not survey.objectives or len(survey.policy.nodes) == 1:
        return None
    gaps = [objective for objective in survey.objectives if objective.worst_s is None]
    unfenced = [objective for objective in gaps if not objective.chosen]
    if (
        survey.policy.keeper
        and not survey.found.own.in_daemon
        and survey.policy.fences_without_host
    ):
        return not_known("it depends on the keeper, whose state only the daemon knows")
    if unfenced and survey.means.dead_man_off:
        return not_known(f"{_DEAD_MAN} is not armed")
    is_configured = survey.policy.fences_without_host or survey.policy.dead_man is not None
    concern = decisions.COVERAGE_LAPSED if is_configured else decisions.CONFIRMED_BY_HAND
    if unfenced and unfenced[0].by:
        fix = here(
            "list only running standbys in synchronous_standby_names, or raise"
            " failover.max_data_loss"
        )
        if survey.policy.synchronous_managed:
            fix = _RESTORE_RECEIVERS
        elif not any(survey.view.report(node).is_standby for node in survey.policy.nodes):
            fix = here("bring a standby back")
        return warns(concern, f"if the primary's host is lost or isolated, {unfenced[0].why}", fix)
    if survey.host_loss_gap and survey.policy.fences_without_host:
        message = f"if the primary's host is lost or isolated, {survey.host_loss_gap}"
        return warns(concern, message, *_loss_limit_fixes(survey))
    if unfenced:
        has_limit = survey.policy.max_unseen_writes_s is not None
        return warns(
            decisions.CONFIRMED_BY_HAND,
            "if the primary's host is lost or isolated, the failover waits until you confirm that"
            " the host is off",
            here(
                "fencing: {ladder: [stop, {dead_man: {ttl: 5s}}]}",
                "with this, an isolated primary stops itself (docs/dead-man.md); alternatively,"
                " use a fence agent (docs/fencing.md)",
            ),
            *(() if has_limit else _loss_limit_fixes(survey)),
        )
    if survey.policy.max_commit_stall_s is None and survey.policy.mode is Mode.AUTOMATIC:
        return warns(
            decisions.STALLS_BY_HAND,
            "a primary that runs but cannot commit, as on a hung disk, may need an operator",
            here(
                "failover: {max_commit_stall: 20s}",
                "with this key in that section, a standby takes over (docs/detection.md)",
            ),
        )
    if gaps:
        return passes(
            "these faults need an operator, because they are not handled automatically:"
            f" {'; '.join(MEANING[gap.fault] for gap in gaps)}"
        )
    return passes("every kind of fault is handled automatically")


ROWS: tuple[Row, ...] = (
    *map(OfCluster, (one_primary, failover_possible)),
    OfNode(fence_rungs),
    *map(OfCluster, (dead_man, redirect, unknown_walsenders, state_dir, reload, own_certificates,
                     leadership, rto, not_covered)),
)  # fmt: skip
