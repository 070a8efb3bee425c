"""The lease and the shared journal, against a real etcd on this machine."""

import asyncio
import contextlib
import signal
from dataclasses import dataclass, field, replace

import pytest

from failoverd import clock
from failoverd.config.daemon_section import Daemon
from failoverd.config.daemon_section import Leadership as Section
from failoverd.core.facts.cluster import Look, NodeReport, Outcome
from failoverd.core.facts.values import Epoch, Instant, NodeName, WallTime
from failoverd.core.leadership import split_owner
from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import StateName
from failoverd.daemon.leadership.configured import seen_in_etcd
from failoverd.daemon.leadership.etcd_election import DaemonIdentity, EtcdLeadership
from failoverd.daemon.leadership.etcd_lease import EtcdLease
from failoverd.daemon.leadership.interface import (
    Leadership,
    LeadershipGained,
    LeadershipLost,
    NotLeading,
)
from failoverd.journal.errors import JournalFailed
from failoverd.journal.records import Record
from failoverd.journal.store import Journal
from failoverd.transport.etcd import EtcdClient
from tests.cluster.harness.etcd import Store, at
from tests.support.waiting import until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(90)]  # needs etcd, but not root
TTL_S = 6.0
LONG_S = 60.0
"""A TTL longer than any test waits."""


@dataclass
class Member:
    """The leadership components of one daemon, without a cluster to watch."""

    name: str
    client: EtcdClient
    lease: EtcdLease
    journal: Journal
    candidacy: EtcdLeadership
    accepts: bool = True
    turns: list[LeadershipGained | LeadershipLost] = field(default_factory=list)
    tasks: list[asyncio.Task[None]] = field(default_factory=list)

    def turned(self, turned):
        self.turns.append(turned)
        if isinstance(turned, LeadershipGained) and self.accepts:
            self.candidacy.accept()

    def begin(self):
        self.tasks = [
            asyncio.create_task(self.lease.run()),
            asyncio.create_task(self.candidacy.run(self.turned)),
        ]

    async def die(self):
        """Stop abruptly, without releasing the lease."""
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        await self.client.close()

    @property
    def leads(self):
        return self.candidacy.standing.leads


@contextlib.asynccontextmanager
async def members(store, tmp_path, *names, ttl_s=TTL_S):
    created = [create_member(store, tmp_path, name, ttl_s) for name in names]
    try:
        for member in created:
            member.begin()
        yield created
    except AssertionError as failed:
        for member in created:
            failed.add_note(
                f"{member.name}: {member.candidacy.standing.sentence}; turns: {member.turns}"
            )
        raise
    finally:
        for member in created:
            await member.die()
            member.journal.close()


def create_member(store, tmp_path, name, ttl_s=TTL_S):
    (tmp_path / name).mkdir(exist_ok=True)
    client = EtcdClient(
        at(
            store.url,
        )
    )
    journal = Journal(tmp_path / name)
    lease = EtcdLease(client, ttl_s)
    identity = DaemonIdentity(name, f"http://{name}.example")
    return Member(
        name, client, lease, journal, EtcdLeadership("main", "/t/", identity, lease, journal)
    )


def record(epoch, visit=1):
    at = StateName.WATCHING
    entry = JournalEntry(EntryKind.DIAGNOSIS, at, at, Trigger.AUTOMATIC, "said")
    return Record("main", WallTime(1.0), Epoch(0), entry, Machine(epoch=Epoch(epoch), visit=visit))


async def test_next_leader_resumes_from_the_state_that_the_previous_one_journaled(store, tmp_path):
    async with members(store, tmp_path, "a", "b") as (a, b):
        await until(lambda: a.leads or b.leads, "one of them leads")
        first, second = (a, b) if a.leads else (b, a)
        assert not second.leads
        await first.candidacy.append(record(3))
        with pytest.raises(NotLeading):
            await second.candidacy.append(record(9))
        await until(lambda: second.candidacy.standing.leader == first.name, "it knows who leads")
        # The follower also receives the journaled state.
        await until(
            lambda: any(t.machine is not None for t in second.turns),
            "the follower has the journaled state",
        )
        term = first.candidacy.term
        await first.die()
        await until(lambda: second.leads, "the other one leads")
        (taken,) = [turn for turn in second.turns if isinstance(turn, LeadershipGained)]
        assert taken.machine is not None
        assert taken.machine.epoch == 3
        assert second.candidacy.term > term
        assert split_owner(second.candidacy.owner)[0] == first.journal.identity
        await second.candidacy.append(record(3, visit=2))


