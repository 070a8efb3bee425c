"""Malformed etcd replies and values are rejected with a clear error.

An unexpected exception stops the daemon, so nothing that others can write may cause one.
"""

import asyncio
import base64
import contextlib
import json
import math
import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from failoverd.core.facts.cluster import ClusterView, DaemonReport
from failoverd.core.facts.values import Instant
from failoverd.core.leadership import Lease, Term, may_act
from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import StateName
from failoverd.daemon.leadership.etcd_lease import EtcdLease
from failoverd.daemon.leadership.etcd_records import (
    SharedIncidentLog,
    SharedMachine,
    read_leader,
    read_peer_report,
    read_shared,
)
from failoverd.journal.codec import RecordError, dumps, encode
from failoverd.transport.etcd import (
    EtcdClient,
    EtcdFailed,
    ExtraWrites,
    GrantedLease,
    KeyValue,
    Refused,
)
from tests.cluster.harness.etcd import at

pytestmark = pytest.mark.long

BOUNDED = settings(
    max_examples=150, deadline=None, suppress_health_check=list(HealthCheck), derandomize=True
)
NUMBERS = st.sampled_from(
    [0, -1, 1, 2**63, 10**400, 1e300, math.inf, -math.inf, math.nan, True, "7", "-7", "²", "1e9",
     "9" * 5000]
)  # fmt: skip
ANYTHING = st.recursive(
    NUMBERS | st.none() | st.text(max_size=12),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3)
    ),
    max_leaves=6,
)  # fmt: skip
DEEP = "[" * 100_000


def coded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


LEADER = {"key": coded("/t/main/leader"), "value": coded('{"name": "a"}'),
          "create_revision": "5", "mod_revision": "5", "lease": "77"}  # fmt: skip
WHOLE: dict[str, object] = {
    "header": {"revision": "9"}, "ID": "77", "TTL": "5", "token": "t.1", "succeeded": True,
    "result": {"ID": "77", "TTL": "5"}, "kvs": [LEADER], "count": "1",
    "responses": [{"response_range": {"kvs": [LEADER]}}],
    "error": "etcdserver: no leader", "message": "etcdserver: no leader", "code": 14,
}  # fmt: skip
RIGHT = sorted(set(WHOLE) - {"error", "message", "code"})


# Replies from an etcd member.


class OddMember:
    """Answers every request with `status` and the body `says`."""

    def __init__(self) -> None:
        member = self
        self.status, self.says = 200, b""

        class Answering(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                self.rfile.read(int(self.headers["Content-Length"]))
                self.send_response(member.status)
                self.send_header("Content-Length", str(len(member.says)))
                self.end_headers()
                self.wfile.write(member.says)

            def log_message(self, format: str, *args: object) -> None:  # noqa: A002
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Answering)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


@pytest.fixture(scope="module")
def member() -> Iterator[OddMember]:
    odd = OddMember()
    yield odd
    odd.close()


PASSWORD_FILE = __file__
PASSWORD = Path(__file__).read_text().partition("\n")[0]


async def send_all_requests(url: str, user: str | None) -> list[object]:
    """Send every kind of request and return the results of those that succeed."""
    client = EtcdClient(at(url, user=user, password_file=PASSWORD_FILE if user else None))
    answers: list[object] = []
    for question in (
        lambda: client.grant(5, 2.0),
        lambda: client.keep_alive(77, 2.0),
        lambda: client.read("/t/main/", 2.0),
        lambda: client.claim("/t/main/leader", "{}", 77, 2.0),
        lambda: client.write_if(
            ("/t/main/leader", 5), ("/t/main/machine", 9), "{}", ExtraWrites(), 2.0
        ),
        lambda: client.put("/t/main/daemons/x", "{}", 77, 2.0),
        lambda: client.give_up("/t/main/leader", 5, 2.0),
        lambda: client.revoke(77, 2.0),
    ):
        try:
            answers.append(await question())
        except EtcdFailed as failed:
            assert str(failed)
            assert PASSWORD not in str(failed)
    await client.close()
    return answers


