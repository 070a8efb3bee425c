"""The HTTP routes for commands (`POST /api/v1/...`). The caller is identified and journaled.

File permissions control access to the Unix socket; TCP requires the token. Details of a token
problem are logged but never sent to the client.
"""

import asyncio
import hmac
import json
import os
import pwd
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Protocol

from aiohttp import hdrs, web

from failoverd import clock
from failoverd.api.request_fields import Parser, strict
from failoverd.api.rolling_restart import parse_flag, parse_program_report, parse_restart
from failoverd.api.routes import ASKED_BY, BadRequestError, Source, application, cluster_of
from failoverd.api.server import peer_of
from failoverd.config.daemon_section import Daemon
from failoverd.config.document import LONGEST, ConfigurationErrors
from failoverd.config.files import read_token
from failoverd.core.facts.values import Instant, NodeName, WallTime
from failoverd.core.state import events
from failoverd.core.state.events import Command, Order, Trigger
from failoverd.core.state.hold import HoldPurpose
from failoverd.observability import log
from failoverd.observability.documents import (
    CandidateComparison,
    Differences,
    LoadedFile,
    Readiness,
    RestartPlan,
)
from failoverd.text import on_one_line

READING = frozenset({hdrs.METH_GET, hdrs.METH_HEAD})
SCHEME = "Bearer "


def require_token(file: Path) -> Any:
    """Return middleware that rejects requests without the API token.

    The token file is read for each request, so the token can be changed without a restart.
    """

    @web.middleware
    async def admit(request: web.Request, handler: Any) -> web.StreamResponse:
        # An incident's report has more evidence for a caller with the token.
        is_offered = request.headers.get(hdrs.AUTHORIZATION, "").startswith(SCHEME)
        if request.method not in READING or (is_offered and "number" in request.match_info):
            await _check_token(request, file)
        response: web.StreamResponse = await handler(request)
        return response

    return admit


async def _check_token(request: web.Request, file: Path) -> None:
    """Raise an HTTP error unless the request has the token.

    Refusals stay out of the audit log, where a flood of them would rotate out real commands.
    """
    try:
        token = await asyncio.to_thread(read_token, file)
    except ValueError as error:
        log.logger().error(f"commands over TCP are unavailable: {error}")
        raise web.HTTPServiceUnavailable(reason="the daemon cannot read its token file") from None
    header = request.headers.get(hdrs.AUTHORIZATION, "")
    scheme, given = header[: len(SCHEME)], header[len(SCHEME) :].strip()
    matches = hmac.compare_digest(given.encode(errors="surrogateescape"), token)
    if scheme.lower() != SCHEME.lower() or not matches:
        why = "a wrong token" if given else "no token"
        log.logger().warning(f"refused a command from {request.remote} with {why}")
        raise web.HTTPUnauthorized(
            reason="commands require the header Authorization: Bearer TOKEN",
            headers={hdrs.WWW_AUTHENTICATE: "Bearer"},
        )
    request[ASKED_BY] = f"{file.name} from {request.remote}"


class DaemonControl(Source, Protocol):
    """The operations that the command routes need from the daemon."""

    async def submit(self, cluster: str, command: Command) -> str | None: ...
    async def check(self, cluster: str) -> Readiness: ...
    async def diff(self, cluster: str) -> Differences: ...
    async def reload(self, by: str) -> str | None: ...
    async def loaded_file(self) -> LoadedFile: ...
    async def compare(self, text: str) -> CandidateComparison: ...
    async def rehearsal(self, cluster: str, order: Order) -> Mapping[str, Any]: ...
    async def restart_plan(self, cluster: str, command: events.OperatorRestarts) -> RestartPlan: ...


LONGEST_S = 100 * 365 * 86400.0
MOST_BYTES = 2**63 - 1
DAEMON = web.AppKey("daemon", DaemonControl)


def control_application(daemon: DaemonControl, *middlewares: Any) -> web.Application:
    """Build the application with all routes, as served on the Unix socket."""
    app = application(daemon, *middlewares)
    app[DAEMON] = daemon
    app.add_routes(
        [
            web.post("/api/v1/reload", _reload),
            web.get("/api/v1/configuration", _loaded_file),
            web.post("/api/v1/configuration", _compare),
            web.post("/api/v1/clusters/{cluster}/rehearsal", _dry_run),
            web.post("/api/v1/clusters/{cluster}/check", _check),
            web.post("/api/v1/clusters/{cluster}/diff", _diff),
            web.post("/api/v1/clusters/{cluster}/restart-plan", _restart_plan),
            *(
                web.post(f"/api/v1/clusters/{{cluster}}/{verb}", _command_handler(command))
                for verb, command in COMMANDS.items()
            ),
        ]
    )
    return app


