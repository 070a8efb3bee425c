"""What `synchronous_standby_names` guarantees about acknowledged commits.

The guarantee holds once a commit was seen to wait *and* enough of the named standbys have flushed
past the primary's position at that time. Only then do they also have the commits that were
acknowledged earlier. Source: PostgreSQL documentation, "Multiple Synchronous Standbys",
"pg_stat_replication".
"""

import functools
import re
from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import Sender, SyncBypass
from failoverd.core.facts.storage import CLEAR, RETRY, stored
from failoverd.core.facts.values import Instant, Lsn, NodeName, Timeline, WallTime


@dataclass(frozen=True, slots=True)
class Requirement:
    """A parsed `synchronous_standby_names`: commits wait for `count` of the standbys in `names`.

    The name `*` matches any standby.
    """

    count: int
    names: tuple[str, ...]

    def covers(self, application_name: str) -> bool:
        return "*" in self.names or application_name.lower() in self.names


_LIST = re.compile(
    r"^\s*(?:(?:first|any)\s+)?(?P<count>\d+)\s*\((?P<names>.*)\)\s*$", re.IGNORECASE | re.DOTALL
)

_NAME = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')
"""Matches one name in `synchronous_standby_names`, which may be in double quotes."""


@functools.lru_cache(maxsize=64)
def parse_setting(setting: str) -> Requirement | None:
    """Parse `synchronous_standby_names`. Return None if it is empty and so guarantees nothing."""
    if not setting.strip():
        return None
    match = _LIST.match(setting)
    count, listed = (int(match["count"]), match["names"]) if match else (1, setting)
    names = (quoted.replace('""', '"') or plain for quoted, plain in _NAME.findall(listed))
    return Requirement(count, tuple(name.lower() for name in names))


SYNCHRONOUS = frozenset({"sync", "quorum"})
NAMED = SYNCHRONOUS | {"potential"}
"""The values of `sync_state` for a receiver that `synchronous_standby_names` covers."""


@dataclass(frozen=True, slots=True)
class Impostor:
    """An unknown WAL receiver that connects under a synchronous standby's `application_name`."""

    name: str
    addresses: tuple[str, ...]
    is_ambiguous: bool
    """Whether one of the suspicious addresses may just be the real standby behind NAT."""

    @property
    def sentence(self) -> str:
        return (
            f"another WAL receiver ({', '.join(self.addresses)}) uses the application_name"
            f" {self.name}, so acknowledged commits may have reached that receiver instead of a"
            " standby"
        )


@dataclass(frozen=True)
class SyncGuarantee:
    """Which standbys are sure to have every acknowledged commit, as last seen on the primary."""

    standby_names: str
    synchronous: frozenset[str]
    """The `application_name` of each standby whose `sync_state` was last seen as sync or quorum."""
    in_force: bool = False
    """Whether the synchronous standbys are known to have every acknowledged commit.

    That is so once enough of them have flushed the WAL that was written before the current
    `synchronous_standby_names` took effect.
    """
    earlier: SyncGuarantee | None = None
    """The guarantee of the previous `synchronous_standby_names`.

    It still applies until the standbys in the new setting have caught up. If its own standbys never
    did, it has an earlier guarantee in turn.
    """
    since: Lsn | None = None
    """The primary's WAL position when commits were first known to wait under this value."""
    pending: str = ""
    """A new value of `synchronous_standby_names` that failoverd is setting.

    It may take effect on the primary before a probe sees it.
    """
    void: bool = False
    """Whether failoverd has decided to weaken `synchronous_standby_names`.

    From then on, the named standbys may lack acknowledged commits, so a failover must not rely on
    them.
    """
    impostor: Impostor | None = stored(None, added=True)
    """An unknown WAL receiver that uses a synchronous standby's `application_name`, if any.

    It may acknowledge commits in the standby's place, so the standby is not sure to have them.
    """
    bypasses: tuple[SyncBypass, ...] = stored((), added=True)
    """The roles and databases whose commits are not covered."""

    @property
    def kept(self) -> SyncGuarantee | None:
        """Return the latest synchronous setting known to have covered every acknowledged commit."""
        return next((guarantee for guarantee in self.history if guarantee.in_force), None)

    @property
    def is_dependable(self) -> bool:
        """Return whether the named receivers are known to have every acknowledged commit."""
        return self.kept is not None and not self.void and self.impostor is None

    @property
    def history(self) -> tuple[SyncGuarantee, ...]:
        """Return this guarantee and all that still apply, newest first."""
        return (self,) if self.in_force or self.earlier is None else (self, *self.earlier.history)


def _superseded(guarantee: SyncGuarantee) -> SyncGuarantee | None:
    """Return what still applies after a change of the setting, with each value only once."""
    by_names = {item.standby_names: item for item in guarantee.history}
    chain = None
    for item in sorted(by_names.values(), key=lambda item: not item.in_force):
        chain = replace(item, earlier=chain)
    return chain


