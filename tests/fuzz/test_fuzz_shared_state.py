"""A daemon never promotes a standby merely because the state that it reads from etcd says so.

Anyone with write access to etcd can store a well-formed state. The daemon must not trust a fence
proof in that state, and values that do not match the configuration must not crash it.
"""

import json
import random
from typing import Any

import pytest

from failoverd.core.facts.values import Instant
from failoverd.core.state.daemon_restart import follower_machine, restore_machine, take_over_machine
from failoverd.core.state.effects import Promote
from failoverd.core.state.events import DeadlinePassed, Observed
from failoverd.core.state.machine import Machine
from failoverd.daemon.leadership.etcd_records import read_shared
from failoverd.journal.codec import RecordError, dumps
from failoverd.transport.etcd import KeyValue
from tests.fuzz.journals import journaled  # noqa: F401 - a fixture
from tests.support.builders import Daemon, crashed, cut_off, dead, gone, healthy, streaming, view

MACHINES = 400
ODD = (None, "pg1", "pg2", "pg9", "", 0, 7, -1, 1e9, -5.0, True, "0/0", 2**60, [], {})
SIGHTS = ((healthy(), streaming()), (dead(), cut_off()), (gone(), cut_off()), (gone(), gone()))
OWN = crashed().machine
AT = Instant(200.0)


def mutate(rng: random.Random, record: Any) -> None:
    """Replace one value, at a random depth, in place."""
    here, key = record, None
    while isinstance(here, dict | list) and here:
        key = rng.choice(sorted(here) if isinstance(here, dict) else range(len(here)))
        if not isinstance(here[key], dict | list) or rng.random() < 0.25:
            break
        here = here[key]
    if isinstance(here, dict | list) and here:
        here[key] = rng.choice(ODD)


def shared(rng: random.Random, record: Any) -> Machine | None:
    for _ in range(rng.randint(1, 2)):
        mutate(rng, record)
    document = {"version": 1, "group": "c0ffee", "terms_from": 3, "machine": json.dumps(record)}
    try:
        return read_shared(KeyValue(json.dumps(document), 1, 1, 0)).machine
    except RecordError:
        return None


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.campaign
def test_mutated_shared_machine_never_causes_promotion_without_fence(
    journaled,  # noqa: F811
    seed,
):
    rng = random.Random(seed)
    read = 0
    for _ in range(MACHINES):
        machine = shared(rng, json.loads(rng.choice(journaled)))
        if machine is None:
            continue
        read += 1
        assert dumps(follower_machine(machine, OWN, AT))
        resumed = rng.choice([restore_machine(machine, AT), take_over_machine(machine, OWN, AT)])
        daemon = Daemon(machine=resumed, at=AT)
        for _ in range(6):
            primary, standby = rng.choice(SIGHTS)
            daemon.at += rng.choice([0.21, 1.0, 40.0])
            daemon.happens(Observed(view(primary, standby, None, daemon.at))).happens(
                DeadlinePassed()
            )
            assert dumps(daemon.machine)
            assert not [effect for effect in daemon.asks if isinstance(effect, Promote)]
    assert read > MACHINES / 10
