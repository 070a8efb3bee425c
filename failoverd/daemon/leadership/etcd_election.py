"""Elects the one of several daemons that may act on a cluster: the holder of a key in etcd.

One transaction checks the holder and writes the cluster state, and that transaction *is* the
journal write. It fails for a daemon that has lost the lease, and it shows the next holder where the
last one stopped. Daemons never compare clocks, and no daemon acts without a reply from etcd.
"""

import asyncio
import contextlib
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from failoverd import clock
from failoverd.core.facts.cluster import DaemonReport, NodeReport
from failoverd.core.facts.values import Instant
from failoverd.core.leadership import (
    BEAT_S,
    LeadershipStatus,
    Lease,
    Term,
    may_act,
    owner,
    should_step_down,
)
from failoverd.core.state.machine import Machine
from failoverd.daemon.leadership.etcd_lease import EtcdLease
from failoverd.daemon.leadership.etcd_records import (
    PeerReports,
    ReportSchedule,
    SharedIncidentLog,
    SharedMachine,
    TermRecord,
    peer_report,
    peer_report_text,
    read_leader,
    read_shared,
    shared_part,
)
from failoverd.daemon.leadership.interface import (
    Leadership,
    LeadershipChange,
    LeadershipGained,
    LeadershipLost,
    NotLeading,
)
from failoverd.daemon.leadership.node_list import KnownNodeList, next_node_list, read_node_list
from failoverd.daemon.leadership.terms import Terms
from failoverd.journal.codec import VERSION, RecordError, dumps
from failoverd.journal.errors import JournalFailed
from failoverd.journal.records import Record
from failoverd.journal.store import Journal
from failoverd.observability import log
from failoverd.transport.etcd import EtcdFailed, ExtraWrites, KeyValue, Refused

LOOK_LIMIT_S = 1.0
APPEND_LIMIT_S = 2.0
STANDS_BACK_S = 10.0
IN_DOUBT_S = 0.25
"""How often the other daemons' reports are read while this daemon cannot reach the primary."""


@dataclass(frozen=True, slots=True)
class DaemonIdentity:
    """This daemon's name, and the URL at which operators can reach it."""

    name: str
    address: str


