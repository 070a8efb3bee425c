"""What an operator reads in ordinary outages uses only the terms of the way to production."""

import html
import re
from collections import defaultdict
from dataclasses import replace

import pytest

from failoverd.api.page import ClusterOnPage, page
from failoverd.cli.status import status_screen
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.state.states import BlockReason
from failoverd.daemon.journaled_machine import StepDone
from failoverd.daemon.notifications.notices import StepNotices, keeper_notices, verdict_notice
from failoverd.journal.records import TimedEntry
from failoverd.observability import incident_report
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.incident_text import history_row
from failoverd.observability.status_document import status_document
from tests.docs.vocabulary import FAMILIAR, NOT_COUNTED, OPERATOR_TERMS, any_of, glossary_terms
from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, HostLoss, setup_policy
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.keeper import keeper_plan
from tests.sim.simulation import Simulation
from tests.support.monitored import alerts

pytestmark = pytest.mark.long

ANY_OTHER_TERM = any_of(glossary_terms() - FAMILIAR - OPERATOR_TERMS - NOT_COUNTED.keys())
NOT_TERMS = re.compile(r"WAL rec(?:eiver|ord)|fencing\.ladder|failoverd rebuild")
"""PostgreSQL's own terms, a key and a command."""
CODES = {"blind", "partitioned", *(code for code in (*Diagnosis, *BlockReason) if "_" in code)}
"""The codes of the API that are not everyday words."""

AT = 6.0
CRASH = Fault(AT, "crash")
STANDBY_OFF = Fault(AT, "power loss", "a standby", 12.0)


def _as_set_up(*faults, nodes=2, **changes):
    hosts = {"agents": ("",) * nodes, "gates": ("attached",) * nodes, "rate_s": 1.0}
    return plan(*faults, policy=setup_policy(NAMES[:nodes]), trouble_ends=25.0, **hosts, **changes)


OUTAGES = {
    "a crash, and another in the cooldown": (
        _as_set_up(CRASH, replace(CRASH, at=18.0)), "restarted as the primary"),
    "a hang": (_as_set_up(Fault(AT, "hang", lasts=10.0), nodes=3), "pg1 is fenced"),
    "an isolated primary": (
        _as_set_up(Fault(AT, "isolated", lasts=15.0)), "dead-man switch has stopped it"),
    "a reboot": (_as_set_up(Fault(AT, "shutdown", lasts=8.0, number=1)), "is shutting down"),
    "a lost standby, then a lost primary": (
        _as_set_up(STANDBY_OFF, losses=(HostLoss(AT + 8.0),)), "failoverd confirm-fenced"),
    "a full disk": (_as_set_up(Fault(AT, "disk full", lasts=12.0)), "no space left"),
    "a full disk on failoverd's host": (
        _as_set_up(Fault(AT - 1.0, "journal fails", lasts=12.0), CRASH), "state_dir"),
    "a crash during a pause": (
        _as_set_up(Fault(AT - 2.0, "order", "pause", 16.0), CRASH), "failoverd resume"),
    "a rejoin by copy": (
        _as_set_up(replace(STANDBY_OFF, lasts=8.0), Fault(AT + 4.0, "WAL removed")),
        "is being copied"),
    "waiting commits": (
        keeper_plan(plan, STANDBY_OFF, Fault(AT, "keeper's disk full", lasts=18.0), rate_s=1.0),
        "failoverd relax"),
}  # fmt: skip
"""Each outage, with words which show that the simulation has reached it."""


class Reading(Simulation):
    """Collects what an operator would read: the status, the notifications and the reports.

    It reads after every step that is news, and every two seconds in between.
    """

    def __init__(self, plan):
        super().__init__(plan)
        self.texts, self._notices, self._read_at = set(), StepNotices("main"), 0.0
        self._incidents = defaultdict(list)

    def _checked(self, d, due):
        super()._checked(d, due)
        if not isinstance(due, StepDone):
            return
        machine, now, ongoing = due.after, d.now(), d.life.ongoing
        if due.entry is not None:
            self._read_incident(due, now)
        if due.entry is not None and due.entry.is_news:
            self.texts.add(due.entry.sentence)  # The page lists it, and a command may print it.
        elif self.world.now < self._read_at:
            return
        self._read_at = self.world.now + 2.0
        health = ClusterHealth(d.policy, ongoing=ongoing)
        status = status_document("main", machine, now, d.policy, health=health)
        notices = [
            *self._notices.of(due, ongoing, now, d.policy),
            *keeper_notices("main", machine, ongoing.keeper, now.wall, d.policy),
            verdict_notice(status, machine, now.wall),
        ]
        self.texts |= {f"{notice['sentence']}\n{notice['advice'] or ''}" for notice in notices}
        self.texts |= {status_screen(status), _page_text(page([ClusterOnPage(status)], []))}

    def _read_incident(self, step, now):
        number = step.report.incident
        entry, records = step.entry, self._incidents[number]
        if number or entry.restarts or "suspect" in (entry.from_state, entry.to_state):
            records.append(TimedEntry(now.wall, entry))
            incident = ("main", number or "s1", records)
            self.texts.add(incident_report.markdown(*incident, full=False))
            self.texts.update(history_row(incident_report.line(*incident)))


def _page_text(document):
    body = re.sub(r"<(style|script)\b.*?</\1>", "", document, flags=re.DOTALL)
    return html.unescape(re.sub(r"<[^>]*>", "\n", body))


def _lines_with_other_terms(texts):
    lines = {line for text in texts for line in text.splitlines()}
    lines = {re.sub(r"\d+", "0", line) for line in lines}
    return sorted(line for line in lines if ANY_OTHER_TERM.search(NOT_TERMS.sub("", line)))


@pytest.mark.parametrize(("outage", "proof"), OUTAGES.values(), ids=OUTAGES)
@pytest.mark.sampled(4)
def test_messages_of_an_ordinary_outage_use_no_other_terms(outage, proof):
    simulation = Reading(outage)
    assert not simulation.run().broken
    assert any(proof in text for text in simulation.texts)
    assert _lines_with_other_terms(simulation.texts) == []
    assert CODES.intersection(re.findall(r"\w+", " ".join(simulation.texts))) == set()


def test_alerts_use_no_other_terms():
    texts = [
        re.sub(r"\{\{.*?\}\}", " ", alert["annotations"][part], flags=re.DOTALL)
        for alert in alerts()
        if alert["alert"] != "FailoverdLeaseLost"  # Only several daemons have a leader.
        for part in ("summary", "description")
    ]
    assert _lines_with_other_terms(texts) == []
