"""`check` names a slot limit, a password or an installed setting that has gone stale."""

from dataclasses import replace

import pytest

from failoverd.core.readiness.neighbors import ResponderReply
from failoverd.core.readiness.rehearsal_results import LoginPurpose
from failoverd.core.readiness.slot_limit import LIMIT_EXCEEDS_SPACE, SETTING
from failoverd.core.readiness.survey import Verdict
from tests.support.readiness import (
    GB,
    checks_of,
    healthy,
    login_fails,
    of_host,
    responder_replies,
    setting,
    slot,
)
from tests.support.scripted_failover import PG1, PG2


def check_of(survey, name, node):
    return next(check for check in checks_of(survey, name) if check.node == node)


def with_limit(limit_mb, free_bytes=4 * GB, **slot_facts):
    survey = setting(PG1, SETTING, str(limit_mb))(slot(**slot_facts)(healthy()))
    return of_host(PG1, wal_free_bytes=free_bytes)(survey)


@pytest.mark.parametrize(
    ("survey", "suggested"),
    [
        (with_limit(-1), None),
        (with_limit(4096), None),
        (with_limit(5000), "2048MB"),
        (with_limit(5000, retained_bytes=GB), None),
        (with_limit(6000, retained_bytes=GB), "3072MB"),
        (with_limit(5000, retained_bytes=GB, wal_status="lost"), "2048MB"),
        (replace(with_limit(4000), raised=frozenset({(LIMIT_EXCEEDS_SPACE, PG1)})), "2048MB"),
    ],
)
def test_slot_limit_beyond_the_free_space_degrades_the_verdict(survey, suggested):
    check = check_of(survey, "disk_space", PG1)
    assert check.in_verdict is bool(suggested)
    assert (suggested or "") in check.fix


def test_slot_limit_does_not_hide_a_nearly_full_disk():
    check = check_of(with_limit(5000, GB // 2), "disk_space", PG1)
    assert "shuts down when the disk is full" in check.sentence
    assert SETTING in check.sentence
    assert check_of(with_limit(5000, 1 << 20), "disk_space", PG1).failed


def refused(*purposes, user="replicator", has_stored_password=True):
    survey = login_fails(PG2, *purposes, user=user, has_stored_password=has_stored_password)
    return check_of(survey(healthy()), "replication_login", PG2)


@pytest.mark.parametrize(
    ("check", "fix"),
    [
        (refused(LoginPurpose.RECONNECT), "failoverd setup"),
        (refused(LoginPurpose.RECONNECT, LoginPurpose.STREAM_AS_ROLE), r'\password "replicator"'),
        (refused(LoginPurpose.RECONNECT, user="own"), "show primary_conninfo"),
        (refused(LoginPurpose.RECONNECT, has_stored_password=False), "show primary_conninfo"),
    ],
)
def test_fix_for_a_refused_password_depends_on_who_stored_it(check, fix):
    assert fix in check.fix


def test_installed_program_with_other_settings_degrades_the_verdict():
    survey = of_host(PG2, stale_settings=("copy_command", "service"))(healthy())
    check = check_of(survey, "host_program", PG2)
    assert "the restore command in `rebuild` and postgres.service" in check.sentence
    assert check.in_verdict
    assert check.fix.startswith("failoverd setup")


def test_responder_that_cannot_ask_its_upstream_is_named():
    survey = responder_replies(ResponderReply.ANSWERED, ResponderReply.NO_UPSTREAM)(healthy())
    check = check_of(survey, "responder", PG2)
    assert (check.verdict, check.fixes[0].command) == (Verdict.WARN, "failoverd setup")


@pytest.mark.parametrize("free_bytes", [GB // 2, 1 << 20, 50 * GB])
def test_fix_of_a_short_disk_begins_with_the_data_that_failoverd_has_kept(free_bytes):
    kept = ("/data.failoverd/old-3", "/data.failoverd/wal-5")
    survey = of_host(PG1, wal_free_bytes=free_bytes, kept_directories=kept)(healthy())
    fix = check_of(survey, "disk_space", PG1).fix
    assert fix.startswith(f"du -sh {' '.join(kept)} ") == (free_bytes < GB)
