"""The control socket answers any request, and accepts only commands that can be journaled."""

import asyncio
import contextlib
import http.client
import json
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from failoverd.api.commands import COMMANDS, serve_control
from failoverd.api.events import EventStream
from failoverd.core.facts.values import WallTime
from failoverd.core.state.events import Command, OperatorFailover, OperatorPause
from failoverd.journal.codec import dumps

BOUNDED = settings(
    max_examples=100, deadline=None, suppress_health_check=list(HealthCheck), derandomize=True
)
KEYS = ("to", "at", "for_s", "node", "reason", "drill", "accept_loss_bytes", "switchover")
NUMBERS = st.sampled_from([float("nan"), float("inf"), 1e300, 10**400, -1, 0, 1, True, 0.5, 2**63])
VALUES = NUMBERS | st.none() | st.text(max_size=8) | st.lists(st.integers(), max_size=2)
BODIES = st.dictionaries(st.sampled_from(KEYS), VALUES, max_size=4)
VERBS = [*COMMANDS, "rehearsal", "restart-plan"]
PATHS = st.lists(
    st.sampled_from(["api", "v1", "clusters", "main", "incidents", "nodes", "pg1", "primary", "..",
                     "explanation", "%00", "%ff", "9" * 30, "²", "-1", "?format=text", ""]),
    max_size=7,
)  # fmt: skip


class Journaling:
    """Accepts every command and encodes it as the daemon's journal would."""

    def __init__(self) -> None:
        self.taken: list[Command] = []
        self.live = EventStream(WallTime(0.0))

    async def submit(self, cluster: str, command: Command) -> str | None:
        self.taken.append(command)
        dumps(command)
        return None

    async def reload(self, by: str) -> str | None:
        return "nothing to reload"

    async def rehearsal(self, cluster, order):
        return {"order": dumps(order)}

    async def restart_plan(self, cluster, command):
        return {"command": dumps(command)}

    def clusters(self):
        return ["main"]

    def status(self, cluster):
        return {"cluster": cluster, "state": "watching", "sentence": "", "nodes": {}}

    def ready(self, cluster):
        return True

    def metrics(self, wanted):
        return iter([b""])

    @property
    def incidents(self):
        return self

    def listed(self, cluster):
        return []

    def document(self, cluster, epoch, *_form, **_options):
        assert epoch < 2**63
        return {} if epoch == 1 else None

    text = explained = explained_in_words = document


@pytest.fixture(scope="module")
def control(tmp_path_factory) -> Iterator[tuple[Path, Journaling]]:
    path, target = tmp_path_factory.mktemp("control") / "control.sock", Journaling()
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    runner = asyncio.run_coroutine_threadsafe(serve_control(target, path), loop).result(10)
    yield path, target
    asyncio.run_coroutine_threadsafe(runner.cleanup(), loop).result(10)
    loop.call_soon_threadsafe(loop.stop)
    thread.join()


