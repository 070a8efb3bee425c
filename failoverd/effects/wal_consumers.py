"""Find the WAL consumers that could hold up a clean shutdown of the primary.

A shutdown waits until every WAL sender's client has confirmed all WAL, and applications cannot
write meanwhile. The host program therefore disconnects those that are late (consumers.sh). A
standby of this cluster is disconnected only if it has stalled while another one is ahead of it.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from failoverd.core.facts.values import NodeName
from failoverd.effects.attempt import LAST_LOOK_S, Attempt
from failoverd.effects.context import EffectContext
from failoverd.text import listed, size, span
from failoverd.transport.host import HostAnswer

SILENT_S = 12.0
"""How long a WAL consumer, such as a subscriber, may send no feedback before it counts as hung.

By default, a consumer reports its position every 10 s.
"""

STANDBY_SILENT_S = 2.0
"""How long a lagging standby may send no feedback before it counts as stalled.

This is short, because a working standby reports its position whenever it has written WAL.
"""

BACKLOG_BYTES = 256 * 1024
"""The unsent WAL above which a physical WAL sender may be blocked by a full socket buffer."""

SENDERS = """
select coalesce(json_agg(s order by pid), '[]')::text as senders
  from (select r.pid, r.application_name as name, coalesce(host(r.client_addr), '') as address,
               a.datname is not null and l.slot_type is distinct from 'physical' as is_logical,
               (pg_current_wal_flush_lsn()
                - coalesce(r.write_lsn, l.confirmed_flush_lsn, r.sent_lsn))::int8 as behind_bytes,
               (pg_current_wal_flush_lsn() - r.sent_lsn)::int8 as unsent_bytes,
               extract(epoch from now() - coalesce(r.reply_time, r.backend_start))::float8
                 as silent_s
          from pg_stat_replication r join pg_stat_activity a using (pid)
          left join pg_replication_slots l on l.active_pid = r.pid
         where r.state in ('streaming', 'catchup') and not pg_is_in_recovery()) s
"""


@dataclass(frozen=True, slots=True)
class Consumer:
    """The client of one of the primary's WAL senders."""

    pid: int
    name: str
    address: str
    is_logical: bool
    behind_bytes: int
    """The bytes of WAL that this replication client has not confirmed yet."""
    unsent_bytes: int
    silent_s: float
    is_stalled: bool = False

    def __str__(self) -> str:
        return f"{self.name or 'an unnamed client'} (from {self.address or 'localhost'})"


async def find_consumers(attempt: Attempt, limit_s: float = LAST_LOOK_S) -> tuple[Consumer, ...]:
    """Return the replication clients that may be disconnected if they delay the node's shutdown.

    These are all of its WAL senders' clients except the healthy standbys of this cluster.
    """
    answer = await attempt.select(SENDERS, limit_s=limit_s, at_hand=True)
    if not answer.ok:
        return ()
    rows = json.loads(answer.row["senders"])
    senders = [Consumer(**row) for row in rows if None not in row.values()]
    return consumers_among(senders, _identities(attempt.context, attempt.name))


def _identities(context: EffectContext, primary: NodeName) -> dict[str, set[str]]:
    """Return the application_name of each standby, with its configured addresses."""
    return {
        context.memory.name_on_primary(name).lower(): {node.address.host, node.upstream_host}
        for name, node in context.nodes.items()
        if name != primary
    }


def consumers_among(
    senders: Sequence[Consumer], identities: Mapping[str, set[str]]
) -> tuple[Consumer, ...]:
    """Return the replication clients that are not healthy standbys, with stalled ones marked.

    `identities` maps each configured standby's `application_name` to its addresses.
    """
    physical = [sender for sender in senders if not sender.is_logical]
    standbys: list[Consumer] = []
    for name, addresses in identities.items():
        named = [sender for sender in physical if sender.name.lower() == name]
        standbys += named or [sender for sender in physical if sender.address in addresses]
    # If no standby is recognized, any physical receiver could be the one to be promoted.
    standbys = standbys or physical
    least_bytes = min((standby.behind_bytes for standby in standbys), default=0)
    consumers: list[Consumer] = []
    for sender in senders:
        if sender not in standbys:
            is_stalled = sender.behind_bytes > 0 and sender.silent_s > SILENT_S
            consumers.append(replace(sender, is_stalled=is_stalled))
        elif sender.behind_bytes > least_bytes and sender.silent_s > STANDBY_SILENT_S:
            consumers.append(replace(sender, is_stalled=True))
    return tuple(consumers)


def consumer_arguments(consumers: Sequence[Consumer]) -> dict[str, str]:
    """Return the argument that tells a host which replication clients it may disconnect.

    The host disconnects them if they delay a clean shutdown of its server.
    """
    words = [f"{consumer.pid}:{_kind(consumer)}" for consumer in consumers]
    return {"consumers": " ".join(words)} if words else {}


def _kind(consumer: Consumer) -> str:
    if consumer.is_stalled:
        return "stalled"
    is_sending = consumer.is_logical or consumer.unsent_bytes > BACKLOG_BYTES
    return "sending" if is_sending else "confirming"


def stall_warnings(consumers: Sequence[Consumer]) -> list[str]:
    """Return a warning for each stalled replication client that would delay a shutdown."""
    return [
        f"the WAL consumer {consumer} has not responded for {span(consumer.silent_s)} and is"
        f" {size(consumer.behind_bytes)} behind. It would hold up the shutdown, so it will be"
        " disconnected, and must get the remaining WAL from the new primary"
        for consumer in consumers
        if consumer.is_stalled
    ]


def disconnected_text(consumers: Sequence[Consumer], answer: HostAnswer) -> str:
    """Describe the replication clients that were disconnected during a shutdown, or return ""."""
    pids = answer.fields.get("disconnected", ())
    names = [str(consumer) for consumer in consumers if str(consumer.pid) in pids]
    return f"; disconnected {listed(names)}, which held up the shutdown" if names else ""
