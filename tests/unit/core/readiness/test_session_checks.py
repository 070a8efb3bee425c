"""Defaults of roles and databases that prevent or weaken commits count until they are accepted."""

from dataclasses import replace

from failoverd.core.facts.cluster import SyncBypass
from failoverd.core.readiness.survey import Verdict
from tests.support.builders import PG1
from tests.support.readiness import checks_of, healthy, sees


def test_every_bypass_is_named_with_fix_in_unmanaged_cluster():
    bypasses = (
        SyncBypass("", "", "local"),
        SyncBypass("", "shop", "off"),
        SyncBypass('a"pp', "", "remote_write"),
    )
    survey = sees(PG1, synchronous_standby_names="pg2", sync_bypasses=bypasses)(healthy())
    (check,) = checks_of(survey, "synchronous_commit")
    assert check.verdict is Verdict.WARN
    assert all(str(bypass) in check.sentence for bypass in bypasses)
    server, database, role, _ = check.fix.splitlines()
    assert "alter system set synchronous_commit = on" in server
    assert 'alter role all in database "shop" reset synchronous_commit' in database
    assert 'alter role "a""pp" reset synchronous_commit' in role


def test_accepted_bypass_is_still_named_but_leaves_the_verdict():
    bypasses = (SyncBypass("loader", "shop", "off"), SyncBypass("", "logs", "off"))
    survey = sees(PG1, synchronous_standby_names="pg2", sync_bypasses=bypasses)(healthy())
    survey = replace(survey, accepted_differences=("synchronous_commit:loader@*",))
    (check,) = checks_of(survey, "synchronous_commit")
    assert check.in_verdict
    assert "add synchronous_commit:@logs to" in check.fix
    survey = replace(survey, accepted_differences=("synchronous_commit:*",))
    (check,) = checks_of(survey, "synchronous_commit")
    assert (check.verdict, check.in_verdict) == (Verdict.WARN, False)


def test_read_only_database_counts_until_it_is_accepted():
    survey = sees(PG1, read_only_databases=("archive", "shop"))(healthy())
    survey = replace(survey, accepted_differences=("read_only:@archive",))
    (check,) = checks_of(survey, "writable_databases")
    assert (check.sentence, check.in_verdict) == ("the database shop is set read-only", True)
    survey = replace(survey, accepted_differences=("read_only:*",))
    assert checks_of(survey, "writable_databases")[0].verdict is Verdict.PASS