PAIR = {"pg1": "192.0.2.11", "pg2": "192.0.2.12"}
TRIO = {**PAIR, "pg3": "192.0.2.13"}


async def test_daemon_with_outdated_nodes_leads_only_after_its_reload(store, tmp_path):
    async with members(store, tmp_path, "a", "b") as (a, b):
        for member in (a, b):
            member.candidacy.use_nodes(PAIR)
        await until(lambda: len(list(tmp_path.glob("*/nodes-main.json"))) == 2, "both agree")
        await until(lambda: a.leads or b.leads, "one of them leads")
        first, second = (a, b) if a.leads else (b, a)
        first.candidacy.use_nodes(TRIO)
        await until(lambda: "outdated" in second.candidacy.standing.sentence, "it notices")
        assert "pg3 (at 192.0.2.13)" in second.candidacy.standing.sentence
        await first.lease.give_back()
        await first.die()
        await until(lambda: not second.candidacy.standing.leader, "it sees that nobody leads")
        assert not any(isinstance(turn, LeadershipGained) for turn in second.turns)
        assert "/t/main/leader" not in await second.client.read("/t/main/", 10.0)
        second.candidacy.use_nodes(TRIO)
        await until(lambda: second.leads, "it leads with the current nodes")


def transition(epoch, visit, source, target):
    entry = JournalEntry(EntryKind.TRANSITION, source, target, Trigger.AUTOMATIC, f"now {target}")
    machine = Machine(epoch=Epoch(epoch), visit=visit)
    return Record("main", WallTime(visit), Epoch(epoch), entry, machine)


async def test_next_leader_has_the_previous_leaders_entries_for_the_incident(store, tmp_path):
    watching, suspect, fencing = StateName.WATCHING, StateName.SUSPECT, StateName.FENCING
    async with members(store, tmp_path, "a", "b") as (a, b):
        await until(lambda: a.leads or b.leads, "one of them leads")
        first, second = (a, b) if a.leads else (b, a)
        await first.candidacy.append(transition(0, 1, watching, suspect))
        await first.candidacy.append(transition(7, 2, suspect, fencing))
        await first.candidacy.append(transition(7, 3, fencing, StateName.ELECTING))
        await first.die()
        await until(lambda: second.leads, "the other one leads")
        sentences = [item.entry.sentence for item in second.journal.entries("main", 7)]
        assert sentences == ["now suspect", "now fencing", "now electing"]
        await second.candidacy.append(transition(7, 4, StateName.ELECTING, StateName.PROMOTING))
        assert len(second.journal.entries("main", 7)) == 4
        # The entries are outside the key range that is polled every second.
        polled = await second.client.read("/t/main/", 10.0, before="/t/main/told/")
        assert "/t/main/machine" in polled
        assert not [key for key in polled if "told" in key]
        # A new incident replaces the entries of the previous one.
        await second.candidacy.append(transition(8, 5, watching, fencing))
        kept = await second.client.read("/t/main/told/", 10.0)
        assert ["now fencing" in item.value for item in kept.values()] == [True]


async def test_released_lease_is_taken_over_before_its_ttl_expires(store, tmp_path):
    async with members(store, tmp_path, "a", "b", ttl_s=LONG_S) as (a, b):
        await until(lambda: a.leads or b.leads, "one of them leads")
        first, second = (a, b) if a.leads else (b, a)
        await first.lease.give_back()
        for task in first.tasks:
            task.cancel()
        await until(lambda: second.leads, "the other one leads", LONG_S / 3)


async def test_journaling_is_refused_until_the_leadership_is_accepted(store, tmp_path):
    async with members(store, tmp_path, "a") as (a,):
        a.accepts = False
        await until(
            lambda: any(isinstance(turn, LeadershipGained) for turn in a.turns),
            "the leadership is offered",
        )
        assert not a.candidacy.may_act()
        with pytest.raises(NotLeading):
            await a.candidacy.append(record(1))
        assert a.candidacy.accept()
        await a.candidacy.append(record(1))


