"""The read-only HTTP routes: status page, metrics, health, API and load balancer checks."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Protocol

from aiohttp import web

from failoverd.api.events import LIVE, EventStream, event_stream_response
from failoverd.api.page import POLICY, ClusterOnPage, incident_page, page
from failoverd.api.server import LARGEST_BYTES
from failoverd.core.diagnosis.standby_condition import Condition
from failoverd.core.facts.values import NodeName
from failoverd.core.routing.health import CheckKind, HealthCheck, why_check_fails
from failoverd.core.state.machine import Machine
from failoverd.observability.documents import RecentSeries, Status
from failoverd.observability.history import Incidents
from failoverd.observability.incident_records import Number
from failoverd.text import visible

DIGITS = 18
ERROR_HEADERS = ("Allow", "WWW-Authenticate")
"""Headers that an error response must keep. Source: RFC 9110, 15.5."""


class BadRequestError(Exception):
    """An invalid request. Its text may quote the request, so it cannot be an HTTP reason phrase."""


class Source(Protocol):
    """The data that the read-only routes need from the daemon."""

    def clusters(self) -> Sequence[str]: ...
    def status(self, cluster: str) -> Status: ...
    def machine_of(self, cluster: str) -> Machine: ...
    def ready(self, cluster: str) -> bool: ...
    def metrics(self, wanted: Collection[str]) -> Iterator[bytes]:
        """Yield the text of the requested metrics in chunks, letting other tasks run in between."""
        ...

    @property
    def live(self) -> EventStream: ...
    @property
    def incidents(self) -> Incidents: ...
    def recent(self, cluster: str) -> RecentSeries: ...


TAKEN_WITHIN_S = 60.0
"""A client that takes longer than this to download the metrics is disconnected."""

TURN_S = 0.002
"""How long building a large response may hold the event loop before yielding."""

SOURCE = web.AppKey("source", Source)

ASKED_BY = web.RequestKey("asked_by", str)
"""The name of a caller who has sent the token."""


def application(source: Source, *middlewares: Any) -> web.Application:
    """Build the application with all read-only routes. `middlewares` limit the requests."""
    app = web.Application(middlewares=[_errors, *middlewares], client_max_size=LARGEST_BYTES)
    app[SOURCE] = source
    app[LIVE] = source.live
    app.on_shutdown.append(_close_event_streams)
    app.add_routes(
        [
            web.get("/", _index),
            web.get("/metrics", _metrics),
            web.get("/healthz", _health),
            web.get("/readyz", _ready),
            web.get("/api/v1/events", event_stream_response),
            web.get("/api/v1/clusters", _clusters),
            web.get("/api/v1/clusters/{cluster}", _cluster),
            web.get("/api/v1/clusters/{cluster}/incidents", _incidents),
            web.get("/api/v1/clusters/{cluster}/incidents/{number}", _incident),
            web.get("/api/v1/clusters/{cluster}/incidents/{number}/explanation", _explanation),
            web.get("/clusters/{cluster}/nodes/{node}/{role:primary|replica}", _role),
            web.get("/{role:primary|replica}/{node}", _role),
        ]
    )
    return app


@web.middleware
async def _errors(request: web.Request, handler: Any) -> web.StreamResponse:
    """Convert HTTP errors to JSON responses."""
    try:
        response: web.StreamResponse = await handler(request)
    except BadRequestError as error:
        return web.json_response({"ok": False, "message": str(error)}, status=400)
    except web.HTTPException as error:
        if error.status < 400:
            raise
        body = {"ok": False, "message": error.reason}
        headers = {name: error.headers[name] for name in ERROR_HEADERS if name in error.headers}
        return web.json_response(body, status=error.status, headers=headers)
    return response


def cluster_of(request: web.Request) -> str:
    """Return the cluster named in the path, or the only cluster. Raises 404 if it is unknown."""
    names = list(request.app[SOURCE].clusters())
    name = request.match_info.get("cluster")
    if name is None and len(names) == 1:
        return names[0]
    if name not in names:
        raise web.HTTPNotFound(reason=f"no such cluster; expected one of {', '.join(names)}")
    return name


async def _close_event_streams(app: web.Application) -> None:
    app[LIVE].close()


async def _index(request: web.Request) -> web.Response:
    """Serve the status page for all clusters, one cluster, or one incident."""
    source, wanted = request.app[SOURCE], request.query.get("cluster")
    names = [name for name in source.clusters() if wanted in (None, name)]
    if not names:
        configured = ", ".join(source.clusters())
        raise web.HTTPNotFound(reason=f"no such cluster; expected one of {configured}")
    if "incident" in request.query:
        return _as_page(await _incident_page(request, names[0]))
    if len(names) == 1:
        incidents = await asyncio.to_thread(source.incidents.listed, names[0])
        if names[0] not in source.clusters():  # A reload has removed it in the meantime.
            raise web.HTTPNotFound
        shown = [ClusterOnPage(source.status(names[0]), incidents, source.recent(names[0]))]
    else:
        shown = [ClusterOnPage(source.status(name)) for name in names]
    events = [e.document for e in source.live.recent() if e.document["cluster"] in names]
    return _as_page(page(shown, events))


def _is_public(request: web.Request) -> bool:
    """Return whether the request came neither through the control socket nor with the token."""
    connection = request.transport.get_extra_info("socket") if request.transport else None
    return ASKED_BY not in request and (connection is None or connection.family != socket.AF_UNIX)


async def _document(request: web.Request, cluster: str, number: Number) -> dict[str, Any] | None:
    read = request.app[SOURCE].incidents.document
    return await asyncio.to_thread(read, cluster, number, is_public=_is_public(request))


async def _text(request: web.Request, cluster: str, number: Number, form: str) -> str | None:
    read = request.app[SOURCE].incidents.text
    return await asyncio.to_thread(read, cluster, number, form, is_public=_is_public(request))


async def _incident_page(request: web.Request, cluster: str) -> str:
    number = _number(request.query["incident"])
    document = await _document(request, cluster, number)
    evidence = await _text(request, cluster, number, "full")
    if document is None or evidence is None:
        raise web.HTTPNotFound(reason=f"there is no incident {number}")
    return incident_page(document, evidence)


def _as_page(text: str) -> web.Response:
    headers = {"Content-Security-Policy": POLICY, "Cache-Control": "no-store"}
    return web.Response(text=visible(text), content_type="text/html", headers=headers)


async def _metrics(request: web.Request) -> web.StreamResponse:
    """Serve the Prometheus metrics. The query parameter `name[]` selects some of them by name."""
    wanted = frozenset(request.query.getall("name[]", ()))
    answer = web.StreamResponse(headers={"Content-Type": "text/plain; version=0.0.4"})
    await answer.prepare(request)
    try:
        async with asyncio.timeout(TAKEN_WITHIN_S):
            async for parts in _in_batches(request.app[SOURCE].metrics(wanted)):
                await answer.write(b"".join(parts))
            await answer.write_eof()
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()
    return answer


async def _in_batches[T](parts: Iterable[T]) -> AsyncIterator[list[T]]:
    """Yield the parts of a response in batches, letting other tasks run between batches."""
    clock = asyncio.get_running_loop().time
    turn, ends_at = list[T](), clock() + TURN_S
    for part in parts:
        turn.append(part)
        if clock() >= ends_at:
            yield turn
            await asyncio.sleep(0)
            turn, ends_at = [], clock() + TURN_S
    if turn:
        yield turn


async def _health(_: web.Request) -> web.Response:
    return web.json_response({"ok": True})


async def _ready(request: web.Request) -> web.Response:
    source = request.app[SOURCE]
    ready = {name: source.ready(name) for name in source.clusters()}
    ok = all(ready.values())
    return web.json_response({"ok": ok, "clusters": ready}, status=200 if ok else 503)


async def _clusters(request: web.Request) -> web.Response:
    statuses = [
        status async for turn in _in_batches(_statuses(request.app[SOURCE])) for status in turn
    ]
    return web.Response(
        text=f'{{"clusters": [{", ".join(statuses)}]}}', content_type="application/json"
    )


def _statuses(source: Source) -> Iterator[str]:
    """Yield each cluster's status as JSON, skipping any that a reload removes meanwhile."""
    for name in list(source.clusters()):
        if name in source.clusters():
            yield json.dumps(source.status(name))


