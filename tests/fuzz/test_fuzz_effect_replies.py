"""An effect returns a result for any reply from a host or a server.

An unexpected exception stops the daemon, so no external reply may cause one.
"""

import asyncio
import itertools
import math

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from failoverd.clock import monotonic
from failoverd.config.models import Replication
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, ControlState
from failoverd.core.facts.evidence import Evidence, FenceProof, ProofKind, SavedSettings
from failoverd.core.facts.values import Epoch, Instant, Lsn, SystemIdentifier, Timeline
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import (
    ArmDeadMan,
    Checkpoint,
    Confirm,
    DisarmDeadMan,
    Effect,
    Fence,
    Freeze,
    KeepDown,
    MeasureDivergence,
    MeasureLoss,
    Promote,
    Quarantine,
    ReadSettings,
    Rejoin,
    Repoint,
    RetainWal,
    Retire,
    Salvage,
    SetGate,
    StopMode,
    Thaw,
    Unguard,
    WriteRecord,
)
from failoverd.core.state.events import Replied
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.perform import perform
from failoverd.journal.codec import dumps
from failoverd.transport.postgres import SqlAddress, connect
from tests.fuzz.odd_peers import LIKELY, LOGGED_IN, ODD, PG1, PG2, OddHost, OddServer, message

pytestmark = pytest.mark.filterwarnings(
    # Raised by asyncpg for half-open connections.
    "ignore::pytest.PytestUnraisableExceptionWarning"
)

BOUNDED = settings(
    max_examples=150, deadline=None, suppress_health_check=list(HealthCheck), derandomize=True
)
EPOCH, AT, ONE = Epoch(1), Lsn.parse("0/3000148"), Timeline(1)
SAVED = SavedSettings((("primary_conninfo", "host=192.0.2.11"), ("primary_slot_name", None)))
PROOF = FenceProof(
    ProofKind.STOPPED, PG1, EPOCH, Instant(1e9), ControlState.UNKNOWN, None, Evidence("stopped")
)
EFFECTS: tuple[Effect, ...] = (
    *(Fence(PG1, mode, EPOCH, 0, AT) for mode in StopMode),
    ReadSettings(PG2, EPOCH),
    Freeze(PG2, EPOCH, SAVED),
    Thaw(PG2, EPOCH, SAVED),
    Salvage(PG1, PG2, None, AT, ONE, EPOCH),
    MeasureLoss(PG1, EPOCH, ONE, AT),
    Unguard(PG1, EPOCH),
    Quarantine(PG1, EPOCH),
    KeepDown(PG1, EPOCH),
    Rejoin(PG1, PG2, EPOCH),
    Rejoin(PG1, PG2, EPOCH, begun=True),
    Checkpoint(PG2, EPOCH),
    Checkpoint(PG2, EPOCH, (PG1,)),
    RetainWal(PG2, EPOCH),
    Repoint(PG1, PG2, EPOCH, SAVED),
    Retire(PG2, EPOCH, ONE),
    MeasureDivergence(PG1, PG2, ONE, Timeline(2)),
    ArmDeadMan(PG1, EPOCH, frozenset({PG2}), 5.0, 1),
    DisarmDeadMan(PG1, EPOCH, 2),
    SetGate(PG1, EPOCH, closed=False, this_boot=True),
    WriteRecord(PG1, EPOCH, ONE, frozenset({PG2}), 1),
)
ARGUMENTS = {"data_dir": "/data", "bin_dir": "/bin", "port": "5432", "socket_dir": "/run"}
HURRIED = StepLimits(**dict.fromkeys(
    ("fence_s", "freeze_s", "promote_s", "start_s", "confirm_s", "checkpoint_s", "rejoin_s",
     "salvage_s"), 0.02,
))  # fmt: skip
UNLIKELY = st.text(max_size=12) | st.sampled_from(
    ["nan", "inf", "-1", "1e400", "9" * 5000, "0/", "FFFFFFFFF/0", "yes", "\x00", "=", "gA==", "!",
     "²", "0/0", "1 2 3", "a b", "\ud800"]
)  # fmt: skip
SAID = st.dictionaries(st.sampled_from(sorted(LIKELY)), st.none() | UNLIKELY, max_size=5)


def world(host: OddHost, port: int) -> EffectContext:
    address = SqlAddress("127.0.0.1", port, "failoverd", "postgres", lambda: "x", "disable")
    replication = Replication(user="replicator")
    nodes = {
        name: Node(name, host, address, ARGUMENTS, replication=replication) for name in (PG1, PG2)
    }
    memory = Memory(primary=PG1, system_identifier=SystemIdentifier("7"), timeline=ONE)
    return EffectContext(nodes, memory, ClusterView({}), HURRIED, monotonic, monotonic, 0.05)


ODDITIES = ("nan", "gA==", "!", "9" * 5000, "1e400", "\x00", "²", "-1")


@pytest.mark.long
@pytest.mark.parametrize("effect", EFFECTS, ids=lambda effect: type(effect).__name__)
@pytest.mark.sampled(4)
def test_effect_returns_encodable_result_when_one_field_is_malformed(effect):
    """The other fields stay valid, so that the effect gets far enough to read the malformed one."""

    async def try_every_field():
        for key, value in itertools.product(LIKELY, ODDITIES):
            odd = world(OddHost({key: value}, 0), 1)
            async with asyncio.timeout(20):
                result = await perform(effect, odd)
            assert dumps(Replied(1, effect, result)), (key, value)
            assert result.evidence.sentence, (key, value)

    asyncio.run(try_every_field())


@BOUNDED
@given(effect=st.sampled_from(EFFECTS), said=SAID, status=st.sampled_from([0, 1, 3, 5, 124]))
@pytest.mark.long
def test_effect_returns_encodable_result_when_many_fields_are_malformed(effect, said, status):
    async def run():
        async with asyncio.timeout(20):
            return await perform(effect, world(OddHost(said, status), 1))

    assert dumps(asyncio.run(run()))


@pytest.fixture(scope="module")
def server():
    odd = OddServer()
    yield odd
    odd.close()


@BOUNDED
@given(ODD)
@example(b"HTTP/1.1 400 Bad Request\r\n\r\n")
@example(b"R\xff\xff\xff\xff")
@example(message(b"E", b"SFATAL\x00C\xff\xff\xff\x00M\xff\x00\x00"))
@pytest.mark.long
def test_non_postgresql_reply_is_a_failed_probe(server, said):
    server.says = said

    async def probe():
        address = SqlAddress("127.0.0.1", server.port, "u", "d", lambda: "x", "disable")
        async with asyncio.timeout(10):
            return await connect(address, monotonic, 2.0)

    look, session = asyncio.run(probe())
    assert session is None
    assert not look.ok
    assert math.isfinite(look.ended_at)
    assert dumps(look)


@pytest.mark.long
@BOUNDED
@given(ODD)
@example(b"")
@example(message(b"E", b"SERROR\x00CXXXXX\x00Mno\x00\x00"))
@pytest.mark.campaign
def test_malformed_reply_after_login_fails_promote_and_confirm(server, said):
    server.says = LOGGED_IN + said

    async def run():
        context = world(OddHost({}, 0), server.port)
        effects = (Promote(PG2, PROOF, AT, EPOCH), Confirm(PG2, ONE))
        async with asyncio.timeout(20):
            return [await perform(effect, context) for effect in effects]

    for result in asyncio.run(run()):
        assert type(result).__name__ in ("EffectFailed", "StillAlive")
        assert dumps(result)