def assert_valid(answers: list[object]) -> None:
    """Assert that every accepted result has a valid type and range."""
    for item in answers:
        match item:
            case GrantedLease(lease=lease, ttl_s=ttl_s):
                assert type(lease) is int
                assert lease > 0
                assert 0 <= ttl_s < math.inf
            case bool() | None:
                pass
            case int() | float():
                assert 0 <= item < 2**63
            case Refused(found=found):
                assert_valid([found])
            case dict():
                assert all(isinstance(kept, KeyValue) for kept in item.values())
            case _:
                pytest.fail(f"nothing that a client answers: {item!r}")


@BOUNDED
@given(
    body=st.binary(max_size=80) | ANYTHING.map(lambda v: json.dumps(v).encode()),
    status=st.sampled_from([200, 204, 301, 400, 401, 404, 500, 503]),
    user=st.sampled_from([None, "failoverd"]),
)
@example(body=DEEP.encode(), status=200, user=None)
@example(body=b"", status=200, user=None)
@example(body=b"\xff{}", status=200, user=None)
@pytest.mark.campaign
def test_arbitrary_reply_body_fails_cleanly_or_gives_valid_result(member, body, status, user):
    member.status, member.says = status, body
    assert_valid(asyncio.run(send_all_requests(member.url, user)))


@BOUNDED
@given(
    changed=st.dictionaries(st.sampled_from(sorted(WHOLE)), ANYTHING, max_size=4),
    left_out=st.sets(st.sampled_from(RIGHT), max_size=3),
    status=st.sampled_from([200, 400, 503]),
    user=st.sampled_from([None, "failoverd"]),
)
@example(changed={"ID": math.inf}, left_out=set(), status=200, user=None)
@example(changed={"TTL": 10**400}, left_out=set(), status=200, user=None)
@example(changed={"ID": 0}, left_out=set(), status=200, user=None)
@example(changed={"token": "a\r\nX: y"}, left_out=set(), status=200, user="failoverd")
@example(changed={"succeeded": 0, "responses": [7]}, left_out=set(), status=200, user=None)
@example(changed={"succeeded": 0, "responses": None}, left_out=set(), status=200, user=None)
@example(changed={"code": []}, left_out=set(), status=400, user=None)
@example(changed={"kvs": None}, left_out=set(), status=200, user=None)
@example(changed={"header": None}, left_out=set(), status=200, user=None)
@pytest.mark.campaign
def test_mutated_reply_fails_cleanly_or_gives_valid_result(member, changed, left_out, status, user):
    reply = {key: WHOLE[key] for key in RIGHT if key not in left_out} | changed
    member.status, member.says = status, json.dumps(reply).encode()
    assert_valid(asyncio.run(send_all_requests(member.url, user)))


@BOUNDED
@given(spoilt=st.sampled_from(sorted(LEADER)), value=ANYTHING)
@pytest.mark.campaign
def test_mutated_key_fails_cleanly_or_gives_valid_result(member, spoilt, value):
    odd = {**LEADER, spoilt: value}
    reply = {**WHOLE, "kvs": [odd], "responses": [{"response_range": {"kvs": [odd]}}]}
    for key in ("error", "message", "code"):
        reply.pop(key)
    for succeeded in (True, False):
        member.status, member.says = 200, json.dumps({**reply, "succeeded": succeeded}).encode()
        assert_valid(asyncio.run(send_all_requests(member.url, None)))


@BOUNDED
@given(changed=st.dictionaries(st.sampled_from(["ID", "TTL", "result"]), ANYTHING, max_size=3))
@example(changed={"TTL": 10**400})
@example(changed={"TTL": "3000000000"})
@example(changed={"ID": "0"})
@pytest.mark.campaign
def test_lease_has_an_id_and_never_outlasts_requested_ttl(member, changed):
    right = {key: WHOLE[key] for key in ("ID", "TTL", "result")}
    member.status, member.says = 200, json.dumps({**right, **changed}).encode()

    async def renewed() -> EtcdLease:
        client = EtcdClient(
            at(
                member.url,
            )
        )
        lease = EtcdLease(client, 5.0)
        await lease._renew()
        await lease._renew()
        await client.close()
        return lease

    lease = asyncio.run(renewed())
    held = Lease(Term(1), lease.renewed_at, lease.ttl_s)
    assert lease.id >= 0
    assert lease.id or lease.failing
    assert not may_act(held, Instant(lease.renewed_at + 5.0))