async def test_leadership_is_offered_again_after_a_late_lease_renewal(store, tmp_path):
    async with members(store, tmp_path, "a") as (a,):
        await until(lambda: a.leads, "it leads")
        a.lease.renewed_at = Instant(clock.boottime() - TTL_S)
        with pytest.raises(NotLeading):
            await a.candidacy.append(record(1))
        assert isinstance(a.turns[-1], LeadershipLost)
        await until(
            lambda: isinstance(a.turns[-1], LeadershipGained), "the leadership is offered again"
        )
        await a.candidacy.append(record(1))


async def test_leader_steps_down_before_its_lease_expires_if_etcd_hangs(store, tmp_path):
    async with members(store, tmp_path, "a") as (a,):
        await until(lambda: a.leads, "it leads")
        store.pause()
        began = clock.boottime()
        with pytest.raises((JournalFailed, NotLeading)):
            await a.candidacy.append(record(1))
        await until(lambda: not a.leads, "the leader has stepped down")
        assert clock.boottime() - began <= TTL_S - 1.0
        await until(
            lambda: isinstance(a.turns[-1], LeadershipLost), "the loss of leadership is reported"
        )
        with pytest.raises(NotLeading):
            await a.candidacy.append(record(1))
        await until(lambda: a.candidacy.standing.failing, "the etcd failure is reported")
        assert "automatic failover is off" in a.candidacy.standing.sentence
        store.process.send_signal(signal.SIGCONT)
        await until(lambda: a.leads, "it leads")
        await a.candidacy.append(record(2))


async def test_etcd_refuses_a_leader_that_wrongly_believes_its_lease_is_valid(store, tmp_path):
    async with members(store, tmp_path, "a") as (a,):
        await until(lambda: a.leads, "it leads")
        await a.candidacy.append(record(1))
        other = create_member(store, tmp_path, "b")
        lease, key = a.lease.id, "/t/main/leader"
        await other.client.revoke(lease, 10.0)
        granted = await other.client.grant(10, 10.0)
        assert await other.client.claim(key, '{"name": "b"}', granted.lease, 10.0)
        a.lease.renewed_at = Instant(clock.boottime() + 60)  # make the lease look valid locally
        with pytest.raises(NotLeading):
            await a.candidacy.append(record(2))
        keys = await other.client.read("/t/main/", 10.0)
        assert '"epoch\\":1' in keys["/t/main/machine"].value.replace(" ", "")
        await other.die()
        other.journal.close()


async def test_own_unacknowledged_write_is_not_mistaken_for_another_leaders(store, tmp_path):
    async with members(store, tmp_path, "a") as (a,):
        await until(lambda: a.leads, "it leads")
        await a.candidacy.append(record(1))
        key = "/t/main/machine"
        stored = (await a.client.read("/t/main/", 10.0))[key]
        await a.client.put(key, stored.value, 0, 10.0)  # creates a revision the leader has not seen
        await a.candidacy.append(record(2))
        await a.candidacy.append(record(3))


async def test_daemons_share_their_observations_of_the_primary(store, tmp_path):
    async with members(store, tmp_path, "a", "b") as (a, b):
        await until(lambda: a.leads or b.leads, "one of them leads")
        now = clock.monotonic()
        probe = Look(Outcome.OK, now, now)
        a.candidacy.looked(NodeReport(NodeName("pg1"), 1, now, probe, probe), blind=False)
        await until(lambda: b.candidacy.others, "the other daemon's observation arrives")
        (observation,) = b.candidacy.others.values()
        assert (observation.name, observation.primary, observation.heard) == ("a", "pg1", True)
        assert now - 2.0 <= observation.looked_at <= clock.monotonic()
        shared = await seen_in_etcd(settings(store), "main")
        assert shared is not None
        assert shared.leader in ("a", "b")
        assert shared.others == ("a",)
        silent = Look(Outcome.TIMED_OUT, now, now)
        a.candidacy.looked(NodeReport(NodeName("pg1"), 2, now, silent, silent), blind=False)
        await until(
            lambda: not next(iter(b.candidacy.others.values())).heard, "the probe timeout is shared"
        )
        await a.lease.give_back()
        await until(lambda: not b.candidacy.others, "the other one is forgotten")


