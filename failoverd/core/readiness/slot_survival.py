"""Say what each logical slot would survive and how to improve that, for `status` and `check`."""

import enum
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, Slot
from failoverd.core.facts.logical_slots import (
    REPLAY_BYTES_S,
    SYNCHRONIZES_SINCE,
    Obstacle,
    expected_obstacle,
    logical,
)
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy
from failoverd.core.readiness import decisions
from failoverd.core.readiness.comparison.description import Resource
from failoverd.core.readiness.comparison.difference import ABSENT
from failoverd.core.readiness.comparison.setting_rules import library_name, list_items
from failoverd.core.readiness.fixes import Fix, alter_system, as_postgres, here, psql
from failoverd.core.readiness.survey import Check, Findings, OfNode, Row, Survey, passes, warns
from failoverd.text import listed, shell_word, size, sql_identifier, sql_literal


class Survives(enum.StrEnum):
    """The worst event that a slot survives if a given standby takes over."""

    NOTHING = "nothing"
    CRASH = "crash"
    """A switchover, or any failover that leaves the old primary's disk readable."""
    HOST_LOSS = "host_loss"


@dataclass(frozen=True, slots=True)
class Prospect:
    survives: Survives
    why: str = ""
    fixes: tuple[Fix, ...] = ()
    obstacle: Obstacle | None = None


@dataclass(frozen=True, slots=True)
class SlotProspects:
    """What one slot survives with each standby that may be promoted."""

    name: str
    standbys: Mapping[NodeName, Prospect]
    summary: str

    @property
    def is_unprotected(self) -> bool:
        """Return whether a standby responds, but none would have the slot."""
        heard = [p for p in self.standbys.values() if p.obstacle is not Obstacle.NO_ANSWER]
        return {prospect.survives for prospect in heard} == {Survives.NOTHING}

    @property
    def fixes(self) -> list[Fix]:
        return list(dict.fromkeys(fix for each in self.standbys.values() for fix in each.fixes))


def with_slot_obstacles(view: ClusterView, found: Findings, memory: Memory) -> ClusterView:
    """Add the obstacles that only the readiness probes of the hosts can show."""
    obstacles: dict[NodeName, dict[str, str]] = {}
    primary = None if memory.primary is None else view.report(memory.primary).last_server
    slots = logical(primary.slots) if primary else []
    for slot in slots:
        library = f"{Resource.LIBRARY}:{library_name(slot.plugin)}"
        for node, comparison in found.comparisons.items():
            differences = comparison.differences
            is_absent = any(d.key == library and d.standby == ABSENT for d in differences)
            if is_absent or _is_forbidden(slot.plugin, {d.key: d.standby for d in differences}):
                obstacles.setdefault(node, {})[slot.name] = Obstacle.NO_PLUGIN.name
        for node in found.hosts if memory.version < SYNCHRONIZES_SINCE else ():
            if obstacle := _obstacle_to_restart(node, found, memory, len(slots)):
                obstacles.setdefault(node, {})[slot.name] = obstacle.name
    return replace(view, slot_obstacles=obstacles) if obstacles else view


def _is_forbidden(plugin: str, differing: Mapping[str, str]) -> bool:
    """Return whether a standby's own list of output plugins lacks this exact name."""
    allowed = differing.get("output_plugin_libraries", ABSENT)
    return allowed != ABSENT and plugin not in list_items(allowed)


def _obstacle_to_restart(
    node: NodeName, found: Findings, memory: Memory, slot_count: int
) -> Obstacle | None:
    """Return why a standby could not be restarted with copies of the primary's slots."""
    if node in found.rehearsals and found.rehearsals[node].start_problems:
        return Obstacle.NO_RESTART
    differences = found.comparisons[node].differences if node in found.comparisons else ()
    values = {difference.key: difference.standby for difference in differences}
    if values.get("wal_level", "logical") != "logical":
        return Obstacle.WAL_LEVEL
    limit = values.get("max_replication_slots", "")
    return Obstacle.NO_ROOM if limit.isdigit() and int(limit) < slot_count else None


