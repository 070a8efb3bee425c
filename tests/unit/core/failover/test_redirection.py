"""When redirect targets are pointed at the primary, closed and retried."""

from dataclasses import replace

from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import Look, Outcome
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import Instant, NodeName, TargetName
from failoverd.core.failover.redirection import (
    agent_check_answer,
    close_effects,
    hosts_presumed_lost,
)
from failoverd.core.policy import TargetPolicy
from failoverd.core.reporting.journal_entry import EntryKind
from failoverd.core.reporting.step_report import NOTHING_HAPPENED, report_step
from failoverd.core.state.effects import (
    CloseTarget,
    Confirm,
    Fence,
    Freeze,
    Promote,
    ReadSettings,
    Redirect,
    Salvage,
    StopMode,
    Thaw,
    Unfence,
)
from failoverd.core.state.events import Observed, Replied
from failoverd.core.state.jobs import Job, NodeJob, TargetReport, after_closing
from failoverd.core.state.results import (
    EffectFailed,
    Promoted,
    Redirected,
    SettingsRead,
    TargetClosed,
    Unfenced,
)
from failoverd.core.state.states import Fencing, Reverting, Settling, Watching
from failoverd.observability.incident_checklist import ProcedureStep, procedure
from failoverd.observability.status_document import status_document
from tests.support.builders import (
    ALIVE,
    FAILED,
    HERE,
    OWN,
    PAIR,
    PG1,
    PG2,
    WORDS,
    Daemon,
    crashed,
    healthy,
    hung,
    streaming,
    view,
    watching,
)
from tests.support.failover_stages import CONFIRMED, NEW_PRIMARY, QUIET
from tests.support.metrics import MetricsPage

PROXY, POOLER = TargetName("haproxy"), TargetName("pgbouncer")
WITH_TARGETS = replace(
    PAIR, targets={PROXY: TargetPolicy(closes=True), POOLER: TargetPolicy(pauses=True)}
)
REDIRECTED = Redirected(Evidence("redirected"))
NOT_REDIRECTED = EffectFailed("not_led", Evidence("it cannot be reached"))


def asked(daemon: Daemon, kind: type = Redirect) -> list[TargetName]:
    return [effect.target for effect in daemon.asked(kind)]


def answer(daemon: Daemon, target: TargetName, result: object, visit: int | None = None) -> Daemon:
    effect = next(e for e in daemon.asked(Redirect) if e.target == target)
    visit = daemon.machine.visit if visit is None else visit
    return daemon.happens(Replied(visit, effect, result))


def well() -> Daemon:
    """Return a watching daemon whose two targets both point at the primary."""
    return answer(answer(watching(WITH_TARGETS), PROXY, REDIRECTED), POOLER, REDIRECTED)


def settling() -> Daemon:
    daemon = crashed(WITH_TARGETS).fenced().froze({PG2: HERE}).answered(Salvage, FAILED)
    return daemon.answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)


def sees(daemon: Daemon, *reports: TargetReport) -> Daemon:
    daemon.at += 1.0
    seen = {report.name: report for report in reports}
    return daemon.happens(Observed(view(healthy(), streaming(), None, daemon.at), seen))


def report(daemon: Daemon, target: TargetName, *nodes: NodeName, after: float = 0.5):
    at = Instant(daemon.at + after)
    return TargetReport(target, Look(Outcome.OK, at, at), frozenset(nodes), "probe detail")


def test_targets_are_redirected_once_when_primary_is_first_seen():
    daemon = watching(WITH_TARGETS)
    assert asked(daemon) == [PROXY, POOLER]
    assert asked(well()) == []


def test_settling_ends_when_all_targets_are_redirected():
    daemon = settling()
    assert asked(daemon) == [PROXY, POOLER]
    assert {e.primary for e in daemon.asked(Redirect)} == {PG2}
    answer(daemon, POOLER, REDIRECTED)
    assert isinstance(daemon.state, Settling)
    assert daemon.state.done == {POOLER}
    assert asked(daemon) == [PROXY]
    assert isinstance(answer(daemon, PROXY, REDIRECTED).state, Watching)


def test_unreached_host_is_presumed_lost_only_until_settling_ends():
    stopped = settling().machine
    unreached = replace(stopped, jobs={PG1: NodeJob(Job.OWED_GUARD, stopped.epoch)})
    assert hosts_presumed_lost(unreached) == {PG1}
    assert not hosts_presumed_lost(stopped)
    assert not hosts_presumed_lost(replace(unreached, state=Watching()))


def test_no_redirect_before_confirmation():
    daemon = crashed(WITH_TARGETS)
    while not isinstance(daemon.state, Settling):
        assert asked(daemon) == []
        daemon = settling()


