"""The checks name what would break a backup, and do not mistake a backup server for a standby."""

import pytest

from failoverd.core.diagnosis.consumer_slots import RETAINING_SLOT
from failoverd.core.facts.cluster import Sender, Slot
from failoverd.core.readiness.survey import Verdict
from tests.support.readiness import GB, checks_of, healthy, of_host, of_server, sees
from tests.support.scripted_failover import PG1, PG2


@pytest.mark.parametrize("node", [PG1, PG2])
@pytest.mark.parametrize(
    ("command", "is_harmful"),
    [
        ("barman-wal-restore -P -U barman backup main %f %p", True),
        ("sudo -u barman barman get-wal -P main %f > %p", True),
        ("/usr/bin/barman-wal-restore backup main %f %p --partial", True),
        ("barman-wal-restore -zP backup main %f %p", True),
        ("barman-wal-restore  -U barman -p 4 --port 22 --parallel 2 backup main %f %p", False),
        ("barman-cloud-wal-restore -P profile s3://wal main %f %p", False),
        ("barman-wal-restore backup main %f %p || cp -P /wal/%f %p", False),
    ],
)
def test_partial_segments_from_barman_fail_on_any_node(node, command, is_harmful):
    survey = of_server(node, restore_command=command)(healthy())
    (check,) = (check for check in checks_of(survey, "restore_command") if check.node == node)
    assert (check.failed and check.endangers_cluster) == is_harmful
    assert "backup main" not in check.fix


@pytest.mark.parametrize(
    ("is_active", "retained_bytes", "verdict", "degrades"),
    [
        (False, 0, Verdict.WARN, True),
        (True, 0, Verdict.WARN, False),
        (False, GB, Verdict.PASS, False),
    ],
)
def test_consumer_behind_the_retained_wal_is_named(is_active, retained_bytes, verdict, degrades):
    survey = sees(PG1, slots=(Slot("vault", is_active, "reserved", GB),))(healthy())
    survey = sees(PG2, slots=(Slot(RETAINING_SLOT, False, "reserved", retained_bytes),))(survey)
    (check,) = checks_of(survey, "wal_consumers")
    assert (check.node, check.verdict, check.in_verdict) == (PG2, verdict, degrades)


@pytest.mark.parametrize(
    "sender",
    [
        Sender("barman_receive_wal", "198.51.100.7", "startup", "async", None),
        Sender("barman_streaming_backup", "198.51.100.7", "backup", "async", None),
        Sender("vault", "198.51.100.7", "streaming", "async", None, only_stores=True),
    ],
)
def test_backup_server_is_not_an_unknown_standby(sender):
    (check,) = checks_of(sees(PG1, senders=(sender,))(healthy()), "unknown_walsenders")
    assert check.verdict is Verdict.PASS


@pytest.mark.parametrize(
    ("name", "status", "fix"),
    [
        ("vault", "lost", "pg_drop_replication_slot('vault')"),
        ("vault", "unreserved", "catch up"),
        ("vault", "extended", None),
        ("pg2", "lost", None),
    ],
)
def test_invalidated_slot_of_a_consumer_degrades_the_verdict(name, status, fix):
    survey = sees(PG1, slots=(Slot(name, False, status, None),))(healthy())
    checks = [check for check in checks_of(survey, "wal_consumers") if check.node == PG1]
    assert [check.in_verdict and fix in check.fix for check in checks] == [True] * bool(fix)


@pytest.mark.parametrize(("is_outdated", "fix"), [(True, "failoverd setup"), (False, "pg_drop_")])
def test_standby_without_a_retaining_slot_needs_setup_only_after_an_upgrade(is_outdated, fix):
    survey = sees(PG1, slots=(Slot("vault", False, "reserved", GB),))(healthy())
    (check,) = checks_of(of_host(PG2, program_outdated=is_outdated)(survey), "wal_consumers")
    assert fix in str(check.fix)