def slot_prospects(view: ClusterView, memory: Memory, policy: Policy) -> Iterator[SlotProspects]:
    """Yield the prospects of each of the primary's logical slots."""
    primary = memory.primary
    if primary is None:
        return
    candidates = [n for n, node in sorted(policy.nodes.items()) if n != primary and not node.never]
    for slot in logical(memory.slots):
        standbys = {node: _prospect(slot, node, view, memory, policy) for node in candidates}
        texts = {node: _text(prospect, primary) for node, prospect in standbys.items()}
        if len(set(texts.values())) > 1:
            summary = "; ".join(f"{text} if {node} takes over" for node, text in texts.items())
        else:
            summary = next(iter(texts.values()), "has no standby to move to")
        yield SlotProspects(slot.name, standbys, summary + _waiting_text(slot, view, memory))


def _text(prospect: Prospect, primary: NodeName) -> str:
    host = f"the loss of {primary}'s host"
    return {
        Survives.NOTHING: f"is lost in a switchover or failover ({prospect.why})",
        Survives.CRASH: f"survives a crash or switchover, but not {host} ({prospect.why})",
        Survives.HOST_LOSS: f"survives a crash, a switchover or {host}",
    }[prospect.survives]


STALLED_S = 2.0
"""How long a standby must have made no progress before consumers are said to wait for it."""


def _waiting_text(slot: Slot, view: ClusterView, memory: Memory) -> str:
    server = view.server(memory.primary)
    if server is None or server.slot_settings is None or not slot.failover:
        return ""
    # The slot of a standby that is cut off stays active until wal_sender_timeout.
    advancing = {s.name for s in server.slots if s.active} - {
        memory.slot_of(node)
        for node, progress in memory.keeping.items()
        if progress.seen_at == server.seen_at and progress.away_since is not None
        if progress.seen_at - progress.away_since >= STALLED_S
    }
    nodes = {memory.slot_of(node): node for node in view.nodes}
    stalled = [name for name in server.slot_settings.awaited if name not in advancing]
    names = listed((nodes.get(name, f"the inactive slot {name}") for name in stalled), "")
    return names and f"; its consumer receives nothing while it waits for {names}"


def _prospect(
    slot: Slot, node: NodeName, view: ClusterView, memory: Memory, policy: Policy
) -> Prospect:
    standby, primary = view.server(node), memory.primary
    assert primary is not None
    obstacle = expected_obstacle(slot, node, view, memory.version, salvages=policy.salvages_slots)
    if obstacle is None and memory.version < SYNCHRONIZES_SINCE:
        return _salvage_prospect(slot, view, memory, policy)
    if obstacle is None and standby and memory.holds_back_consumers(node, standby.received_lsn):
        return Prospect(Survives.HOST_LOSS)
    if node in memory.upstreams and obstacle in (None, Obstacle.NOT_SET_UP, Obstacle.NO_COPY):
        fix = here(f"make {node} stream directly from {primary}")
    elif obstacle is Obstacle.OLD_VERSION and policy.keeps_slots:
        return Prospect(Survives.NOTHING, "salvage is not configured", (_SALVAGE,), obstacle)
    elif obstacle is Obstacle.OLD_VERSION:
        fix = _KEEP
    elif obstacle in (None, Obstacle.NOT_SET_UP):
        fix = _AUTOMATIC if policy.keeps_slots else _KEEP
    else:
        fix = _fix(obstacle, slot, node, primary)
    if obstacle is None:
        harm = "" if policy.keeps_slots else ", and then skip changes without an error"
        return Prospect(Survives.CRASH, f"its consumer can get ahead of the standby{harm}", (fix,))
    return Prospect(Survives.NOTHING, obstacle.value, (fix,), obstacle)