async def test_observations_of_other_daemons_are_kept_while_etcd_hangs(store, tmp_path):
    """Otherwise a brief etcd outage would suggest that no daemon can reach the primary."""
    async with members(store, tmp_path, "a", "b") as (a, b):
        await until(lambda: a.leads or b.leads, "one of them leads")
        now = clock.monotonic()
        probe = Look(Outcome.OK, now, now)
        a.candidacy.looked(NodeReport(NodeName("pg1"), 1, now, probe, probe), blind=False)
        await until(lambda: b.candidacy.others, "the other daemon's observation arrives")
        store.pause()
        await until(lambda: b.candidacy.standing.failing, "the etcd failure is reported")
        assert [item.heard for item in b.candidacy.others.values()] == [True]


async def test_isolated_leader_yields_to_a_daemon_that_reaches_the_primary(store, tmp_path):
    async with members(store, tmp_path, "a", "b") as (a, b):
        await until(lambda: a.leads or b.leads, "one of them leads")
        blind, sees = (a, b) if a.leads else (b, a)
        while not sees.leads:
            now = clock.monotonic()
            ok, silent = Look(Outcome.OK, now, now), Look(Outcome.TIMED_OUT, now, now)
            pg1 = NodeReport(NodeName("pg1"), 1, now, ok, ok)
            sees.candidacy.looked(pg1, blind=False)
            blind.candidacy.looked(replace(pg1, held=silent, fresh=silent), blind=True)
            await asyncio.sleep(0.2)
        assert not blind.leads


async def test_daemon_that_cannot_persist_its_term_does_not_lead(store, tmp_path):
    async with members(store, tmp_path, "a", "b") as (a, b):
        await until(lambda: a.leads or b.leads, "one of them leads")
        first, second = (a, b) if a.leads else (b, a)
        (second.journal.directory / "terms.json.new").mkdir()  # makes the write fail
        await first.die()
        await until(
            lambda: "terms.json cannot be written" in second.candidacy.standing.sentence,
            "the write failure is reported",
        )
        assert not second.leads
        (second.journal.directory / "terms.json.new").rmdir()
        await until(lambda: second.leads, "the other one leads")


def settings(store):
    section = Section(kind="etcd", endpoints=[store.url], prefix="/t/")
    return Daemon(leadership=section)


async def test_standalone_check_reports_unreachable_etcd(store):
    store.end()
    shared = await seen_in_etcd(settings(store), "main")
    assert shared is not None
    assert store.url in shared.failing
    assert await seen_in_etcd(Daemon(), "main") is None


async def test_daemon_does_not_lead_if_the_stored_state_is_from_a_newer_version(store, tmp_path):
    client = EtcdClient(
        at(
            store.url,
        )
    )
    text = '{"version": 999, "group": "g", "terms_from": 0, "machine": "{}"}'
    await client.put("/t/main/machine", text, 0, 10.0)
    await client.close()
    async with members(store, tmp_path, "a") as (a,):
        await until(
            lambda: "newer failoverd" in a.candidacy.standing.sentence,
            "the version conflict is reported",
        )
        assert "unavailable" not in a.candidacy.standing.sentence
        assert not a.leads
        await asyncio.sleep(1.5)
        assert "/t/main/leader" not in await a.client.read("/t/main/", 10.0)


async def test_term_is_not_reused_after_etcd_is_recreated_or_removed(store, tmp_path):
    async with members(store, tmp_path, "a") as (a,):
        await until(lambda: a.leads, "it leads")
        await a.candidacy.append(record(1))
        term = a.candidacy.term
    new_store = Store(tmp_path / "a")
    await asyncio.to_thread(new_store.wait)
    try:
        async with members(new_store, tmp_path, "a") as (a,):
            await until(lambda: a.leads, "it leads")
            assert a.candidacy.term > term
            owner = a.candidacy.owner
    finally:
        new_store.end()
    journal = Journal(tmp_path / "a")
    alone = Leadership(journal, "main").owner
    journal.close()
    assert split_owner(alone)[0] == split_owner(owner)[0]
    assert split_owner(alone)[1] > split_owner(owner)[1]