def after_overwriting(guarantee: SyncGuarantee, names: str) -> SyncGuarantee:
    """Return the guarantee after the setting was written, which ends any other pending value.

    That value may have been in effect between two probes, so it counts as an earlier setting.
    """
    if not guarantee.pending or names != guarantee.standby_names:
        return guarantee
    current = replace(guarantee, pending="")
    unseen = SyncGuarantee(guarantee.pending, guarantee.synchronous, earlier=current)
    return replace(current, in_force=False, since=None, earlier=_superseded(unseen))


def update_guarantee(
    guarantee: SyncGuarantee | None, names: str, senders: tuple[Sender, ...], written: Lsn | None
) -> SyncGuarantee | None:
    """Update what synchronous replication guarantees from the primary's latest report.

    `written` is the primary's WAL position, or None if its commits may not wait yet. Return None if
    the setting guarantees nothing.
    """
    requirement = parse_setting(names)
    if requirement is None:
        return None
    synchronous = frozenset(
        sender.application_name for sender in senders if sender.sync_state in SYNCHRONOUS
    )
    if guarantee is None or guarantee.standby_names != names:
        earlier = None if guarantee is None or guarantee.void else _superseded(guarantee)
        impostor = None if guarantee is None else guarantee.impostor
        # This may be an earlier change than the one that has voided the guarantee.
        is_void = guarantee is not None and guarantee.void
        guarantee = SyncGuarantee(
            names, synchronous, earlier=earlier, since=written, void=is_void, impostor=impostor
        )
    if guarantee.void or guarantee.impostor is not None:
        return guarantee
    doubled = _counted_twice(senders)
    if doubled is not None and _count_flushed(requirement, senders, doubled) < requirement.count:
        since = guarantee.since and max(guarantee.since, doubled)
        return replace(guarantee, in_force=False, earlier=None, since=since)
    if guarantee.in_force:
        # If no standby is synchronous now, keep the old set: it has the acknowledged commits.
        changed = synchronous and synchronous != guarantee.synchronous
        return replace(guarantee, synchronous=synchronous) if changed else guarantee
    since = written and (guarantee.since or written)
    if since is None or _count_flushed(requirement, senders, since) < requirement.count:
        return guarantee if since == guarantee.since else replace(guarantee, since=since)
    return SyncGuarantee(names, synchronous, in_force=True, since=since)


def _count_flushed(requirement: Requirement, senders: tuple[Sender, ...], since: Lsn) -> int:
    """Count the synchronous standbys that have flushed WAL up to the position `since`."""
    return sum(
        requirement.covers(name) and positions[0] >= since
        for (name, _), positions in _flushed_by_receiver(senders).items()
    )


def _counted_twice(senders: tuple[Sender, ...]) -> Lsn | None:
    """Return up to where a receiver has acknowledged commits through two WAL senders, if any has.

    PostgreSQL counts both, and a standby without a slot can reconnect before its first has ended.
    """
    doubled = (flushed[1] for flushed in _flushed_by_receiver(senders).values() if flushed[1:])
    return max(doubled, default=None)


def _flushed_by_receiver(senders: tuple[Sender, ...]) -> dict[tuple[str, str], list[Lsn]]:
    """Return the synchronous WAL senders' positions by name and address, the latest first."""
    positions: dict[tuple[str, str], list[Lsn]] = {}
    for sender in senders:
        if sender.sync_state in SYNCHRONOUS and sender.flush_lsn is not None:
            receiver = sender.application_name.lower(), sender.client_address
            positions.setdefault(receiver, []).append(sender.flush_lsn)
    return {receiver: sorted(flushed, reverse=True) for receiver, flushed in positions.items()}


@dataclass(frozen=True, slots=True)
class FlushGoal:
    """The primary's state at an earlier poll, with which a receiver has yet to catch up."""

    position: Lsn
    since: Instant
    commit: int | None
    """The oldest commit that was waiting then, if this receiver alone should release it."""


@dataclass(frozen=True, slots=True)
class ManagedStandbys:
    """The replication progress of one standby, as the primary's pg_stat_replication shows it."""

    flushed: Lsn | None
    seen_at: Instant
    away_since: Instant | None
    """Since when the standby has been stalled, or None if it is caught up or making progress."""
    goal: FlushGoal | None = stored(None, added=True)
    is_prompt: bool = stored(False, added=True)
    """Whether the standby has flushed all the WAL that the primary had at the previous poll."""


@dataclass(frozen=True, slots=True)
class SyncChange:
    names: str
    lowers: bool
    """Whether the new `synchronous_standby_names` protects commits less than the old value.

    If so, the journal first records that the old guarantee no longer applies.
    """
    attempt: int = 0
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    standby: NodeName | None = stored(None, added=True)
    """The standby whose dormant setting is changed, or None for the primary."""
    written_at: Instant | None = stored(None, added=True, on_restart=CLEAR, timer=None)
    """When the host last confirmed that it has written this value."""


@dataclass(frozen=True, slots=True)
class Fallback:
    """A period in which the primary may have the only usable copy of acknowledged commits."""

    timeline: Timeline
    needs_standby: bool
    """Whether commits have waited for a replay, so that the keeper cannot acknowledge them."""


@dataclass(frozen=True, slots=True)
class Relaxation:
    """A period in which `synchronous: strict` works like `managed`, on an operator's command."""

    by: str
    until: WallTime = stored(shifts=True)
