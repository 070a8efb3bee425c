"""The outcomes of a fencing method, and the check for signs of life after an indirect fence."""

import asyncio
import enum
from collections.abc import Iterable

from failoverd.core.facts.cluster import ControlState, Outcome
from failoverd.core.facts.evidence import CommandRun, Evidence, FenceProof, ProofKind
from failoverd.core.facts.values import Instant, NodeName
from failoverd.effects.attempt import Attempt
from failoverd.text import listed
from failoverd.transport.host_facts import reach_outcome

HOST_PROBE_S, REACH_S = 0.5, 1.0
SAMPLE_INTERVAL_S = 0.4
"""The time between two samples of a standby's WAL receiver.

If the receiver advances between them, the old primary is still sending WAL.
"""

RECEIVED = """
select pg_last_wal_receive_lsn()::text as received, max(last_msg_receipt_time)::text as heard,
       max(sender_host) as host, max(sender_port) as port
  from pg_stat_wal_receiver where status is distinct from 'connecting'
"""


class AfterNoProof(enum.StrEnum):
    """What to do next after one fencing method has failed."""

    ON = "on"
    """Try the next configured fencing method."""
    NUMBERED_ANEW = "numbered anew"
    """Stop fencing, because another daemon has acted on the host in this or a later failover."""
    VOID = "void"
    """Stop fencing, because the dead-man switch can no longer show that the server has stopped.

    Waiting longer would not change that.
    """
    LATER = "later"
    """Stop fencing, because any other method would empty the unlogged tables."""
    NO_FURTHER = "no further"
    """Stop, because the server must not be fenced.

    It belongs to another cluster, is a genuine standby, or is managed by another tool.
    """


class NoProof(Exception):  # noqa: N818  # named after the outcome
    """Raised when a fencing method cannot prove that the node is stopped."""

    def __init__(self, why: str, goes: AfterNoProof = AfterNoProof.ON) -> None:
        super().__init__(why)
        self.goes = goes


class Alive(Exception):  # noqa: N818  # named after the outcome
    """Raised when the last probe before fencing finds the node alive, so it is left running."""


async def sign_of_life(attempt: Attempt, *, off: bool) -> str | None:
    """Return a description of any evidence that the node is still running, or None.

    This check exists because a fence agent or command may be wrong, or may have been given the
    address of another host.

    The parameter `off` is true if the host is supposed to be powered off. Any response from the
    host then counts as evidence too.
    """
    is_primary, receivers, host_is_up = await asyncio.gather(
        attempt.answers_as_primary(),
        _active_receivers(attempt),
        _host_answers(attempt) if off else skip_probe(),
    )
    if is_primary:
        return "a primary is still responding at the node's address"
    if receivers is not None:
        return f"WAL is still streaming from the node to {receivers}"
    return "the node's host is still responding or could not be probed" if host_is_up else None


async def are_cut_off(attempt: Attempt, standbys: Iterable[NodeName]) -> bool:
    """Return whether these standbys cannot notice that the node has stopped.

    Their hosts get no response from it, and no WAL receiver advances. Such a standby shows a stream
    until wal_receiver_timeout. A hung server looks the same to it, so the node's port must also
    refuse our own connection.
    """
    address = attempt.node.address
    request = {"host": address.host, "port": str(address.port), "seconds": f"{REACH_S:.1f}"}
    own, receivers, answers = await asyncio.gather(
        attempt.select(RECEIVED),
        _active_receivers(attempt),
        asyncio.gather(*(attempt.at(s).ask("reach", 2 * REACH_S, **request) for s in standbys)),
    )
    is_closed = own.look.outcome is Outcome.REFUSED and receivers is None
    return is_closed and all(reach_outcome(a) is Outcome.TIMED_OUT for a in answers)


async def skip_probe() -> None:
    """Do nothing, in place of a probe that is not needed."""


async def _host_answers(attempt: Attempt) -> bool:
    """Return whether the host may still be powered on.

    A refused connection shows that it is on. A host that was not probed is assumed to be on.
    """
    answer = await attempt.ask("status", HOST_PROBE_S)
    not_silent = answer.outcome in (Outcome.REFUSED, Outcome.MISCONFIGURED, Outcome.NOT_TRIED)
    return not_silent or answer.exit_status is not None


async def _active_receivers(attempt: Attempt) -> str | None:
    first = await _received_from(attempt)
    if not first:
        return None
    await asyncio.sleep(SAMPLE_INTERVAL_S)
    second = await _received_from(attempt)
    moved = [name for name, sample in second.items() if name in first and first[name] != sample]
    for name in moved:
        samples = f"{first[name]}, then {second[name]}"
        label = f"received LSN and last message time on {name}"
        attempt.runs.done.append(CommandRun(attempt.name, label, samples, 0.0))
    return listed(moved) if moved else None


async def _received_from(primary: Attempt) -> dict[str, tuple[object, object]]:
    """Return the received LSN and last message time of each standby of the old primary.

    A standby is included unless it has reported no message time or is known to stream from another
    node.
    """
    nodes = [node for name, node in primary.context.nodes.items() if name != primary.name]
    return {
        name: (answer.row["received"], answer.row["heard"])
        for name, answer in (await primary.of_others(lambda other: other.select(RECEIVED))).items()
        if answer.ok and answer.row["heard"] is not None
        if not any(node.is_at(answer.row["host"], answer.row["port"]) for node in nodes)
    }


def outside_proof(kind: ProofKind, attempt: Attempt, at: Instant, sentence: str) -> FenceProof:
    """Build the evidence for a node that was fenced without access to its data directory."""
    return FenceProof(
        kind=kind,
        node=attempt.name,
        epoch=attempt.epoch,
        proved_at=at,
        control_state=ControlState.UNKNOWN,
        shutdown_checkpoint=None,
        evidence=Evidence(sentence),
    )
