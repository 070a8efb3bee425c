"""Trial logins keep secrets off command lines, and any reply from a host is parsed safely."""

import base64

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from failoverd.config.conninfo import parse_conninfo
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.rehearsal_results import LoginOutcome, LoginPurpose
from failoverd.effects.logins import TrialLogin, login_arguments, login_trials
from failoverd.transport.host import HostAnswer

PG2 = NodeName("pg2")
LOGIN = TrialLogin(LoginPurpose.FOLLOW, PG2, {"host": "h", "user": "u", "application_name": "pg3"})
FAILED = 'connection to server at "h", port 5432 failed: FATAL:  '
NO_RULE = 'no pg_hba.conf entry for replication connection from host "192.0.2.9", user "u"'


def trials(*lines):
    fields = {"login": lines, "system_identifier": ("77",)}
    return login_trials([LOGIN], HostAnswer(Outcome.OK, 0, fields, CommandRun(PG2, "", "", 0.0)))


def test_connection_string_omits_secrets_and_the_standbys_application_name():
    options = {**LOGIN.options, "password": "first", "sslpassword": "second"}
    (encoded,) = login_arguments([TrialLogin(LoginPurpose.FOLLOW, PG2, options)]).values()
    conninfo = parse_conninfo(base64.b64decode(encoded.split(":")[2]).decode())
    assert not {"first", "second", "pg3"} & set(conninfo.values())


@pytest.mark.parametrize(
    ("line", "outcome"),
    [
        ("0 0 WARNING: noise\t77|1|0/3000000|", LoginOutcome.OK),
        ("0 0 78|1|0/3000000|", LoginOutcome.OTHER_CLUSTER),
        ("0 124 ", LoginOutcome.UNREACHABLE),
        (f"0 2 psql: error: {FAILED}{NO_RULE}\t{FAILED}{NO_RULE}", LoginOutcome.NO_RULE),
        (f"0 2 {FAILED}password authentication failed\t{FAILED}{NO_RULE}", LoginOutcome.REFUSED),
        (f"0 2 {FAILED}Anzahl überschreitet max_wal_senders", LoginOutcome.BUSY),
        (f"0 2 {FAILED}the database system is shutting down", LoginOutcome.BUSY),
        (f"0 2 {FAILED}the database system is starting up", LoginOutcome.BUSY),
    ],
)
def test_reply_is_classified(line, outcome):
    assert trials(line)[0].outcome is outcome


@settings(max_examples=100, deadline=None, derandomize=True)
@given(st.lists(st.tuples(st.sampled_from(["", "0 ", "0 2 ", "1 0 "]), st.text()).map("".join)))
@pytest.mark.long
def test_arbitrary_reply_is_never_a_successful_login(lines):
    result = trials(*lines)
    assert result is None or result[0].outcome is not LoginOutcome.OK