class EtcdLeadership(Leadership):
    """This daemon's part in the leader election of one cluster."""

    def __init__(
        self,
        cluster: str,
        prefix: str,
        identity: DaemonIdentity,
        lease: EtcdLease,
        journal: Journal,
    ) -> None:
        self._cluster = cluster
        self._identity = identity
        self._client = lease.client
        self._lease = lease
        self._journal = journal
        self._terms = Terms(journal.directory)
        self._prefix = f"{prefix}{cluster}/"
        self._leader_key = f"{self._prefix}leader"
        self._machine_key = f"{self._prefix}machine"
        self._daemons = f"{self._prefix}daemons/"
        self._nodes_key = f"{self._prefix}nodes"
        self._own_nodes: Mapping[str, str] = {}
        self._known_nodes = KnownNodeList(journal.directory, cluster)
        self._outdated = ""
        """Why this daemon's list of nodes keeps it from leading, or "" if it does not."""
        self._shared = SharedMachine()
        self._incident_log = SharedIncidentLog(self._prefix)
        self._leader_revision = 0
        """The etcd revision at which this daemon created the leader key, or 0 if it has not."""
        self._leader_lease = 0
        """The ID of the etcd lease to which this daemon's leader key is attached."""
        self._group: TermRecord | None = None
        self._offered = False
        """Whether this daemon won the election and has announced that to its monitoring loop."""
        self._active = False
        """Whether the monitoring loop has taken up leadership. Only then may this daemon act."""
        self._on_change: Callable[[LeadershipChange], None] = lambda _: None
        self._leader = ("", "")
        self._failing = "etcd has not been contacted yet"
        self._state_unreadable = False
        self._others = PeerReports(journal.identity, self._daemons)
        self._primary_report: NodeReport | None = None
        self._has_new_report = asyncio.Event()
        self._report_schedule = ReportSchedule()
        self._hurry = asyncio.Event()
        self._blind_since: Instant | None = None
        self._stepped_down_at: Instant | None = None
        self._logged: tuple[bool, str, bool] | None = None

    # Interface for the supervisor.

    @property
    def term(self) -> Term:
        base = 0 if self._group is None else self._group.term
        return Term(base + self._leader_revision)

    @property
    def owner(self) -> str:
        group = self._journal.identity if self._group is None else self._group.group
        return owner(group, self.term)

    @property
    def others(self) -> Mapping[str, DaemonReport]:
        return self._others.reports

    def may_act(self) -> bool:
        return self._active and may_act(self._leader_lease_status(), clock.boottime())

    def accept(self) -> bool:
        self._active = self._offered
        return self._active

    @property
    def standing(self) -> LeadershipStatus:
        leads = self.may_act()
        name, address = self._leader
        failing = "" if leads else self._failing or self._lease.failing
        others = tuple(sorted(report.name for report in self.others.values() if report.name))
        return LeadershipStatus(
            "etcd", leads, name, address, int(self.term), failing, others, self._state_unreadable
        )

    def log_standing(self) -> None:
        standing = self.standing
        key = (standing.leads, standing.leader, bool(standing.failing))
        if self._logged == key:
            return
        self._logged = key
        write_log = log.logger().error if standing.failing else log.logger().info
        write_log(f"leadership: {standing.sentence}", cluster=self._cluster)

    def use_nodes(self, hosts: Mapping[str, str]) -> None:
        self._own_nodes = hosts

    def looked(self, primary: NodeReport, *, blind: bool) -> None:
        self._primary_report = primary
        since = self._blind_since
        self._blind_since = (clock.monotonic() if since is None else since) if blind else None
        self._has_new_report.set()
        if not primary.heard:
            self._hurry.set()

    async def append(self, *records: Record) -> None:
        """Write the records to etcd, then copy them to the local journal.

        etcd is authoritative. The local copy is used for reports.
        """
        for record in records:
            await self._append(record)

    async def _append(self, record: Record) -> None:
        held = self._leader_lease_status()
        if held is None or not self.may_act():
            raise self._lost()
        left_s = held.acts_until - clock.boottime()
        text = self._document(record.machine)
        try:
            async with asyncio.timeout(min(APPEND_LIMIT_S, left_s)):
                await self._write(
                    text, self._incident_log.beside(record, self.term), min(APPEND_LIMIT_S, left_s)
                )
        except (TimeoutError, EtcdFailed) as failed:
            # The write may have succeeded, so read etcd again before the next one.
            self._hurry.set()
            why = str(failed) or f"no answer in {left_s:.1f} s"
            raise JournalFailed(f"etcd: {why}") from None
        self._incident_log.written()
        await self._journal.append(record)
        if not self.may_act():
            raise self._lost()

    async def _write(self, text: str, extra: ExtraWrites, limit_s: float) -> None:
        holds = (self._leader_key, self._leader_revision)
        while True:
            expected = self._shared.changed
            unchanged = (self._machine_key, expected)
            result = await self._client.write_if(holds, unchanged, text, extra, limit_s)
            if not isinstance(result, Refused):
                self._shared = replace(self._shared, changed=result, text=text)
                return
            leader = result.found.get(self._leader_key)
            if leader is None or leader.created != self._leader_revision:
                self._leader_revision = 0
                raise self._lost()
            stored = result.found.get(self._machine_key)
            changed = 0 if stored is None else stored.changed
            if changed == expected:
                raise EtcdFailed(
                    "a conditional write was rejected, although its conditions were met"
                )
            # Only the leader can have changed the key, so an earlier write that timed out has
            # succeeded.
            self._shared = replace(self._shared, changed=changed)
            if stored is not None and stored.value == text:
                return

    def _leader_lease_status(self) -> Lease | None:
        if not self._leader_revision or self._lease.id != self._leader_lease:
            return None
        return Lease(self.term, self._lease.renewed_at, self._lease.ttl_s)

    def _document(self, machine: Machine) -> str:
        group = self._group or TermRecord(self._journal.identity, Term(0))
        document = {"version": VERSION, "group": group.group, "terms_from": group.term}
        return json.dumps({**document, "machine": dumps(shared_part(machine))})

    # Background tasks.

    async def run(self, on_change: Callable[[LeadershipChange], None]) -> None:
        """Call `on_change` when the leader or the shared cluster state changes, until cancelled."""
        self._on_change = on_change
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch())
            group.create_task(self._publish_reports())
            group.create_task(self._stop_before_expiry())

    async def leave(self) -> None:
        revision, self._leader_revision = self._leader_revision, 0
        self._offered = self._active = False
        if revision:
            with contextlib.suppress(EtcdFailed):
                await self._client.give_up(self._leader_key, revision, LOOK_LIMIT_S)

    async def _watch(self) -> None:
        while True:
            self._hurry.clear()
            try:
                await self._poll()
                self._failing, self._state_unreadable = self._outdated, bool(self._outdated)
            except (EtcdFailed, JournalFailed, RecordError) as failed:
                # Keep the other daemons' last reports, which can still hold back a failover.
                self._failing, self._state_unreadable = str(failed), isinstance(failed, RecordError)
            doubted = self._primary_report is not None and not self._primary_report.heard
            try:
                async with asyncio.timeout(IN_DOUBT_S if doubted else BEAT_S):
                    await self._hurry.wait()
                await asyncio.sleep(IN_DOUBT_S / 2)
            except TimeoutError:
                pass

    async def _poll(self) -> None:
        """Read the cluster's keys, and claim leadership if there is no leader."""
        asked_at = clock.monotonic()
        keys = await self._read()
        leader = keys.get(self._leader_key)
        self._others.note(keys, asked_at)
        await self._compare_nodes(keys)
        if self._outdated or self._defers_to_others():
            if leader is not None and leader.lease == self._lease.id != 0:
                await self._step_down(leader)
                return
        elif leader is None and self._lease.id and not self._lease.failing:
            # This raises if the stored cluster state cannot be parsed, which prevents the claim.
            read_shared(keys.get(self._machine_key))
            value = json.dumps({"name": self._identity.name, "address": self._identity.address})
            await self._client.claim(self._leader_key, value, self._lease.id, LOOK_LIMIT_S)
            # No other daemon can write now, so this read shows the last leader's final state.
            keys = await self._read()
            leader = keys.get(self._leader_key)
            await self._compare_nodes(keys)
        self._leader = read_leader(leader)
        is_leader = leader is not None and leader.lease == self._lease.id != 0
        if is_leader and leader is not None and self._outdated:
            await self._step_down(leader)
        elif is_leader and leader is not None:
            await self._publish_nodes(leader, keys.get(self._nodes_key))
            await self._lead(leader, keys.get(self._machine_key))
        else:
            self._leader_revision = 0
            self._follow(keys.get(self._machine_key))

    async def _step_down(self, leader: KeyValue) -> None:
        self._leader_revision = 0
        self._stop_leading()
        await self._client.give_up(self._leader_key, leader.created, LOOK_LIMIT_S)

    async def _compare_nodes(self, keys: Mapping[str, KeyValue]) -> None:
        """Compare this daemon's nodes with the list that a leader has published in etcd."""
        published, known = read_node_list(keys.get(self._nodes_key)), self._known_nodes
        self._outdated = known.why_outdated(published, self._own_nodes)
        if published and published.matches(self._own_nodes) and not known.is_known(published):
            # A full disk must not keep this daemon from following, or from stepping down.
            with contextlib.suppress(JournalFailed):
                await asyncio.to_thread(known.keep, published)

    async def _publish_nodes(self, leader: KeyValue, stored: KeyValue | None) -> None:
        """Write the leader's list of nodes to etcd if it has changed. Raises EtcdFailed."""
        published = read_node_list(stored)
        wanted = next_node_list(published, self._own_nodes)
        if wanted == published or not wanted.nodes:
            return
        holds = (self._leader_key, leader.created)
        unchanged = (self._nodes_key, 0 if stored is None else stored.changed)
        result = await self._client.write_if(
            holds, unchanged, wanted.text, ExtraWrites(), LOOK_LIMIT_S
        )
        if isinstance(result, Refused):
            raise EtcdFailed("the leader changed while the list of nodes was being written")
        with contextlib.suppress(JournalFailed):
            await asyncio.to_thread(self._known_nodes.keep, wanted)

    async def _read(self) -> Mapping[str, KeyValue]:
        """Read the cluster's keys from etcd, except for the incident log, which can be long."""
        return await self._client.read(self._prefix, LOOK_LIMIT_S, before=self._incident_log.below)

    def _defers_to_others(self) -> bool:
        """Return whether to step down, or stay out of the election, in favor of another daemon."""
        others, now = self.others.values(), clock.monotonic()
        if should_step_down(self._blind_since, others, now):
            self._stepped_down_at = now
        able = any(not report.blind for report in others)
        return (
            able
            and self._stepped_down_at is not None
            and now - self._stepped_down_at < STANDS_BACK_S
        )

    async def _lead(self, leader: KeyValue, stored: KeyValue | None) -> None:
        if self._offered and self._leader_revision == leader.created:
            return
        self._stop_leading()  # An acceptance from an earlier term does not carry over.
        try:
            await self._take_over(leader, stored)
        except RecordError, JournalFailed:
            # Release the key so that another daemon can take over.
            self._leader_revision, self._stepped_down_at = 0, clock.monotonic()
            await self._client.give_up(self._leader_key, leader.created, LOOK_LIMIT_S)
            raise
        if may_act(self._leader_lease_status(), clock.boottime()):
            self._offered = True
            self._on_change(LeadershipGained(self._shared.machine))

    async def _take_over(self, leader: KeyValue, stored: KeyValue | None) -> None:
        """Load the cluster state from etcd, and save the new term to disk before leading."""
        self._shared = read_shared(stored)
        on_disk = self._terms.of(self._cluster)
        self._group = self._shared.held or on_disk or TermRecord(self._journal.identity, Term(0))
        self._leader_revision, self._leader_lease = leader.created, leader.lease
        await asyncio.to_thread(
            self._terms.keep, self._cluster, TermRecord(self._group.group, self.term)
        )
        keys: Mapping[str, KeyValue] = {}
        with contextlib.suppress(EtcdFailed):
            keys = await self._client.read(self._incident_log.below, LOOK_LIMIT_S)
        entries = self._incident_log.take_up(keys)
        if entries and self._shared.machine is not None:
            await self._journal.take_up(self._cluster, entries, self._shared.machine)

    def _follow(self, stored: KeyValue | None) -> None:
        self._stop_leading()
        if stored is not None and stored.changed != self._shared.changed:
            self._shared = read_shared(stored)
            self._on_change(LeadershipLost(self._shared.machine))

    def _lost(self) -> NotLeading:
        """Stop acting as the leader, and return the exception that the caller should raise.

        If this daemon is elected again, it receives the shared cluster state again.
        """
        if self._active:
            self._stop_leading()
        return NotLeading()

    def _stop_leading(self) -> None:
        if self._offered:
            self._offered = self._active = False
            self._on_change(LeadershipLost(None))

    async def _stop_before_expiry(self) -> None:
        """Stop acting as the leader before the etcd lease expires, if it cannot be renewed."""
        while True:
            held = self._leader_lease_status()
            now = clock.boottime()
            if not may_act(held, now):
                self._stop_leading()
            wait_s = BEAT_S if held is None else min(BEAT_S, held.acts_until - now)
            await asyncio.sleep(max(0.01, wait_s))

    # Reports between daemons.

    async def _publish_reports(self) -> None:
        while True:
            await self._has_new_report.wait()
            self._has_new_report.clear()
            probe, lease = self._primary_report, self._lease.id
            if probe is None or not lease or self._lease.failing:
                continue
            blind, now = self._blind_since is not None, clock.monotonic()
            report = peer_report(self._identity.name, probe, blind=blind)
            if not self._report_schedule.is_due(
                report, lease, now, others_doubt=self._others.doubt
            ):
                continue
            key, text = f"{self._daemons}{self._journal.identity}", peer_report_text(report, now)
            # The leadership poll already reports etcd failures.
            with contextlib.suppress(EtcdFailed):
                await self._client.put(key, text, lease, LOOK_LIMIT_S)
                self._report_schedule.note_published(report, lease, now)
