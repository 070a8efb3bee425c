"""Serves Patroni-compatible health checks from the daemon, on one port per node."""

import asyncio
import contextlib
import json
import re
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from http import HTTPStatus

from failoverd.config.models import HealthChecks
from failoverd.core.facts.values import Instant, Lsn, NodeName
from failoverd.core.routing.health import (
    MAX_POSITIONS,
    CheckKind,
    HealthCheck,
    record_position,
    why_check_fails,
)
from failoverd.core.state.machine import Machine
from failoverd.observability import log

PATHS = {
    **dict.fromkeys(("/", "/primary", "/master", "/leader", "/read-write"), CheckKind.PRIMARY),
    "/replica": CheckKind.REPLICA,
    "/read-only": CheckKind.READ_ONLY,
    **dict.fromkeys(("/sync", "/synchronous", "/quorum"), CheckKind.SYNC),
    **dict.fromkeys(
        ("/read-only-sync", "/read-only-synchronous", "/read-only-quorum"), CheckKind.READ_ONLY_SYNC
    ),
    **dict.fromkeys(("/async", "/asynchronous"), CheckKind.ASYNC),
    "/health": CheckKind.HEALTH,
}
METHODS = ("GET", "HEAD", "OPTIONS")
MAX_REQUEST_BYTES = 4096
MAX_CONNECTIONS, MAX_CONNECTIONS_PER_SOURCE = 64, 16
"""The maximum open connections on a health check port: in total, and from one client address.

The limits keep a flood of requests from using up the daemon's file descriptors.
"""
REQUEST_TIMEOUT_S = 5.0
LISTEN_RETRY_S = 5.0
SAMPLE_INTERVAL_S = 0.25

