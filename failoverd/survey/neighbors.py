"""Parse what a host reports about its other programs, and send a request to its responder."""

import asyncio
import contextlib
import ipaddress

from failoverd.core.readiness.neighbors import Needrestart, Neighbors, Responder, ResponderReply
from failoverd.transport.host import HostAnswer

REPLY_S, AGAIN_S = 3.0, 0.5
LIVENESS = "/liveness"
"""The responder answers this with 404 and without a query. Any status counts as an answer."""
STREAMING = "/replica?replication_state=streaming"
PASSES, FAILS = b"200", b"503"


def parse_neighbors(answer: HostAnswer) -> Neighbors:
    """Parse these facts from a reply to `readiness`. Raises ValueError if it is malformed."""
    return Neighbors(
        Needrestart(answer.field("needrestart")),
        has_firewalld=answer.field("firewalld") == "yes",
        responder=_responder(answer),
        responder_lacks=answer.field("responder_lacks"),
    )


def _responder(answer: HostAnswer) -> Responder | None:
    """Return the host's responder, unless it is meant only for a load balancer on that host."""
    address, _, port = answer.field("responder").rpartition(":")
    try:
        ip = ipaddress.ip_address(address.strip("[]") or "::")
        number = int(port)
    except ValueError:
        return None
    if ip.is_loopback or not 0 < number < 65536:
        return None
    own_addresses = answer.field("own_addresses").split()
    return Responder(
        "" if ip.is_unspecified else str(ip),
        number,
        is_stopped=answer.field("responder_stopped") == "yes",
        is_misplaced=bool(own_addresses) and not ip.is_unspecified and str(ip) not in own_addresses,
    )


async def ask_responder(node_host: str, responder: Responder) -> ResponderReply:
    """Ask at the node's address, as needed behind NAT, and then at the responder's own.

    Those are usually the same, and the second request is then a retry.
    """
    host, first = node_host, await _ask(node_host, responder.port, LIVENESS)
    reply = first
    if isinstance(first, ResponderReply):
        await asyncio.sleep(AGAIN_S)
        host = responder.address or node_host
        reply = await _ask(host, responder.port, LIVENESS)
    if isinstance(reply, ResponderReply):
        is_closed = reply is ResponderReply.NO_CONNECTION
        return first if is_closed and isinstance(first, ResponderReply) else reply
    lacks_upstream = await _lacks_upstream(host, responder.port)
    return ResponderReply.NO_UPSTREAM if lacks_upstream else ResponderReply.ANSWERED


async def _lacks_upstream(host: str, port: int) -> bool:
    """Return whether a streaming standby is neither synchronous nor asynchronous, twice in a row.

    Both checks need the responder's own login to the upstream, with its copy of the password.
    """
    once = (STREAMING, PASSES), ("/sync", FAILS), ("/async", FAILS)
    for path, status in (*once, *once, once[0]):
        if await _ask(host, port, path) != status:
            return False
    return True


async def _ask(host: str, port: int, path: str) -> bytes | ResponderReply:
    """Return the HTTP status, or why there is none."""
    try:
        async with asyncio.timeout(REPLY_S):
            reader, writer = await asyncio.open_connection(host, port)
    except OSError:
        return ResponderReply.NO_CONNECTION
    with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
        async with asyncio.timeout(REPLY_S):
            writer.write(f"HEAD {path} HTTP/1.0\r\n\r\n".encode())
            if await reader.readexactly(5) == b"HTTP/":
                return (await reader.read(4096)).partition(b" ")[2][:3]
    return ResponderReply.NO_ANSWER