def test_failed_redirect_is_retried_with_backoff():
    daemon = answer(answer(settling(), POOLER, REDIRECTED), PROXY, NOT_REDIRECTED)
    assert isinstance(daemon.state, Settling)
    assert asked(daemon) == []
    assert daemon.last.wake_at == daemon.at + 1.0
    assert asked(daemon.wakes(1.0)) == [PROXY]
    answer(daemon, PROXY, NOT_REDIRECTED)
    assert daemon.last.wake_at == daemon.at + 2.0


def test_redirect_is_retried_indefinitely_after_settling_times_out():
    daemon = answer(answer(settling(), POOLER, REDIRECTED), PROXY, NOT_REDIRECTED)
    before = daemon.machine
    daemon.wakes(10.1)
    assert isinstance(daemon.state, Watching)
    entry = report_step(before, Observed(daemon.machine.view), daemon.machine, WITH_TARGETS).entry
    assert entry is not None
    assert "haproxy does not point at it yet. Retrying." in entry.sentence
    for _ in range(3):
        daemon.sees(QUIET, NEW_PRIMARY, None, 31.0)
        assert asked(daemon) == [PROXY]
        answer(daemon, PROXY, NOT_REDIRECTED)
    daemon.sees(QUIET, NEW_PRIMARY, None, 31.0)
    assert answer(daemon, PROXY, REDIRECTED).machine.targets_to_redirect == []


def test_restart_while_settling_resumes_pending_redirects():
    daemon = answer(settling(), POOLER, REDIRECTED)
    daemon.restarted()
    daemon.sees(QUIET, NEW_PRIMARY)
    assert isinstance(daemon.state, Settling)
    assert asked(daemon) == [PROXY]
    assert daemon.state.until == daemon.at + 10.0


def test_targets_are_not_closed_when_fencing_dead_primary():
    daemon = crashed(WITH_TARGETS)
    assert daemon.state.mode is StopMode.DEAD_ONLY
    assert asked(daemon, CloseTarget) == []


def suspected_hung() -> Daemon:
    daemon = well()
    for _ in range(6):
        daemon.sees(hung(), QUIET)
    return daemon


def test_closable_targets_are_closed_when_fencing_hung_primary():
    daemon = suspected_hung()
    assert isinstance(daemon.state, Fencing)
    assert asked(daemon, CloseTarget) == [PROXY]
    assert asked(daemon) == []


def test_closed_target_is_reopened_if_primary_is_alive():
    daemon = suspected_hung()
    daemon.answered(CloseTarget, TargetClosed(WORDS))
    daemon.answered(Fence, ALIVE)
    assert isinstance(daemon.state, Reverting)
    assert asked(daemon) == [PROXY]
    assert {e.primary for e in daemon.asked(Redirect)} == {PG1}


def test_pending_thaw_does_not_delay_reopening_target():
    daemon = suspected_hung()
    daemon.answered(CloseTarget, TargetClosed(WORDS))
    daemon.answered(ReadSettings, SettingsRead(OWN, WORDS))
    daemon.fenced().answered(Freeze, FAILED)
    assert isinstance(daemon.state, Reverting)
    assert asked(daemon) == []
    daemon.answered(Unfence, Unfenced(WORDS))
    assert [e.node for e in daemon.asked(Thaw)] == [PG2]
    assert asked(daemon) == [PROXY]
    assert {e.primary for e in daemon.asked(Redirect)} == {PG1}


def test_target_is_reopened_after_failed_fence_and_stays_open_on_retry():
    daemon = suspected_hung()
    daemon.answered(Fence, FAILED)
    assert asked(daemon) == [PROXY]
    answer(daemon, PROXY, REDIRECTED)
    daemon.sees(hung(), QUIET, None, 5.0)
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.attempt == 1
    assert asked(daemon, CloseTarget) == []


def test_redirect_reply_from_earlier_visit_is_ignored():
    """The target may have been closed after that reply was sent."""
    daemon = watching(WITH_TARGETS)
    answer(daemon, PROXY, REDIRECTED, visit=daemon.machine.visit - 1)
    assert PROXY in asked(daemon)


def test_target_pointing_elsewhere_is_redirected():
    daemon = well()
    daemon.at += 1.0
    before = daemon.machine
    sees(daemon, report(daemon, PROXY, after=0.9), report(daemon, POOLER, PG1, after=0.9))
    assert asked(daemon) == [PROXY]
    entry = report_step(before, Observed(daemon.machine.view), daemon.machine, WITH_TARGETS).entry
    assert entry is not None
    assert entry.kind is EntryKind.TARGET
    assert entry.sentence == "haproxy no longer points at pg1: probe detail."
    answer(daemon, PROXY, REDIRECTED)
    assert asked(daemon) == []