_REQUEST_LINE = re.compile(r"([A-Z][!-~]*) (/[!-~]*) HTTP/1\.[01]")
_END_OF_HEADERS = re.compile(rb"\n\r?\n")
_LAG = re.compile(r"(0|[1-9][0-9]*)(?:\.([0-9]{1,3}))?(?:%20|\+)?([A-Za-z]*)")
_BYTES = {"": 1, "b": 1, "kb": 1024, "mb": 1024**2, "gb": 1024**3, "tb": 1024**4}
_MILLISECONDS = {"ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000}
_MAX_DIGITS = {"": 18, "b": 18, "tb": 6}
"""How many digits keep a limit within the shell's 63 bits. Other units allow 9."""


class InvalidRequestError(Exception):
    """Raised for an HTTP request that is not a valid health check.

    The message never quotes the request.
    """

    def __init__(self, reason: str, status: HTTPStatus = HTTPStatus.BAD_REQUEST) -> None:
        super().__init__(reason)
        self.status = status


def parse_request(head: bytes) -> tuple[str, str]:
    """Return the method and the URL path of an HTTP request, or raise InvalidRequestError."""
    line = head.lstrip(b"\n").partition(b"\n")[0].removesuffix(b"\r").decode("latin-1")
    match = _REQUEST_LINE.fullmatch(line)
    if match is None:
        raise InvalidRequestError("the HTTP request line is malformed")
    if match[1] not in METHODS:
        raise InvalidRequestError("use GET, HEAD or OPTIONS", HTTPStatus.METHOD_NOT_ALLOWED)
    return match[1], match[2]


def parse_target(target: str) -> HealthCheck:
    """Parse a path and query such as `/replica?lag=5s`, or raise InvalidRequestError."""
    path, _, query = target.partition("?")
    kind = PATHS.get(path.removesuffix("/") or "/")
    if kind is None:
        raise InvalidRequestError("there is no such health check", HTTPStatus.NOT_FOUND)
    check = HealthCheck(kind)
    for parameter in query.split("&"):
        if parameter.startswith("lag="):
            check = _with_lag(check, parameter.removeprefix("lag="))
        elif parameter.startswith("tag_"):
            check = replace(check, tagged=True)
        elif parameter == "replication_state=streaming":
            check = replace(check, streaming=True)
        elif parameter.startswith("replication_state="):
            raise InvalidRequestError("replication_state must be streaming")
    return check


def _with_lag(check: HealthCheck, text: str) -> HealthCheck:
    """Add a limit such as `1.5GB` or `5s` to the check, or raise InvalidRequestError."""
    match = _LAG.fullmatch(text)
    whole, decimals, unit = match.groups("") if match else ("", "", "")
    if whole and len(whole) <= _MAX_DIGITS.get(unit.lower(), 9):
        thousandths = int(whole + decimals.ljust(3, "0"))
        if unit.lower() in _BYTES:
            return replace(check, max_lag_bytes=thousandths * _BYTES[unit.lower()] // 1000)
        if unit in _MILLISECONDS:
            return replace(check, max_lag_ms=thousandths * _MILLISECONDS[unit] // 1000)
    raise InvalidRequestError("lag must be a size such as 16MB or a duration such as 5s")


def format_response(method: str, status: HTTPStatus, role: str, reason: str) -> bytes:
    body = "" if method == "OPTIONS" else json.dumps({"role": role, "reason": reason}) + "\n"
    return (
        f"HTTP/1.0 {status.value} {status.phrase}\r\nContent-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\nAllow: {', '.join(METHODS)}\r\n"
        f"Cache-Control: no-store\r\nConnection: close\r\n\r\n{'' if method == 'HEAD' else body}"
    ).encode()


async def serve_health_checks(
    settings: HealthChecks | None, machine: Callable[[], Machine]
) -> None:
    """Answer health checks until cancelled. A port that is in use is logged and retried."""
    if settings is None:
        return
    positions: deque[tuple[Instant, Lsn]] = deque(maxlen=MAX_POSITIONS)
    async with asyncio.TaskGroup() as group:
        group.create_task(_sample_primary(machine, positions))
        for node, port in settings.ports.items():
            responder = _Responder(NodeName(node), machine, positions)
            group.create_task(responder.serve(settings.listen, port))


async def _sample_primary(
    machine: Callable[[], Machine], positions: deque[tuple[Instant, Lsn]]
) -> None:
    """Record each new WAL position of the primary, to compute the standbys' lag in seconds."""
    while True:
        record_position(positions, machine())
        await asyncio.sleep(SAMPLE_INTERVAL_S)


class _Responder:
    """Answers the health checks of one node."""

    def __init__(
        self,
        node: NodeName,
        machine: Callable[[], Machine],
        positions: deque[tuple[Instant, Lsn]],
    ) -> None:
        self._node = node
        self._machine = machine
        self._positions = positions
        self._sources: list[str] = []
        """The client address of each open connection."""

    async def serve(self, host: str, port: int) -> None:
        while True:
            try:
                server = await asyncio.start_server(self._handle, host, port)
            except OSError as error:
                log.logger().error(
                    f"cannot listen on {host}:{port} for health checks: {error}; trying again"
                )
                await asyncio.sleep(LISTEN_RETRY_S)
                continue
            # `serve_forever` would delay a reload until every client has disconnected.
            with contextlib.closing(server):
                await asyncio.Event().wait()

    async def _handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        source = (writer.get_extra_info("peername") or ("",))[0]
        self._sources.append(source)
        try:
            if (
                len(self._sources) <= MAX_CONNECTIONS
                and self._sources.count(source) <= MAX_CONNECTIONS_PER_SOURCE
            ):
                with contextlib.suppress(OSError, TimeoutError):
                    async with asyncio.timeout(REQUEST_TIMEOUT_S):
                        writer.write(await self._answer(reader))
        finally:
            self._sources.remove(source)
            writer.close()

    async def _answer(self, reader: asyncio.StreamReader) -> bytes:
        method = "GET"
        try:
            method, target = parse_request(await _read_head(reader))
            check = parse_target(target)
        except InvalidRequestError as error:
            return format_response(method, error.status, "unknown", str(error))
        try:
            machine = self._machine()
        except KeyError:  # a reload has removed the cluster since the connection was accepted
            return b""
        reason = why_check_fails(check, machine, self._node, self._positions)
        server = machine.view.server(self._node)
        role = "unknown" if server is None else "replica" if server.in_recovery else "primary"
        status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
        return format_response(method, status, role, reason)


async def _read_head(reader: asyncio.StreamReader) -> bytes:
    head = b""
    while _END_OF_HEADERS.search(head) is None:
        if len(head) >= MAX_REQUEST_BYTES:
            raise InvalidRequestError("the request is too large")
        part = await reader.read(MAX_REQUEST_BYTES - len(head))
        if not part:
            raise InvalidRequestError("the request is incomplete")
        head += part
    return head