def tcp_application(daemon: DaemonControl, settings: Daemon, *limits: Any) -> web.Application:
    """Build the TCP application. It accepts commands only if TLS and a token are configured."""
    if settings.tls is None or settings.token_file is None:
        return application(daemon, *limits)
    return control_application(daemon, *limits, require_token(settings.token_file))


async def _dry_run(request: web.Request) -> web.Response:
    """Return what an operator's command would do, without running it."""
    cluster, order = cluster_of(request), await _parsed(request, strict(_order))
    return web.json_response(await request.app[DAEMON].rehearsal(cluster, order))


def _order(by: str, body: dict[str, Any]) -> Order:
    return _switchover(by, body) if parse_flag(body, "switchover") else _failover(by, body)


async def _restart_plan(request: web.Request) -> web.Response:
    """Return the order in which `restart` would restart the nodes. Changes nothing."""
    cluster, command = cluster_of(request), await _parsed(request, strict(parse_restart))
    return web.json_response(await request.app[DAEMON].restart_plan(cluster, command))


async def _check(request: web.Request) -> web.Response:
    """Run the readiness checks now. Changes nothing."""
    return web.json_response(await request.app[DAEMON].check(cluster_of(request)))


async def _diff(request: web.Request) -> web.Response:
    """Compare each standby with the primary now. Changes nothing."""
    return web.json_response(await request.app[DAEMON].diff(cluster_of(request)))


async def _loaded_file(request: web.Request) -> web.Response:
    return web.json_response(await request.app[DAEMON].loaded_file())


async def _compare(request: web.Request) -> web.Response:
    """Compare the text of a configuration file with the running configuration. Changes nothing."""
    raw = await request.clone(client_max_size=2 * LONGEST).read()
    try:
        body = json.loads(raw)
    except ValueError, RecursionError:
        body = None
    if not (isinstance(body, dict) and isinstance(text := body.get("text"), str)):
        return _answer("bad request: expected a JSON object with the field text", 400)
    try:
        return web.json_response(await request.app[DAEMON].compare(text))
    except ConfigurationErrors as errors:
        return _answer(f"bad request: {errors}", 400)


async def _parsed[T](request: web.Request, parse: Parser[T]) -> T:
    """Return what the request asks for. Raises the HTTP error 400 if it is invalid."""
    try:
        if request.query_string:
            raise ValueError("a command takes its fields as JSON, and none in the URL")  # noqa: TRY301
        return parse(_peer(request), await _body(request))
    except ValueError as error:
        raise BadRequestError(f"bad request: {error}") from None


async def _body(request: web.Request) -> dict[str, Any]:
    """Parse the request body as a JSON object, whatever its content type. Raises ValueError.

    Strings are journaled and displayed in many places, so control characters are escaped here.
    """
    raw = await request.read()
    if not raw:
        return {}
    try:
        body = json.loads(raw, parse_constant=_reject_constant)
    except RecursionError:
        raise ValueError("the request's JSON is nested too deeply") from None
    if not isinstance(body, dict):
        raise ValueError("the request body must be a JSON object")  # noqa: TRY004
    return {
        key: on_one_line(value) if isinstance(value, str) else value for key, value in body.items()
    }


def _reject_constant(word: str) -> float:
    raise ValueError(f"{word} is not a number")


def _number(
    body: dict[str, Any], key: str, above: float, most: float, expected: str
) -> float | None:
    """Return the number under `key` in the request body, or None if the key is absent.

    Raises ValueError if the value is invalid or out of range.
    """
    value = body.get(key)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not above < value <= most:
        raise ValueError(f"{key}: expected {expected}")
    return value


def _seconds(body: dict[str, Any]) -> float | None:
    """Return the duration in the request's `for_s` field, or None if the field is absent."""
    return _number(body, "for_s", 0, LONGEST_S, "a number of seconds, at most a hundred years")


def _failover(by: str, body: dict[str, Any]) -> events.OperatorFailover:
    reason = body["reason"] if _overrules_synchronous(body) else ""
    return events.OperatorFailover(
        Trigger.COMMAND, by, _candidate(body), _accepted_loss(body), reason
    )


