"""Plans that replace a node's data name the backup servers that stream from it."""

from failoverd.core.diagnosis.consumer_slots import RETAINING_SLOT
from failoverd.core.facts.cluster import GateState, Slot
from failoverd.observability.consumer_warnings import lost_slot_warnings
from tests.support.builders import PAIR, healthy, streaming
from tests.support.reported import reported


def test_only_the_slots_of_consumers_are_named():
    slots = tuple(Slot(name, False, "reserved", 2**20) for name in ("vault", "pg1", RETAINING_SLOT))
    status = reported(PAIR, GateState.NONE).sees(healthy(), streaming(slots=slots)).status()
    assert list(lost_slot_warnings(status, "pg1", "the rebuild")) == []
    (warning,) = lost_slot_warnings(status, "pg2", "the rebuild")
    assert "the rebuild takes the slot vault on pg2 from its consumer" in warning
    assert "disconnected" in warning