async def _cluster(request: web.Request) -> web.Response:
    return web.json_response(request.app[SOURCE].status(cluster_of(request)))


async def _incidents(request: web.Request) -> web.Response:
    cluster = cluster_of(request)
    incidents = await asyncio.to_thread(request.app[SOURCE].incidents.listed, cluster)
    return web.json_response({"incidents": incidents})


_FORMS = {"markdown": "text/markdown", "svg": "image/svg+xml"}


async def _incident(request: web.Request) -> web.Response:
    cluster, number = cluster_of(request), _number(request.match_info["number"])
    form = request.query.get("format", "json")
    if form in _FORMS:
        requested = "full" if form == "markdown" and "full" in request.query else form
        text = await _text(request, cluster, number, requested)
        if text is not None:
            return web.Response(text=text, content_type=_FORMS[form])
    return _json_or_404(number, await _document(request, cluster, number))


async def _explanation(request: web.Request) -> web.Response:
    """Serve an incident's explanation. It replays every decision, so it runs in a thread."""
    incidents, cluster = request.app[SOURCE].incidents, cluster_of(request)
    number = _number(request.match_info["number"])
    if request.query.get("format") == "text":
        words = await asyncio.to_thread(incidents.explained_in_words, cluster, number)
        if words is not None:
            return web.Response(text=visible(words))
    return _json_or_404(number, await asyncio.to_thread(incidents.explained, cluster, number))


def _json_or_404(number: Number, document: Mapping[str, Any] | None) -> web.Response:
    if document is None:
        raise web.HTTPNotFound(reason=f"there is no incident {number}")
    return web.json_response(document)


def _number(text: str) -> Number:
    if text.isdecimal() and len(text) < DIGITS:
        return int(text)
    if text[:1] in ("f", "s") and text[1:].isdecimal() and len(text) < DIGITS:
        return text
    raise web.HTTPNotFound(
        reason="expected an incident number such as 3, or an event ID such as s41"
    )


async def _role(request: web.Request) -> web.Response:
    """Answer a load balancer's check: 200 if the node has the requested role, otherwise 503.

    Read docs/http-api.md before using this to route writes.
    """
    source, cluster = request.app[SOURCE], cluster_of(request)
    node, nodes = NodeName(request.match_info["node"]), source.status(cluster)["nodes"]
    if node not in nodes:
        raise web.HTTPNotFound(reason=f"no such node; expected one of {', '.join(sorted(nodes))}")
    check = HealthCheck(CheckKind(request.match_info["role"]), streaming=True)
    reason = why_check_fails(check, source.machine_of(cluster), node)
    # A WAL receiver that is cut off reports `streaming` until it times out.
    if not reason and nodes[node].get("replication_fault") == Condition.NOT_STREAMING.value.fault:
        reason = "this standby receives no WAL"
    return web.json_response({"ok": not reason, "reason": reason}, status=503 if reason else 200)