def test_each_drift_requests_distinct_redirect():
    daemon = well()
    asks = set()
    for _ in range(3):
        sees(daemon, report(daemon, PROXY, PG2, after=0.9))
        (ask,) = daemon.asked(Redirect)
        asks.add(ask)
        answer(daemon, PROXY, REDIRECTED)
    assert len(asks) == 3


def test_target_probe_from_before_redirect_is_ignored():
    daemon = well()
    assert asked(sees(daemon, report(daemon, PROXY, PG2, after=-1.5))) == []


def test_failed_target_probe_does_not_trigger_redirect():
    daemon = well()
    look = Look(Outcome.UNKNOWN, Instant(daemon.at + 0.9), Instant(daemon.at + 0.9))
    assert asked(sees(daemon, TargetReport(PROXY, look))) == []


def test_no_redirect_while_primary_is_unhealthy():
    daemon = well()
    sees(daemon, report(daemon, PROXY, PG2, after=0.9))
    daemon.sees(hung(), streaming())
    assert asked(daemon) == []


def test_added_target_is_redirected_and_removed_target_is_forgotten():
    daemon = well()
    daemon.policy = replace(WITH_TARGETS, targets={TargetName("dns"): TargetPolicy()})
    daemon.sees(healthy(), streaming())
    assert asked(daemon) == ["dns"]
    assert set(daemon.machine.targets) == {"dns"}


def test_clean_stop_first_closes_or_pauses_every_capable_target():
    daemon = well()
    assert {effect.target for effect in close_effects(PG1, daemon.machine, pausing=True)} == {
        PROXY,
        POOLER,
    }
    closed = after_closing(daemon.machine.targets, pausing=True)
    assert replace(daemon.machine, targets=closed).targets_to_redirect == [PROXY, POOLER]


def test_agent_check_answers_only_for_known_roles():
    daemon = well()

    def answers():
        return tuple(agent_check_answer(daemon.machine, node) for node in (PG1, PG2))

    assert answers() == ("up", "down")
    daemon = suspected_hung()
    assert answers() == ("", "")
    daemon = crashed(WITH_TARGETS).fenced()
    assert answers() == ("down", "")
    daemon = settling()
    assert answers() == ("down", "up")
    daemon = Daemon(WITH_TARGETS)
    assert answers() == ("", "")


# Status, metrics and reports.


def test_status_shows_target_destination_and_retries():
    daemon = answer(answer(settling(), POOLER, REDIRECTED), PROXY, NOT_REDIRECTED)
    page = status_document("main", daemon.machine, daemon.now, WITH_TARGETS)
    assert page["targets"][POOLER]["leads_to"] == [PG2]
    assert page["targets"][POOLER]["owed"] is False
    pending = page["targets"][PROXY]
    assert (pending["owed"], pending["failures"], pending["retry_in_s"]) == (True, 1, 1.0)
    screen = status_screen(page)
    assert "  pgbouncer points at pg2" in screen
    assert "    failed 1 times, next retry in 1.0 s" in screen


def test_metric_is_zero_for_misdirected_or_unreachable_target():
    daemon, metrics = well(), MetricsPage()

    def value(target):
        before = daemon.machine
        metrics.stepped(
            "main", Observed(before.view), before, NOTHING_HAPPENED, daemon.now, WITH_TARGETS
        )
        line = f'failoverd_redirect_leads_to_primary{{cluster="main",target="{target}"}} '
        samples = [sample for sample in metrics.text().splitlines() if line in sample]
        return samples[0].removeprefix(line)

    assert value(PROXY) == "1.0"
    look = Look(Outcome.UNKNOWN, Instant(daemon.at + 0.9), Instant(daemon.at + 0.9))
    sees(daemon, TargetReport(PROXY, look))
    assert (value(PROXY), value(POOLER)) == ("0.0", "1.0")
    sees(daemon, report(daemon, POOLER, PG2, after=0.9))
    assert value(POOLER) == "0.0"


def test_report_marks_redirect_done_only_if_all_targets_succeeded():
    daemon, entries = settling(), []
    for target, result in ((POOLER, REDIRECTED), (PROXY, NOT_REDIRECTED)):
        before = daemon.machine
        effect = next(e for e in daemon.asked(Redirect) if e.target == target)
        event = Replied(before.visit, effect, result)
        daemon.happens(event)
        entries.append(
            (daemon.now.wall, report_step(before, event, daemon.machine, WITH_TARGETS).entry)
        )
    step, unverified = ProcedureStep.REDIRECT, "redirected (not verified end to end)"
    (line,) = [line for line in procedure(entries) if line[0] == step]
    assert line[1:] == (False, f"NOT YET: it cannot be reached / {unverified}")
    (line,) = [line for line in procedure(entries[:1]) if line[0] == step]
    assert line[1:] == (True, unverified)
