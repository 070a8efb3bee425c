"""Which steps are notified, and in which words."""

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.policy import Mode
from failoverd.core.reporting.journal_entry import EntryKind
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.events import Observed
from failoverd.core.state.results import StillAlive
from failoverd.daemon.journaled_machine import StepDone
from failoverd.daemon.notifications.notices import NoticeKind, StepNotices, notice
from failoverd.observability.ongoing_problems import Ongoing
from tests.support.builders import PAIR, cut_off, gone, watching
from tests.support.logical_slots import COPY, KEEP, Publishing, follower, publisher
from tests.support.scripted_failover import POLICY, Story, failover


def notices(story, comparisons=None):
    """Yield the notifications that the story causes, in order."""
    step_notices, ongoing = StepNotices("main"), Ongoing()
    step_notices.comparisons = comparisons or {}
    for before, event, after, entry, now in story.steps:
        ongoing.stepped(event, after, now)
        report = replace(report_step(before, event, after, story.policy), entry=entry)
        yield from step_notices.of(
            StepDone(before, event, after, report), ongoing, now, story.policy
        )


def test_failover_notifies_at_start_and_on_success():
    begun, succeeded = notices(failover())
    assert begun["kind"] == NoticeKind.BEGUN
    assert begun["sentence"].startswith("Failing over: ")
    assert re.match(r"pg1 crashed, pg2 took over [^,]* s, and .* lost", succeeded["sentence"])
    assert succeeded["kind"] == NoticeKind.SUCCEEDED
    assert succeeded["primary"] == "pg2"
    assert succeeded["incident"] == 1
    assert succeeded["report"] == "failoverd report 1 --cluster main"


def test_success_notification_has_the_same_loss_as_the_report():
    before, event, after, entry, now = next(s for s in failover().steps if s[3] and s[3].outcome)
    exact = replace(entry, loss=WalLoss(8, True, "8 bytes of WAL are lost"))
    report = replace(report_step(before, event, after, POLICY), entry=exact)
    document = notice("main", after, report, now.wall)
    assert document["sentence"].startswith("8 bytes of WAL are lost.")


def test_notification_begins_with_an_outage_that_has_lasted():
    story = Story().all_well().primary_dies()
    *earlier, (before, event, after, entry, now) = story.steps
    story.steps = [
        *earlier,
        (before, event, after, entry, replace(now, monotonic=now.monotonic + 8)),
    ]
    assert next(notices(story))["sentence"].startswith(
        "Writes have been down for 8 s. Failing over"
    )


def test_cancelled_failover_notifies_cancellation():
    story = Story().all_well().primary_dies().answers(StillAlive)
    assert [item["kind"] for item in notices(story)] == [NoticeKind.BEGUN, NoticeKind.CANCELLED]


@pytest.mark.parametrize(
    ("loss", "count"),
    [
        (WalLoss(8, True, "8 bytes of WAL are lost"), 1),
        (WalLoss(8, False, "8 bytes of WAL are lost", unverified="it was restored"), 1),
        (WalLoss(8, False, "8 bytes of WAL may be lost"), 0),
        (WalLoss(0, True, "no data is lost"), 0),
    ],
)
def test_measurement_that_confirms_a_loss_is_notified_once(loss, count):
    story = failover()
    _, event, after, entry, now = story.steps[-1]
    measured = replace(entry, kind=EntryKind.REPLY, outcome=None, loss=loss, of_incident=1)
    story.steps += [(after, event, after, measured, now)] * 2
    lost = [item for item in notices(story) if item["kind"] == NoticeKind.DATA_LOST]
    assert [(item["sentence"], item["incident"]) for item in lost] == [
        ("Data was lost: 8 bytes of WAL are lost.", 1)
    ] * count


def test_observe_mode_notifies_what_would_have_been_done():
    story = Story(policy=replace(POLICY, mode=Mode.OBSERVE)).all_well().primary_dies()
    (document,) = notices(story)
    assert document["kind"] == NoticeKind.OBSERVED
    assert "failoverd would fail over from pg1" in document["sentence"]
    assert all(item.is_news for *_, item, _ in story.steps if item is not None and item.outcome)


def sees_rebooted_standby_alone(daemon, lags, *, is_one_of_several=False):
    """Return the notifications while the only standby replays its WAL, at one poll a second."""
    step_notices, ongoing, documents = StepNotices("main", lambda: is_one_of_several), Ongoing(), []
    for lag in lags:
        before = daemon.machine
        daemon.sees(gone(), cut_off(lag, reach=Outcome.TIMED_OUT, position_unknown=True))
        event = Observed(daemon.machine.view)
        report = report_step(before, event, daemon.machine, daemon.policy)
        done = StepDone(before, event, daemon.machine, report)
        ongoing.stepped(event, daemon.machine, daemon.now)
        if step_notices.is_concerned(done):
            documents += step_notices.of(done, ongoing, daemon.now, daemon.policy)
    return documents


@pytest.mark.parametrize(("replay_s", "kinds"), [(6, ["begun"]), (40, ["refused", "begun"])])
@pytest.mark.long
def test_refusal_is_notified_only_if_the_block_lasts(replay_s, kinds):
    daemon = watching(replace(PAIR, fences_without_host=True))
    documents = sees_rebooted_standby_alone(daemon, [*range(replay_s, 0, -1), *[1] * 15])
    assert [document["kind"] for document in documents] == kinds
    assert documents[0]["sentence"].startswith("No write has been seen for")


@pytest.mark.parametrize("is_one_of_several", [False, True])
def test_notified_commands_name_the_cluster_only_if_there_are_several(is_one_of_several):
    document, *_ = sees_rebooted_standby_alone(
        watching(replace(PAIR, mode=Mode.MANUAL)), [1] * 30, is_one_of_several=is_one_of_several
    )
    commands = [step["command"] for step in document["next_steps"] if step["command"]]
    assert {"--cluster main" in command for command in commands} == {is_one_of_several}
    assert ("--cluster main" in document["advice"]) is is_one_of_several


def test_brief_probe_failure_sends_no_notification():
    assert list(notices(Story().all_well().stumbles().all_well())) == []


def test_success_names_the_data_that_the_new_primary_was_known_to_lack():
    known = {"pg2": SimpleNamespace(missing_data="5 MB of shop.public.t")}
    *_, succeeded = notices(failover(), known)
    assert ", but it lacks 5 MB of shop.public.t" in succeeded["sentence"]
    assert "no data was lost" not in succeeded["sentence"]


def test_release_of_a_dead_standby_is_notified_before_the_setting_changes():
    daemon = Publishing(KEEP).watches(publisher("pg2"), follower(COPY))
    before = daemon.watches(publisher("pg2", standbys=()), gone(), polls=30).machine
    daemon.sees(publisher("pg2", standbys=()), gone())
    event = Observed(daemon.machine.view)
    step = StepDone(before, event, daemon.machine, report_step(before, event, daemon.machine, KEEP))
    (released,) = StepNotices("main").of(step, Ongoing(), daemon.now, KEEP)
    assert released["kind"] == "consumers_released"
    assert "no longer wait for pg2" in released["sentence"]
