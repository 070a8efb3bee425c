"""Probes a node's host: the state of its server, and whether it can reach another node."""

import asyncio
from collections.abc import Callable, Mapping

from failoverd.core.facts.cluster import (
    HOST_PROGRAM,
    NO_DATA_DIR,
    NOT_TRIED,
    OUTDATED_HOST_PROGRAM,
    SPOKE,
    HostReport,
    Installation,
    Look,
    Outcome,
)
from failoverd.core.facts.values import Instant
from failoverd.transport.addresses import fallback_address
from failoverd.transport.budget import Lane
from failoverd.transport.host import LATE_S, Host, HostAnswer
from failoverd.transport.host_facts import host_facts, is_outdated, reach_outcome
from failoverd.transport.postgres import Monotonic

ROUND_TRIP_S = 1.0
"""Extra time allowed for the network round trip to a host."""

MIN_SOCKET_TIMEOUT_S = 0.3
"""The minimum timeout for a connection to the Unix socket."""

SILENT_HOST_S = 0.1
"""How much longer to wait for the Unix socket probe after the host has failed to respond."""


async def look_at_host(
    host: Host,
    arguments: Mapping[str, str],
    monotonic: Monotonic,
    timeout_s: float,
    *,
    socket_s: float | None,
    is_socket_needed: Callable[[], bool] | None = None,
) -> HostReport:
    """Probe a host for PostgreSQL's processes, its control file and any fencing files.

    Fencing files are those with which failoverd makes a server start as a standby. If `socket_s` is
    given, the server's Unix socket is probed too, with that timeout.

    With `is_socket_needed`, the host may be overloaded, and gets one call after the other. The
    second is made only if the first was answered, and if that function then returns true.
    """
    status = _status(host, arguments, monotonic, timeout_s)
    if socket_s is None:
        return await status
    began, local = monotonic(), {**arguments, "host": ""}
    if is_socket_needed is not None:
        report = await status
        if report.look.outcome is Outcome.TIMED_OUT or not is_socket_needed():
            return report
        socket_s = max(MIN_SOCKET_TIMEOUT_S, socket_s - (monotonic() - began))
        return HostReport(report.look, report.facts, await reach(host, local, monotonic, socket_s))
    socket = asyncio.create_task(reach(host, local, monotonic, socket_s))
    try:
        report = await status
        if not report.look.ok:
            # An unreachable host must not double the duration of every polling round.
            await asyncio.wait({socket}, timeout=SILENT_HOST_S)
            if not socket.done():
                skipped = Look(
                    NOT_TRIED.outcome, began, monotonic(), "the node's host reported no status"
                )
                return HostReport(report.look, None, skipped)
        return HostReport(report.look, report.facts, await socket)
    finally:
        socket.cancel()


async def _status(
    host: Host, arguments: Mapping[str, str], monotonic: Monotonic, timeout_s: float
) -> HostReport:
    began = monotonic()
    answer = await host.call_in_turn("status", arguments, timeout_s=timeout_s, lane=Lane.STATUS)
    return host_report_of(answer, began, monotonic())


def host_report_of(answer: HostAnswer, began: Instant, ended: Instant) -> HostReport:
    if not answer.done:
        return HostReport(_failed_host_probe(answer, began, ended))
    if is_outdated(answer):
        detail = "the host program is too old"
        return HostReport(Look(Outcome.REJECTED, began, ended, detail, OUTDATED_HOST_PROGRAM))
    facts = host_facts(answer, began)
    if facts is None:
        return HostReport(Look(Outcome.UNKNOWN, began, ended, "the reply could not be parsed"))
    return HostReport(Look(Outcome.OK, began, ended), facts)


async def find_server(
    host: Host, arguments: Mapping[str, str], timeout_s: float
) -> Installation | str:
    """Detect the installation of the server running on a host, or return why that failed."""
    # An installed program would refuse an outdated socket directory, which could then never change.
    arguments = {**arguments, "socket_dir": ""}
    answer = await host.call_in_turn(
        "installation", arguments, timeout_s=timeout_s, lane=Lane.STATUS, patience_s=LATE_S
    )
    if not answer.done:
        return answer.field("reason") or answer.run.output or answer.outcome
    keys = ("data_dir", "bin_dir", "socket_dir", "service", "debian_cluster")
    return Installation(port=answer.number("port") or 0, **{key: answer.field(key) for key in keys})


async def reach(
    host: Host,
    arguments: Mapping[str, str],
    monotonic: Monotonic,
    timeout_s: float,
    lane: Lane = Lane.REACH,
) -> Look:
    """Check whether a server responds when contacted from the given database host.

    Source: pg_isready(1).
    """
    began = monotonic()
    request = {**arguments, "seconds": f"{timeout_s:.1f}"}
    answer = await host.call_in_turn(
        "reach", request, timeout_s=timeout_s + ROUND_TRIP_S, lane=lane
    )
    ended = monotonic()
    if not answer.done:
        # The check could not be run on this host, which is no evidence about the primary.
        return Look(NOT_TRIED.outcome, began, ended, answer.field("reason") or answer.outcome)
    return Look(reach_outcome(answer), began, ended, answer.field("answer"))


async def reach_node(
    host: Host, arguments: Mapping[str, str], monotonic: Monotonic, timeout_s: float
) -> Look:
    """Like `reach`, but also try the last known address of a name that does not resolve here.

    The name may fail on that host too, or lead it to a server that has moved.
    """
    if not (address := fallback_address(arguments["host"])):
        return await reach(host, arguments, monotonic, timeout_s)
    by_address, by_name = await asyncio.gather(
        reach(host, {**arguments, "host": address}, monotonic, timeout_s, Lane.REACH_BY_ADDRESS),
        reach(host, arguments, monotonic, timeout_s),
    )
    is_name_better = by_name.outcome in SPOKE or by_address.outcome is Outcome.NOT_TRIED
    return by_name if is_name_better else by_address


def _failed_host_probe(answer: HostAnswer, began: Instant, ended: Instant) -> Look:
    if answer.outcome is Outcome.OK:
        reason = answer.field("reason") or f"exit status {answer.exit_status}"
        code = NO_DATA_DIR if answer.lacks_data_directory else ""
        return Look(Outcome.REJECTED, began, ended, reason, code)
    detail = answer.field("reason") if answer.code == HOST_PROGRAM else ""
    return Look(answer.outcome, began, ended, detail or answer.run.output[:200], answer.code)
