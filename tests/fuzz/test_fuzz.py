"""Malformed external input is rejected with a clear error, never with a traceback."""

import json
import math
import tempfile
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import NodePolicy, Policy
from failoverd.core.state.machine import Machine
from failoverd.journal.codec import RecordError, dumps, loads
from failoverd.probe.server import server_facts
from failoverd.transport.host import Call
from failoverd.transport.host_facts import host_facts
from tests.fuzz.journals import journaled
from tests.support.metrics import MetricsPage

pytestmark = pytest.mark.long

__all__ = ["journaled"]  # fixtures

ROOT = Path(__file__).parents[2]
BOUNDED = settings(
    max_examples=120, deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True
)
ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=20),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3)
    ),
    max_leaves=8,
)  # fmt: skip


# The journal.


@BOUNDED
@given(st.text() | st.binary().map(lambda b: b.decode("latin-1")))
@example("1e999")
def test_arbitrary_text_is_rejected_as_journal_record(text):
    with pytest.raises(RecordError):
        loads(Machine, text)


@BOUNDED
@given(data=st.data())
def test_mutated_journal_record_is_rejected_or_round_trips(journaled, data):
    record = json.loads(data.draw(st.sampled_from(journaled)))
    here, key = record, None
    while isinstance(here, dict | list) and here:
        keys = sorted(here) if isinstance(here, dict) else range(len(here))
        key = data.draw(st.sampled_from(list(keys)))
        if not isinstance(here[key], dict | list) or data.draw(st.booleans()):
            break
        here = here[key]
    if key is not None and isinstance(here, dict | list) and len(here):
        here[key] = data.draw(ANYTHING)
    try:
        machine = loads(Machine, json.dumps(record))
        again = dumps(machine)
    except RecordError:
        return
    assert loads(Machine, again) == machine


@pytest.mark.campaign
def test_deeply_nested_input_is_rejected_with_short_error():
    for text in ("[" * 100_000, '{"a":' * 100_000):
        with pytest.raises(RecordError) as refused:
            loads(Machine, text)
        assert len(str(refused.value)) < 200
        refused_or_read(text)


# The configuration.