def exchange(path: Path, request: bytes, *, say_no_more: bool = False) -> bytes:
    """Send the request and return everything received until the server closes the connection."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(10)
        connection.connect(str(path))
        connection.sendall(request)
        if say_no_more:
            connection.shutdown(socket.SHUT_WR)
        with contextlib.suppress(ConnectionResetError):
            return b"".join(iter(lambda: connection.recv(65536), b""))
        return iter([b""])


def post(path: Path, verb: str, body: bytes, kind: str = "application/json") -> tuple[int, dict]:
    head = f"POST /api/v1/clusters/main/{verb} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"
    head += f"Content-Type: {kind}\r\nContent-Length: {len(body)}\r\n\r\n"
    return parse_response(exchange(path, head.encode() + body))


def parse_response(raw: bytes) -> tuple[int, dict]:
    head, _, body = raw.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1."), raw[:100]
    return int(head.split()[1]), json.loads(body) if b"application/json" in head else {}


def still_serves(path: Path) -> bool:
    status, reply = parse_response(exchange(path, b"GET /healthz HTTP/1.0\r\n\r\n"))
    return status == http.client.OK and reply["ok"]


@BOUNDED
@given(verb=st.sampled_from(VERBS), body=BODIES)
@example(verb="pause", body={"for_s": float("nan")})
@example(verb="pause", body={"for_s": 10**400})
@example(verb="switchover", body={"at": float("inf")})
@example(verb="failover", body={"accept_loss_bytes": True})
@pytest.mark.long
def test_command_is_encodable_or_rejected_as_bad_request(control, verb, body):
    path, target = control
    before = len(target.taken)
    status, reply = post(path, verb, json.dumps(body).encode())
    assert status in (200, 400), (status, reply)
    if status == http.client.BAD_REQUEST:
        assert reply["message"].startswith("bad request: ")
        assert len(target.taken) == before
    for command in target.taken[before:]:
        if isinstance(command, OperatorFailover):
            assert type(command.accept_loss_bytes) is not bool
        if isinstance(command, OperatorPause) and "for_s" in body:
            assert body["for_s"] is None or command.until is not None


@pytest.mark.parametrize(
    ("verb", "body"),
    [
        ("switchover", {"dry_run": True}),
        ("pause", {"for": 2}),
        ("rebuild", {"node": "pg2", "inPlace": False}),
        ("rehearsal", {"lose_slots": True}),
        ("ack", {"a\r\nb": None}),
        ("switchover?dry_run=true", {}),
    ],
)
def test_field_that_a_command_would_ignore_is_refused(control, verb, body):
    path, target = control
    before = len(target.taken)
    status, reply = post(path, verb, json.dumps(body).encode())
    assert (status, len(target.taken)) == (400, before)
    assert "field" in reply["message"]


def test_reload_is_no_dry_run_either(control):
    request = b'POST /api/v1/reload HTTP/1.0\r\nContent-Length: 13\r\n\r\n{"dry_run":1}'
    assert parse_response(exchange(control[0], request))[0] == 400


@BOUNDED
@given(
    verb=st.sampled_from(VERBS),
    body=st.binary(max_size=60) | st.sampled_from([b"[" * 60_000, b"null", b"[]", b'"x"', b"NaN"]),
    kind=st.sampled_from(["application/json", "text/plain; charset=no-such", "x", ""]),
)
@example(verb="ack", body=b"{}", kind="application/json; charset=no-such")
@example(verb="ack", body=b"[" * 60_000, kind="application/json")
@pytest.mark.long
def test_arbitrary_body_gets_json_reply(control, verb, body, kind):
    path, _ = control
    status, reply = post(path, verb, body, kind)
    assert status in (200, 400), (status, reply)
    assert reply


@BOUNDED
@given(st.binary(max_size=200) | st.binary(max_size=80).map(lambda b: b"GET /" + b + b"\r\n\r\n"))
@pytest.mark.campaign
def test_malformed_request_does_not_stop_the_server(control, request_bytes):
    path, _ = control
    exchange(path, request_bytes, say_no_more=True)
    assert still_serves(path)


@BOUNDED
@given(first=st.sampled_from(["api", "clusters", "primary", "replica"]), parts=PATHS)
@pytest.mark.long
def test_no_path_causes_a_server_error(control, first, parts):
    path, _ = control
    target = f"/{'/'.join([first, *parts])}".encode()
    status, _ = parse_response(exchange(path, b"GET " + target + b" HTTP/1.0\r\n\r\n"))
    assert status < http.client.INTERNAL_SERVER_ERROR


def test_oversized_request_is_rejected_with_a_message(control):
    path, _ = control
    status, reply = post(path, "ack", b'{"x": "' + b"a" * 3_000_000 + b'"}')
    assert status == http.client.REQUEST_ENTITY_TOO_LARGE
    assert reply["message"]
