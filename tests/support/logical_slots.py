"""Builders for clusters whose primary has the logical slot `cdc`."""

from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import Slot, SlotSettings
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import Confirm, Fence, Promote
from failoverd.core.state.results import Fenced, Promoted
from tests.support.builders import (
    HERE,
    PAIR,
    PG2,
    PG3,
    WORDS,
    Daemon,
    dead,
    healthy,
    proof,
    sender,
    streaming,
)
from tests.support.failover_stages import CONFIRMED

KEEP = replace(PAIR, keeps_slots=True)
CDC = Slot("cdc", True, "reserved", 0, logical=True, failover=True)
COPY = replace(CDC, active=False, synced=True)
SET_UP = SlotSettings(synchronizes=True)
END = WalEnd(Timeline(1), Lsn(HERE - 40), Lsn(HERE))


def publisher(*awaited, slot=CDC, standbys=(PG2,), version=170005, lsn=HERE):
    """Describe a primary with a logical slot, from which `standbys` stream."""
    physical = tuple(Slot(node, node in standbys, "reserved", 0) for node in (PG2, PG3))
    return healthy(
        lsn,
        version=version,
        slots=(*filter(None, [slot]), *physical),
        senders=tuple(sender(node, lsn=lsn) for node in standbys),
        slot_settings=replace(SET_UP, awaited=awaited),
    )


def follower(*copies, settings=SET_UP, version=170005, **more):
    """Describe a standby that streams with a slot of its own name."""

    def node(name, at):
        facts = {"primary_slot_name": name, "slot_settings": settings, **more}
        return streaming(version=version, slots=copies, **facts)(name, at)

    return node


@dataclass
class Publishing(Daemon):
    """A daemon that keeps its last journal entry, and the standbys that it last saw."""

    entry: object = None
    standbys: tuple = ()

    def happens(self, event):
        before = self.machine
        super().happens(event)
        self.entry = report_step(before, event, self.machine, self.policy).entry
        return self

    def watches(self, primary, *standbys, polls=3):
        self.standbys = standbys
        for _ in range(polls):
            self.sees(primary, *standbys)
        return self

    def crashes(self):
        def detached(standby):
            def node(name, at):
                report = standby(name, at)
                return replace(report, server=replace(report.server, receiver=None))

            return node

        standbys = [detached(standby) for standby in self.standbys]
        return self.sees(dead(), *standbys).sees(dead(), *standbys, after=0.21)

    def fenced_at(self, end=END, **more):
        fence = replace(proof(self.at, epoch=self.machine.epoch, **more), wal_end=end)
        return self.answered(Fence, Fenced(fence))

    def confirmed(self):
        return self.answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)

    @property
    def fates(self):
        return {fate.name: str(fate.outcome) for fate in self.entry.slot_fates}