def _salvage_prospect(slot: Slot, view: ClusterView, memory: Memory, policy: Policy) -> Prospect:
    why, server = f"PostgreSQL {memory.version // 10000}", view.server(memory.primary)
    most_bytes = server.slot_settings.max_wal_bytes if server and server.slot_settings else 0
    limit_bytes = int(policy.limits.slots_s * REPLAY_BYTES_S)
    current = (s for s in (server.slots if server else ()) if s.name == slot.name)
    if (backlog_bytes := next(current, slot).retained_bytes or 0) > limit_bytes:
        why += (
            f"; it is lost if its {size(backlog_bytes)} of WAL are not copied within limits.slots"
        )
        fix = here(f"let the consumer of {slot.name} catch up", "or raise limits.slots")
        return Prospect(Survives.CRASH, why, (fix, _UPGRADE))
    if most_bytes <= limit_bytes:
        return Prospect(Survives.CRASH, why, (_UPGRADE,))
    why += f"; a crash more than {size(limit_bytes)} of WAL after a checkpoint loses it too"
    needed_s = math.ceil(most_bytes / REPLAY_BYTES_S)
    fix = here(f"configure limits.slots: {needed_s}s", "or lower max_wal_size")
    return Prospect(Survives.CRASH, why, (fix, _UPGRADE))


_UPGRADE = here("upgrade to PostgreSQL 17 or later")
_SALVAGE = here("configure failover.salvage: true", "and make `stop` the first fencing method")
_KEEP = here("remove logical_slots: report from the configuration", "then run: failoverd reload")
_AUTOMATIC = here("wait until the standby keeps up", "if this persists, see failoverd's log")


def _fix(obstacle: Obstacle, slot: Slot, node: NodeName, primary: NodeName) -> Fix:
    alter = f"ALTER_REPLICATION_SLOT {sql_identifier(slot.name)} (FAILOVER true)"
    read_log = here(f"look for 'slot' in the server log of {node}")
    return {
        Obstacle.INVALID: as_postgres(
            primary,
            psql(f"select pg_drop_replication_slot({sql_literal(slot.name)})"),
            "then create the slot again and copy the data to its consumer",
        ),
        Obstacle.DELAYED: here(f"give {node} priority: never", "or remove its delay"),
        Obstacle.NOT_FAILOVER: as_postgres(
            primary,
            f"psql -d 'dbname=postgres replication=database' -c {shell_word(alter)}",
            "stop the consumer first, or this hangs; for a subscription, use ALTER SUBSCRIPTION"
            " ... SET (failover = true) instead",
        ),
        Obstacle.NO_ANSWER: here(f"bring {node} back"),
        Obstacle.WAL_LEVEL: alter_system(node, "wal_level", "logical", restart=True),
        Obstacle.NO_COPY: here(
            f"look for 'slot' in the server log of {node}",
            "if pg_hba.conf rejects its login to the database, run: failoverd setup",
        ),
        Obstacle.TEMPORARY_COPY: here(
            f"wait until the consumer of {slot.name} has caught up",
            "start it if it is stopped; if it is current, commit any DDL statement",
        ),
        Obstacle.INVALID_COPY: read_log,
        Obstacle.NO_PLUGIN: here(
            f"install that plugin on {node}, and list it in its output_plugin_libraries",
            "then run: failoverd check",
        ),
        Obstacle.NO_RESTART: here("failoverd check", f"see the check server_start of {node}"),
        Obstacle.NO_ROOM: here(f"failoverd diff {shell_word(node)}", "then raise that setting"),
    }[obstacle]


def slot_survival(survey: Survey, node: NodeName) -> Check | None:
    """Each logical slot survives a switchover, a crash and the loss of the primary's host."""
    if node != survey.primary:
        return None
    view = with_slot_obstacles(survey.view, survey.found, survey.memory)
    slots = list(slot_prospects(view, survey.memory, survey.policy))
    if not slots:
        return None
    sentence = "; ".join(f"the slot {slot.name} {slot.summary}" for slot in slots)
    fixes = dict.fromkeys(fix for slot in slots for fix in slot.fixes)
    if any(slot.is_unprotected for slot in slots):
        return warns(decisions.SLOT_WOULD_BE_LOST, sentence, *fixes)
    return warns(decisions.SLOT_PARTLY_KEPT, sentence, *fixes) if fixes else passes(sentence)


ROWS: tuple[Row, ...] = (OfNode(slot_survival),)