# Values in etcd, which anyone with write access can change.

SHARED = {"version": 1, "group": "c0ffee", "terms_from": 3}
SAID = {"name": "monitor2", "primary": "pg1", "heard": True, "blind": False, "age_s": 0.2}


def key_value(text: str) -> KeyValue:
    return KeyValue(text, 5, 9, 0)


@BOUNDED
@given(text=st.text(max_size=40) | ANYTHING.map(json.dumps))
@example(text=DEEP)
@example(text="")
def test_arbitrary_value_is_parsed_or_rejected_cleanly(text):
    with contextlib.suppress(RecordError):
        assert isinstance(read_shared(key_value(text)), SharedMachine)
    name, address = read_leader(key_value(text))
    assert (name + address).isprintable()
    report = read_peer_report(text, Instant(100.0))
    assert report is None or isinstance(report, DaemonReport)


@BOUNDED
@given(changed=st.dictionaries(st.sampled_from([*SAID, "address"]), ANYTHING, max_size=3))
@example(changed={"age_s": math.inf})
@example(changed={"age_s": 10**400})
@example(changed={"age_s": math.nan})
@example(changed={"age_s": True})
@example(changed={"name": "a\nb", "address": "http://x/\x1b[31m"})
@example(changed={"primary": "\ud800"})
def test_mutated_peer_report_is_encodable_or_ignored(changed):
    text = json.dumps({**SAID, **changed})
    report = read_peer_report(text, Instant(100.0))
    if report is not None:
        assert dumps(ClusterView({}, daemons={"x": report}))
        assert report.looked_at <= 100.0
        assert report.name.isprintable()
        assert len(report.name) <= 200
    name, address = read_leader(key_value(text))
    assert (name + address).isprintable()
    assert len(name + address) <= 400


@BOUNDED
@given(
    changed=st.dictionaries(st.sampled_from([*SHARED, "machine"]), ANYTHING, max_size=3),
    left_out=st.sets(st.sampled_from([*SHARED, "machine"]), max_size=2),
)
@example(changed={"version": math.inf}, left_out=set())
@example(changed={"terms_from": 10**400}, left_out=set())
@example(changed={"terms_from": True}, left_out=set())
@example(changed={"group": "a b; c"}, left_out=set())
@example(changed={"machine": DEEP}, left_out=set())
def test_mutated_shared_machine_has_valid_term_or_is_rejected(changed, left_out):
    whole = {**SHARED, "machine": dumps(Machine())}
    document = {key: value for key, value in whole.items() if key not in left_out} | changed
    try:
        shared = read_shared(key_value(json.dumps(document)))
    except RecordError as refused:
        assert len(str(refused)) < 500
        return
    assert shared.held is not None
    assert re.fullmatch("[0-9A-Za-z]{1,64}", shared.held.group)
    assert type(shared.held.term) is int
    assert 0 <= shared.held.term < 2**53


TOLD = {"version": 1, "at": 1.7e9, "epoch": 3, "entry": encode(
    JournalEntry(
        EntryKind.TRANSITION, StateName.SUSPECT, StateName.FENCING, Trigger.AUTOMATIC, "said"
    )
)}  # fmt: skip


@BOUNDED
@given(
    changed=st.dictionaries(st.sampled_from([*TOLD, *TOLD["entry"]]), ANYTHING, max_size=2),
    key=st.sampled_from(["1-1/000001", "1-1/9", "1-1/x", "1-1/²", "", "/", "7"]),
)
@example(changed={"at": 1e999}, key="1-1/1")
@example(changed={"epoch": 2**63}, key="1-1/1")
@example(changed={"salvaged_bytes": True}, key="1-1/1")
def test_mutated_incident_entry_is_encodable_or_ignored(changed, key):
    entry = {**TOLD["entry"], **{k: v for k, v in changed.items() if k in TOLD["entry"]}}
    document = {**TOLD, **{k: v for k, v in changed.items() if k in TOLD}, "entry": entry}
    incident_log = SharedIncidentLog("/t/main/")
    for item in incident_log.take_up(
        {f"{incident_log.below}{key}": key_value(json.dumps(document))}
    ):
        assert dumps(item.entry)
        assert 0 <= item.epoch < 2**63
        assert 0 <= item.at < 1e12
