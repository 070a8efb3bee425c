"""The result and the age of each probe, as a journal entry keeps them."""

from dataclasses import replace

from failoverd.core.facts.cluster import ClusterView, HostReport, Look, NodeReport, Outcome
from failoverd.core.facts.values import Instant
from failoverd.core.reporting.observation_lines import observation_lines
from tests.support.builders import healthy, streaming
from tests.support.scripted_failover import PG1, PG2, dead, host, look, server, well


def observations(report, at=10.0):
    return observation_lines(ClusterView({report.name: report}), Instant(at))


def test_each_probe_shows_its_own_age():
    report = replace(dead(PG1, 1, 9.0), held=look(Outcome.LOST, 4.0))
    lines = observations(report)
    assert lines[0] == "pg1: persistent session: connection lost, 5.99 s earlier"
    assert lines[1] == "pg1: new connection: connection refused, 0.99 s earlier"


def test_skipped_probe_is_omitted():
    assert observations(NodeReport(PG1)) == ()


def test_primary_observation_shows_timeline_and_lsn():
    report = NodeReport(PG1, server=server(9.0, in_recovery=False, lsn=0x3000148))
    assert observations(report) == (
        "pg1: accepts writes on timeline 1, at 0/3000148, 1.00 s earlier",
    )


def test_standby_observation_shows_upstream():
    assert any(
        "streaming from 192.0.2.11:5432, 1.00 s earlier" in line
        for line in observations(well(PG2, 1, 9.0))
    )


def test_unreadable_receiver_is_reported_as_missing_privilege():
    facts = replace(server(9.0, in_recovery=True, lsn=1), receiver=None, receiver_readable=False)
    (line,) = observations(NodeReport(PG2, server=facts))
    assert "upstream unknown (the monitoring role lacks pg_monitor)" in line


def test_failed_host_probe_shows_reason():
    silent = HostReport(look(Outcome.LOST, 9.0, "no banner\nin 1 s"))
    (line,) = observations(NodeReport(PG1, host=silent))
    assert line == "pg1: host: connection lost (no banner in 1 s), 0.99 s earlier"
    (line,) = observations(NodeReport(PG1, host=HostReport(look(Outcome.TIMED_OUT, 9.0))))
    assert line == "pg1: host: timeout, 0.99 s earlier"


def test_host_observation_shows_processes():
    (line,) = observations(NodeReport(PG1, host=host(9.0, running=True)))
    assert line.startswith("pg1: host: 2 PostgreSQL processes, listening, control file")


def test_round_with_fault_on_daemon_side_is_marked():
    report = replace(NodeReport(PG1), held=Look(Outcome.TIMED_OUT), our_fault=True)
    assert (
        observations(report)[-1]
        == "pg1: failoverd itself was delayed, so this probe does not count as a failure of the"
        " server"
    )


def test_probe_age_is_never_negative():
    assert "0.00 s earlier" in observations(NodeReport(PG1, held=look(Outcome.OK, 50.0)))[0]


def test_old_test_write_of_a_standby_is_not_shown_as_a_current_probe():
    written = healthy()(PG1, 70.0).write
    nodes = {PG1: streaming()(PG1, 100.0), PG2: healthy()(PG2, 100.0)}
    view = ClusterView({name: replace(report, write=written) for name, report in nodes.items()})
    assert [line for line in observation_lines(view, Instant(100.0)) if "test write" in line] == [
        "pg1: last test write before it became a standby: ok, 29.99 s earlier",
        "pg2: test write: ok, 29.99 s earlier",
    ]
