"""What each logical slot survives with each standby, and what the report says became of it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import SlotSettings
from failoverd.core.facts.unreplicated import Inventory, UnreplicatedKind
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.planned_loss import why_slots_forbid
from failoverd.core.readiness.comparison.difference import ABSENT, Comparison, Difference
from failoverd.core.readiness.recovery_time import FailoverTiming
from failoverd.core.readiness.slot_survival import slot_survival, with_slot_obstacles
from failoverd.core.readiness.survey import Findings, HostReadiness, Verdict
from failoverd.core.readiness.unreplicated_checks import unreplicated_data
from failoverd.core.state.effects import Salvage
from failoverd.core.state.events import Observed
from failoverd.observability import incident_report
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.status_document import status_document
from failoverd.observability.symptoms import symptoms
from failoverd.survey.assemble import survey_of
from failoverd.survey.findings import ReadinessFindings
from tests.support.builders import HERE, PG1, PG2, PG3, TRIO, gone, healthy, sender, watching
from tests.support.failover_stages import NOTHING
from tests.support.logical_slots import CDC, COPY, END, KEEP, Publishing, follower, publisher


def status(daemon):
    return status_document("main", daemon.machine, daemon.now, daemon.policy)


@pytest.mark.parametrize(
    ("primary", "standby", "survives", "why", "fix"),
    [
        (publisher("pg2"), follower(COPY), "host_loss", "", None),
        (publisher(), follower(COPY), "crash", "skip changes", "slots: report"),
        (publisher("pg2"), follower(COPY, lag=9), "crash", "get ahead", "slots: report"),
        (publisher(), follower(), "nothing", "not synchronized", "server log of pg2"),
        (publisher(), follower(CDC), "nothing", "not synchronized", "server log of pg2"),
        (publisher(), follower(replace(COPY, temporary=True)), "nothing", "temporary", "caught up"),
        (publisher(), follower(replace(COPY, wal_status="lost")), "nothing", "invalidated", "log"),
        (publisher(), follower(settings=SlotSettings()), "nothing", "not set up", "slots: report"),
        (publisher(), follower(primary_slot_name=""), "nothing", "not set up", "slots: report"),
        (publisher(), follower(settings=SlotSettings(is_logical=False)), "nothing", "wal_level",
         "wal_level = logical"),
        (publisher(), gone(), "nothing", "does not respond", "pg2"),
        (publisher(slot=replace(CDC, failover=False)), follower(), "nothing", "not a failover slot",
         "FAILOVER true"),
        (publisher(slot=replace(CDC, wal_status="lost")), follower(COPY), "nothing", "invalidated",
         "pg_drop_replication_slot"),
    ],
)  # fmt: skip
def test_status_says_what_the_slot_survives(primary, standby, survives, why, fix):
    slot = status(Publishing().watches(primary, standby))["logical_slots"]["cdc"]
    assert slot["standbys"][PG2]["survives"] == survives
    assert why in slot["standbys"][PG2]["why"]
    assert fix in slot["fixes"][0] if fix else slot["fixes"] == []


def test_status_screen_names_each_standby_if_they_differ():
    daemon = Publishing(TRIO).watches(publisher("pg2", "pg3"), follower(COPY), follower())
    assert (
        "Slot cdc: survives a crash, a switchover or the loss of pg1's host if pg2 takes over; is"
        " lost in a switchover or failover (the standby has not synchronized it) if pg3 takes over;"
        " its consumer receives nothing while it waits for pg3.\n  fix: look for"
    ) in status_screen(status(daemon))


def test_status_without_logical_slots_has_no_such_field():
    assert "logical_slots" not in status(watching())


@pytest.mark.parametrize(("lag", "winner"), [(0, PG3), (8, PG2)])
def test_slot_breaks_only_a_tie_in_the_election(lag, winner):
    daemon = Publishing(TRIO).watches(publisher(), follower(), follower(COPY, lag=lag))
    assert trial_election(None, daemon.machine, TRIO).candidate == winner


@pytest.mark.parametrize(
    ("primary", "standby", "end", "outcome", "harmed"),
    [
        (publisher(), follower(COPY), END, "kept", []),
        (publisher("pg2"), follower(COPY), None, "kept", []),
        (publisher(), follower(COPY), None, "at_risk", [UnreplicatedKind.SLOT_AT_RISK]),
        (publisher("pg2"), follower(), END, "lost", [UnreplicatedKind.LOGICAL_SLOT]),
    ],
)
def test_report_says_what_became_of_the_slot(primary, standby, end, outcome, harmed):
    daemon = Publishing().watches(primary, standby).crashes().fenced_at(end).froze({PG2: HERE})
    entry = daemon.answered(Salvage, NOTHING).confirmed().entry
    assert [item.kind for item in entry.left_behind.objects] == harmed
    records = [(daemon.now.wall, entry)]
    assert incident_report.document("main", 1, records)["logical_slots"][0]["outcome"] == outcome
    assert "## Logical slots\n\n- Slot cdc " in incident_report.markdown("main", 1, records)
    assert daemon.machine.memory.slots_wait_for == {}


@pytest.mark.parametrize(
    ("keeps", "standby", "degrades"),
    [(True, follower(), True), (True, follower(COPY), False), (True, gone(), False),
     (False, follower(), True)],
)  # fmt: skip
def test_slot_that_no_standby_would_have_degrades_the_verdict(keeps, standby, degrades):
    daemon = Publishing().watches(publisher("pg2"), standby)
    policy = replace(daemon.policy, keeps_slots=keeps)
    survey = survey_of(ReadinessFindings(), daemon.machine, daemon.now, policy, FailoverTiming())
    assert slot_survival(survey, daemon.machine.memory.primary).in_verdict == degrades


def test_copy_that_becomes_usable_outdates_the_checks():
    temporary, usable = (
        symptoms(Publishing().watches(publisher("pg2"), follower(copy)).machine, Ongoing())
        for copy in (replace(COPY, temporary=True), COPY)
    )
    assert temporary != usable


def surveyed(daemon, found):
    """Return the daemon after a poll that carries these results of the readiness probes."""
    machine = daemon.machine
    return daemon.happens(Observed(with_slot_obstacles(machine.view, found, machine.memory)))


OLD = publisher(slot=replace(CDC, plugin="wal2json"), version=160004)
STANDBY = follower(version=160004)
HOST = HostReadiness("postgres", owns_data=True, major=16)


BROKEN = SimpleNamespace(start_problems=("a library is missing",))


def differing(key, value):
    comparison = Comparison(PG1, (Difference(key, "other", value, after_restart=True),))
    return Findings(hosts={PG2: HOST}, comparisons={PG2: comparison})


def lacking(library):
    difference = Difference(f"library:{library}", "installed", ABSENT)
    return Findings(comparisons={PG2: Comparison(PG1, (difference,))})


@pytest.mark.parametrize(
    ("found", "fix"),
    [
        (lacking("wal2json"), "install that plugin on pg2"),
        (Findings(hosts={PG1: HOST, PG2: HOST}), None),
        (lacking("other"), None),
        (differing("output_plugin_libraries", "pgoutput"), "output_plugin_libraries"),
        (differing("output_plugin_libraries", "pgoutput, wal2json"), None),
        (differing("output_plugin_libraries", '"$libdir/wal2json"'), "output_plugin_libraries"),
        (differing("wal_level", "replica"), "wal_level = logical"),
        (differing("max_replication_slots", "0"), "raise that setting"),
        (differing("max_replication_slots", "1"), None),
        (Findings(hosts={PG2: HOST}, rehearsals={PG2: BROKEN}), "server_start"),
    ],
)
def test_status_and_switchover_know_what_the_hosts_lack(found, fix):
    daemon = surveyed(Publishing(KEEP).watches(OLD, STANDBY), found)
    slot = status(daemon)["logical_slots"]["cdc"]
    assert slot["standbys"][PG2]["survives"] == ("nothing" if fix else "crash")
    assert (fix or "upgrade") in slot["fixes"][0]
    assert bool(why_slots_forbid(daemon.machine, PG2, KEEP)) == bool(fix)


def test_missing_plugin_breaks_a_tie():
    policy = replace(TRIO, keeps_slots=True)
    daemon = surveyed(Publishing(policy).watches(OLD, STANDBY, STANDBY), lacking("wal2json"))
    assert trial_election(None, daemon.machine, policy).candidate == PG3


@pytest.mark.parametrize(("gigabytes", "fix"), [(1, "upgrade"), (16, "limits.slots: 410s")])
def test_status_says_if_a_restart_could_exceed_the_limit(gigabytes, fix):
    settings = SlotSettings(max_wal_bytes=gigabytes << 30)
    primary = healthy(version=160004, slots=(CDC,), slot_settings=settings)
    slot = status(Publishing(KEEP).watches(primary, STANDBY))["logical_slots"]["cdc"]
    assert fix in slot["fixes"][0]
    assert ("after a checkpoint loses it" in slot["sentence"]) == (gigabytes > 1)


def test_status_names_a_silent_standby_whose_slot_is_still_active():
    def primary(name, at):
        report = publisher("pg2", lsn=HERE + 80)(name, at)
        return replace(report, server=replace(report.server, senders=(sender(PG2),)))

    daemon = Publishing(KEEP).watches(publisher("pg2"), follower(COPY))
    assert "waits" not in status_screen(status(daemon.sees(primary, gone())))
    assert "while it waits for pg2" in status_screen(status(daemon.watches(primary, gone())))


def test_status_names_a_backlog_that_may_take_too_long_to_copy():
    primary = publisher(slot=replace(CDC, retained_bytes=5 << 30), version=160004)
    slot = status(Publishing(KEEP).watches(primary, STANDBY))["logical_slots"]["cdc"]
    assert "GB of WAL are not copied within limits.slots" in slot["sentence"]


def test_status_says_that_keep_needs_salvage():
    daemon = Publishing(replace(KEEP, salvage=False)).watches(OLD, STANDBY)
    assert "(salvage is not configured)" in status(daemon)["logical_slots"]["cdc"]["sentence"]


@pytest.mark.parametrize(("third", "verdict"), [(follower(COPY), "PASS"), (follower(), "WARN")])
def test_slot_is_unreplicated_only_if_every_standby_lacks_it(third, verdict):
    daemon = Publishing(TRIO).watches(publisher(), follower(), third)
    survey = survey_of(ReadinessFindings(), daemon.machine, daemon.now, TRIO, FailoverTiming())
    survey = replace(survey, found=Findings(hosts={PG1: replace(HOST, inventory=Inventory())}))
    assert unreplicated_data(survey, PG1).verdict is Verdict[verdict]