def refused_or_read(text: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "config.yaml"
        file.write_text(text, encoding="utf-8", errors="surrogatepass")
        try:
            load(file, check_files=False)
        except ConfigurationErrors as errors:
            assert str(errors)


@BOUNDED
@given(st.text())
@example("a: &a [*a]")
@example("clusters: {main: {nodes: !!python/object:os.system x}}")
def test_arbitrary_configuration_text_raises_only_configuration_errors(text):
    refused_or_read(text)


@BOUNDED
@given(data=st.data())
def test_mutated_example_configuration_raises_only_configuration_errors(data):
    lines = (ROOT / "config.yaml").read_text().splitlines()
    n = data.draw(st.integers(0, len(lines) - 1))
    head, colon, _ = lines[n].partition(":")
    value = data.draw(st.text(max_size=20) | ANYTHING.map(lambda v: json.dumps(v, default=str)))
    lines[n] = f"{head}{colon} {value}" if data.draw(st.booleans()) else value
    refused_or_read("\n".join(lines))


# Replies from a host.

NONCE = "0123456789abcdef"
CALL = Call(NodeName("pg1"), "status", {}, NONCE)
WHOLE = {
    "boot_id": "b", "uptime": "12.3", "user": "postgres", "directory_identity": "1:2",
    "system_identifier": "7", "control_state": "in production", "control_timeline": "1",
    "checkpoint_lsn": "0/3000028", "process": "10 S", "postmaster_pid": "10",
    "postmaster_started": "1", "listener": "yes", "guard": "none", "guard_epoch": "", "epoch": "0",
}  # fmt: skip


@BOUNDED
@given(st.none() | st.integers(-20, 300), st.text())
def test_reply_without_nonce_is_never_successful(exit_status, output):
    answer = CALL.answer(exit_status, output, 0.1)
    assert not answer.done
    assert host_facts(answer, Instant(1.0)) is None


@BOUNDED
@given(st.sampled_from(sorted(WHOLE)), st.text(max_size=30) | st.sampled_from(
    ["nan", "inf", "-1", "1e400", "9" * 5000, "0/", "FFFFFFFFF/0", "yes", "ours", "S 10", "10"]
))  # fmt: skip
def test_host_facts_are_complete_and_finite_or_absent(key, value):
    output = "".join(f"{k}={value if k == key else v}\n" for k, v in WHOLE.items())
    answer = CALL.answer(0, f"begin={NONCE}\n{output}nonce={NONCE}\n", 0.1)
    facts = host_facts(answer, Instant(1.0))
    if facts is not None:
        assert math.isfinite(facts.uptime_s)
        assert facts.boot_id
        assert dumps(facts)


@BOUNDED
@given(
    st.lists(st.sampled_from([*WHOLE, f"begin={NONCE}", f"nonce={NONCE}", "", "="]), max_size=30)
)
def test_truncated_or_shuffled_reply_gives_no_partial_facts(parts):
    lines = [f"{part}={WHOLE[part]}" if part in WHOLE else part for part in parts]
    answer = CALL.answer(0, "\n".join(lines), 0.1)
    non_empty = [line for line in lines if line]  # Trailing newlines are not part of the reply.
    assert answer.outcome is not Outcome.OK or non_empty[-1:] == [f"nonce={NONCE}"]
    facts = host_facts(answer, Instant(1.0))
    if facts is not None:
        assert facts.system_identifier == "7"
        assert facts.listener


# Rows from a server, in which every nullable column may be null.


def nullable(of: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.none() | of


LSN = st.integers(0, 2**64 - 1).map(lambda n: f"{n >> 32:X}/{n & 0xFFFFFFFF:X}")
RECEIVER = nullable(st.fixed_dictionaries({
    "status": nullable(st.text(max_size=9)), "sender_host": nullable(st.text(max_size=9)),
    "sender_port": nullable(st.integers(0, 65535)), "age": nullable(st.floats(-1e9, 1e9)),
}).map(json.dumps))  # fmt: skip
SENDERS = st.lists(st.fixed_dictionaries({
    "application_name": nullable(st.text(max_size=9)),
    "client_address": nullable(st.text(max_size=9)), "state": nullable(st.text(max_size=9)),
    "sync_state": nullable(st.text(max_size=9)), "flush_lsn": nullable(LSN),
    "is_logical": st.booleans(),
}), max_size=3).map(json.dumps)  # fmt: skip
SLOTS = st.lists(st.fixed_dictionaries({
    "slot_name": st.text(max_size=9), "active": st.booleans(), "logical": st.booleans(),
    "failover": st.booleans(), "synced": st.booleans(), "temporary": st.booleans(),
    "plugin": nullable(st.text(max_size=9)),
    "wal_status": nullable(st.text(max_size=9)), "retained": nullable(st.integers()),
}), max_size=3).map(json.dumps)  # fmt: skip
ROW = st.fixed_dictionaries({
    "system_identifier": st.text(max_size=20), "in_recovery": st.booleans(),
    "version": st.integers(0, 10**7), "started": st.text(max_size=12),
    "backend_pid": st.integers(), "data_directory": nullable(st.text(max_size=20)),
    "written_lsn": nullable(LSN), "timeline": nullable(st.integers(-(2**31), 2**31)),
    "received_lsn": nullable(LSN), "replayed_lsn": nullable(LSN), "replay_paused": st.booleans(),
    "read_only": st.booleans(), "receiver": RECEIVER, "senders": SENDERS, "slots": SLOTS,
    "synchronous_standby_names": st.text(max_size=30), "sync_waiters": st.integers(0, 9999),
    "primary_slot_name": st.text(max_size=20), "apply_delay": nullable(st.integers(0, 2**31)),
    "limits": st.dictionaries(st.text(max_size=9), st.integers(0, 9999)).map(json.dumps),
    "position_unknown": st.booleans(), "recovery_target": st.booleans(),
    "replay_lag": nullable(st.floats(-1e9, 1e9)),
    "upstream": nullable(st.fixed_dictionaries({
        "host": nullable(st.text(max_size=9)),
        "port": nullable(st.integers(0, 99999).map(str))}).map(json.dumps)),
})  # fmt: skip


@BOUNDED
@given(ROW)
def test_server_row_with_nulls_is_parsed_and_encodable(row):
    facts = server_facts(row, Instant(1.0))
    assert dumps(facts)
    assert facts.receiver is None or facts.receiver.status is not None


# Metrics.


@BOUNDED
@given(st.text(max_size=20), st.lists(st.text(min_size=1, max_size=20), min_size=1, max_size=3))
@pytest.mark.campaign
def test_arbitrary_names_survive_metrics_exposition(cluster, names):
    metrics = MetricsPage()
    policy = Policy(nodes={NodeName(n): NodePolicy(n) for n in names})
    metrics.add(cluster, policy)
    node_labels = {
        sample.labels["node"]
        for family in text_string_to_metric_families(metrics.text())
        for sample in family.samples
        if sample.name == "failoverd_node_up" and sample.labels["cluster"] == cluster
    }
    assert node_labels == set(names)
