"""The readiness checks know the keeper, `synchronous: strict`, and commits that skip the wait."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import SyncBypass
from failoverd.core.facts.keeper import KeeperState
from failoverd.core.readiness.checks import run_checks
from failoverd.core.readiness.recovery_time import FailoverTiming
from failoverd.core.readiness.survey import Verdict
from failoverd.survey.assemble import survey_of
from failoverd.survey.findings import ReadinessFindings
from tests.support.builders import PG1, PG2
from tests.support.keeper import DORMANT, WITH_KEEPER, keeper_row
from tests.support.readiness import (
    checks_of,
    differs,
    finds,
    healthy,
    policy,
    remembers,
    sees,
    setting,
    whole,
)
from tests.support.strict_pair import FULL, MB, StrictPair, keeper


def changed(survey, *changes):
    for change in changes:
        survey = change(survey)
    return survey


def keeper_at(address):
    (standby,) = healthy().view.server(PG1).senders
    return sees(PG1, senders=(replace(standby, sync_state="quorum"), keeper_row(address=address)))


def strict(*changes):
    return changed(
        healthy(),
        policy(synchronous_managed=True, synchronous_strict=True, keeper=True),
        sees(PG1, synchronous_standby_names=WITH_KEEPER),
        keeper_at("192.0.2.1"),
        setting(PG1, "synchronous_standby_names", WITH_KEEPER),
        setting(PG2, "synchronous_standby_names", DORMANT),
        differs("synchronous_standby_names", WITH_KEEPER, DORMANT),
        finds(keeper_logins={PG1: "", PG2: ""}),
        remembers(peak_wal_rate=MB, mean_wal_rate=MB),
        whole(keeper=keeper()),
        *changes,
    )


def test_keeper_and_dormant_setting_cause_no_warning():
    assert [check for check in run_checks(strict()) if check.verdict is not Verdict.PASS] == []


def test_keeper_is_unknown_receiver_only_if_not_configured():
    (check,) = checks_of(strict(policy(keeper=False)), "unknown_walsenders")
    assert check.verdict is Verdict.WARN


def test_healthy_keeper_is_described_and_shared_disk_is_only_mentioned():
    (check,) = checks_of(strict(whole(keeper=keeper(shares_disk=True))), "keeper")
    assert (check.verdict, check.is_note) == (Verdict.PASS, False)
    assert check.sentence == (
        "the keeper is streaming, flushes in 2.0 ms, and has room for 4 GB (68 min of WAL at the"
        " recent peak rate); it shares its disk with the journal"
    )


GIVEN_UP = whole(keeper=keeper(set_aside=("/wal/aside",)), given_up_wal=frozenset({"/wal/aside"}))
APPLIES = SyncBypass("shop", "", "remote_apply")
REFUSED = finds(keeper_logins={PG1: "", PG2: "no pg_hba.conf entry"})


@pytest.mark.parametrize(
    ("changes", "verdict", "sentence", "fix"),
    [
        ([whole(keeper=keeper(room_bytes=60 * MB))], "warn", "room for only 60 MB", "max_size"),
        ([remembers(peak_wal_rate=32 * MB)], "pass", "2 min of WAL at the recent peak rate", ""),
        ([whole(keeper=keeper(room_bytes=0))], "warn", "has no space", "if that is not full"),
        ([whole(keeper=keeper(flush_s=0.25))], "warn", "takes 250 ms", "faster disk"),
        ([whole(keeper=keeper(set_aside=("/wal/aside",)))], "warn", "/wal/aside", "pg_waldump"),
        ([GIVEN_UP], "warn", "/wal/aside", "before the restore or upgrade"),
        ([whole(keeper=keeper(KeeperState.DETACHED))], "unknown", "is disconnected", ""),
        ([keeper_at("127.0.0.1")], "warn", "host of pg1, so losing that host can lose", "host"),
        ([keeper_at("192.0.2.12")], "warn", "host of pg2", "host"),
        ([setting(PG1, "synchronous_commit", "remote_apply")], "warn", "remote_apply", "= on"),
        ([sees(PG1, remote_apply_defaults=(APPLIES,))], "warn", "role shop", 'role "shop" reset'),
        ([setting(PG2, "max_wal_senders", "1")], "fail", "none for the keeper", "senders = 4"),
        ([REFUSED], "fail", "entry), so commits would hang after a failover", "setup --keeper"),
        ([REFUSED, policy(synchronous_strict=False)], "warn", "log in to pg2", "setup --keeper"),
        ([finds(keeper_logins={PG1: ""})], "pass", "login to pg2 is untested", ""),
    ],
)
def test_keeper_problem_is_reported_with_fix(changes, verdict, sentence, fix):
    (check,) = checks_of(strict(*changes), "keeper")
    assert check.verdict == verdict
    assert sentence in check.sentence
    assert fix in check.fix


def test_waiting_commits_get_fixes_that_strict_does_not_undo():
    pair = StrictPair().runs().runs(5, FULL, has_standby=False)
    findings = ReadinessFindings(servers={PG1: strict().found.servers[PG1]})
    survey = survey_of(findings, pair.machine, pair.now, pair.policy, FailoverTiming())
    fixes = {check.name: check.fix for check in run_checks(survey) if check.fix}
    assert "raise keeper.max_size" in fixes["keeper"]
    assert fixes["synchronous"].startswith("failoverd relax --for 1h")
    advice = " ".join(fixes.values())
    assert "synchronous_standby_names" not in advice
    assert "synchronous: managed" not in advice


def test_strict_cluster_is_not_advised_to_become_managed():
    gap = whole(host_loss_gap="commits could be lost")
    survey = strict(policy(max_data_loss_bytes=0, fences_without_host=True), gap)
    (check,) = checks_of(survey, "not_covered")
    assert check.fix.startswith("failoverd status")


@pytest.mark.parametrize("in_daemon", [True, False])
def test_only_the_daemon_takes_an_unseen_keeper_for_lost(in_daemon):
    pair, findings = StrictPair(), ReadinessFindings()
    findings.own = replace(findings.own, in_daemon=in_daemon)
    machine = replace(pair.machine, keeper_seen=None)
    with_agent = replace(pair.policy, fences_without_host=True, dead_man=None)
    survey = survey_of(findings, machine, pair.now, with_agent, FailoverTiming())
    (check,) = checks_of(survey, "not_covered")
    assert check.verdict is (Verdict.WARN if in_daemon else Verdict.UNKNOWN)


def test_keeper_on_a_node_is_a_hazard_unless_everything_shares_one_host():
    survey = strict(keeper_at("127.0.0.1"))
    assert checks_of(survey, "keeper")[0].hazard == "The keeper would be lost with a node's host."
    nodes = {name: replace(node, host="127.0.0.1") for name, node in survey.policy.nodes.items()}
    assert not checks_of(policy(nodes=nodes)(survey), "keeper")[0].in_verdict