def _overrules_synchronous(body: dict[str, Any]) -> bool:
    overrules, reason = body.get("overrule_synchronous", False), body.get("reason")
    if not isinstance(overrules, bool):
        raise ValueError("overrule_synchronous: expected true or false")  # noqa: TRY004
    if overrules and not (isinstance(reason, str) and reason.strip()):
        raise ValueError("overrule_synchronous needs a reason")
    return overrules


def _candidate(body: dict[str, Any]) -> NodeName | None:
    """Return the node that the request asks to promote, or None if it leaves the choice to us."""
    to = body.get("to")
    if to is not None and not isinstance(to, str):
        raise ValueError("to: expected a node name")
    return NodeName(to) if to else None


def _site(body: dict[str, Any], *, instead_of: str) -> str:
    site = body.get("site")
    if site is not None and (body.get(instead_of) or not isinstance(site, str) or not site):
        raise ValueError(f"site: expected the name of a site, and no field {instead_of}")
    return site or ""


def _accepted_loss(body: dict[str, Any]) -> int | None:
    accepted = _number(body, "accept_loss_bytes", -1, MOST_BYTES, "a number of bytes")
    if isinstance(accepted, float):
        raise ValueError("accept_loss_bytes: expected a whole number of bytes")  # noqa: TRY004
    return accepted


def _pause(by: str, body: dict[str, Any]) -> Command:
    seconds = _seconds(body)
    until = None if seconds is None else WallTime(clock.wall() + seconds)
    return events.OperatorPause(by, until, _reason(body))


def _reason(body: dict[str, Any]) -> str:
    reason = body.get("reason", "")
    if not isinstance(reason, str):
        raise ValueError("reason: expected a string")  # noqa: TRY004
    return reason


MAINTENANCE_S = 3600.0
"""Default duration of maintenance."""


def _maintenance(by: str, body: dict[str, Any]) -> Command:
    """Parse a maintenance command. Without a node, it pauses or resumes the whole cluster."""
    on, reason, seconds = body.get("on"), _reason(body), _seconds(body) or MAINTENANCE_S
    if not isinstance(on, bool):
        raise ValueError("on: expected true or false")  # noqa: TRY004
    until = WallTime(clock.wall() + seconds) if on else None
    if body.get("node") is not None:
        return events.OperatorMaintains(by, _node(body), until, reason)
    why = f"maintenance: {reason}" if reason else "maintenance"
    pause = events.OperatorPause(by, until, why, is_maintenance=True)
    return pause if on else events.OperatorResume(by)


def _hold(by: str, body: dict[str, Any]) -> Command:
    purpose, reason = body.get("purpose"), body.get("reason", "")
    if not isinstance(purpose, str) or purpose not in tuple(HoldPurpose):
        raise ValueError("purpose: expected restore or upgrade")
    if not isinstance(reason, str):
        raise ValueError("reason: expected a string")  # noqa: TRY004
    return events.OperatorHolds(by, _node(body), HoldPurpose(purpose), reason)


def _adopt(by: str, body: dict[str, Any]) -> Command:
    return events.OperatorAdopts(by, _node(body), parse_flag(body, "accept_identity"))


def _relax(by: str, body: dict[str, Any]) -> Command:
    seconds, cancel = _seconds(body), body.get("cancel", False)
    if not isinstance(cancel, bool) or cancel == (seconds is not None):
        raise ValueError("expected either for_s or cancel: true")
    return events.OperatorRelaxes(by, None if seconds is None else WallTime(clock.wall() + seconds))


def _fenced(by: str, body: dict[str, Any]) -> Command:
    site, reason = _site(body, instead_of="node"), body.get("reason")
    node = "" if site else body.get("node")
    if not isinstance(node, str) or not isinstance(reason, str) or not reason.strip():
        raise ValueError("the fields node and reason must be given")
    now, expected = clock.now(), "a Unix time in the past"
    off_since = _number(body, "off_since", now.wall - LONGEST_S, now.wall, expected)
    at = None if off_since is None else Instant(now.monotonic - (now.wall - off_since))
    return events.OperatorVouches(
        by, NodeName(node), reason, _accepted_loss(body), at, _overrules_synchronous(body), site
    )


def _switchover(by: str, body: dict[str, Any]) -> events.OperatorSwitchover:
    to, drill, now = _candidate(body), parse_flag(body, "drill"), clock.wall()
    at = _number(body, "at", now, now + LONGEST_S, "a Unix time in the future")
    if drill and at is not None:
        raise ValueError("a drill cannot be scheduled with the field `at`")
    when = None if at is None else WallTime(at)
    site = _site(body, instead_of="to")
    lose_slots, force = parse_flag(body, "lose_slots"), parse_flag(body, "force")
    other_collation = parse_flag(body, "allow_other_collation")
    if other_collation and (to is None or drill):
        raise ValueError("allow_other_collation: expected the field to, and no drill")
    return events.OperatorSwitchover(by, to, when, drill, lose_slots, site, force, other_collation)


def _rebuild(by: str, body: dict[str, Any]) -> Command:
    source, flags = body.get("from"), {key: body.get(key, False) for key in ("in_place", "cancel")}
    if source is not None and not isinstance(source, str):
        raise ValueError("from: expected a node name")
    for key, flag in flags.items():
        if not isinstance(flag, bool):
            raise ValueError(f"{key}: expected true or false")  # noqa: TRY004
    expected = "0 for no limit, or 32768 to 1073741824 bytes per second"
    rate = _number(body, "max_rate_bytes", -1, 1 << 30, expected)
    if rate and rate < 32 << 10:
        raise ValueError(f"max_rate_bytes: expected {expected}")
    return events.OperatorRebuilds(
        by,
        _node(body),
        NodeName(source) if source else None,
        max_rate_bytes=None if rate is None else int(rate),
        **flags,
    )


def _node(body: dict[str, Any]) -> NodeName:
    node = body.get("node")
    if not isinstance(node, str):
        raise ValueError("the field node must be given")  # noqa: TRY004
    return NodeName(node)


_PARSERS: dict[str, Parser[Command]] = {
    "failover": _failover,
    "pause": _pause,
    "resume": lambda by, _: events.OperatorResume(by),
    "maintenance": _maintenance,
    "hold": _hold,
    "relax": _relax,
    "fenced": _fenced,
    "fence": lambda by, body: events.OperatorFences(by, _node(body)),
    "unfence": lambda by, body: events.OperatorUnfences(by, _node(body)),
    "adopt": _adopt,
    "accept": lambda by, body: events.OperatorAccepts(by, _node(body)),
    "rejoin": lambda by, body: events.OperatorRejoins(by, _node(body)),
    "rebuild": _rebuild,
    "switchover": _switchover,
    "cancel": lambda by, _: events.OperatorCancels(by),
    "restart": parse_restart,
    "restart-cancel": lambda by, _: events.OperatorCancelsRestart(by),
    "restart-program": parse_program_report,
    "ack": lambda by, _: events.OperatorAcknowledges(by),
}
COMMANDS = {verb: strict(parse) for verb, parse in _PARSERS.items()}


def _command_handler(parse: Parser[Command]) -> Callable[[web.Request], Awaitable[web.Response]]:
    async def handle(request: web.Request) -> web.Response:
        cluster, command = cluster_of(request), await _parsed(request, parse)
        # Shielded, so that the command still runs if the client stops waiting.
        return _answer(await asyncio.shield(request.app[DAEMON].submit(cluster, command)))

    return handle


async def _reload(request: web.Request) -> web.Response:
    by = await _parsed(request, strict(lambda by, _: by))
    return _answer(await asyncio.shield(request.app[DAEMON].reload(by)))


def _answer(refused: str | None, status: int = 409) -> web.Response:
    if refused is None:
        return web.json_response({"ok": True, "message": "done"})
    return web.json_response({"ok": False, "message": refused}, status=status)


def _peer(request: web.Request) -> str:
    """Return a name that identifies who sent the request.

    Over TCP, the name has the form `TOKEN_FILE from ADDRESS`. Over the Unix socket, it is the
    client's operating system user name.
    """
    if ASKED_BY in request:
        return request[ASKED_BY]
    connection = request.transport.get_extra_info("socket") if request.transport else None
    if connection is None:
        return "unknown"
    _, user = peer_of(connection)
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return f"uid {user}"


async def serve_control(daemon: DaemonControl, path: Path) -> web.AppRunner:
    """Listen on the control socket with mode 0660, replacing any stale socket file."""
    _prepare_socket_path(path)
    runner = web.AppRunner(control_application(daemon), access_log=None, shutdown_timeout=0.5)
    await runner.setup()
    await web.UnixSite(runner, str(path)).start()
    os.chmod(path, 0o660)  # noqa: PTH101 - not a blocking path operation by name alone
    return runner


def _prepare_socket_path(path: Path) -> None:
    path.parent.mkdir(mode=0o750, parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
