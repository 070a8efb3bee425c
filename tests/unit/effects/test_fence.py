"""The `dead_man` rung when it has no proof, and the advice for fencing by hand."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import Epoch, Instant
from failoverd.core.facts.dead_man import Arming, DeadMan, HostClockReading, Phase, ServerRun
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Fence, StopMode
from failoverd.effects import fence as rung
from failoverd.effects.context import Attempt, EffectContext, Node
from failoverd.effects.fence import AfterNoProof, NoProof, advice, commands
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import PG1, PG2, PG3, watching
from tests.support.node_config import node

FENCE = Fence(PG1, StopMode.IMMEDIATE, Epoch(2))
LIFE = ServerRun("boot", 10, "1700000000")


def nobody(name):
    """Return a node at an address where nothing listens."""
    address = SqlAddress(
        "127.0.0.1", 1, "failoverd", "postgres", lambda: None, "disable", None, "test"
    )
    return Node(name, LocalHost(name, clock.monotonic), address, {"data_dir": "/nowhere"})


def armed(life=LIFE, standby=PG2):
    now = Instant(clock.boottime())
    arming = Arming(PG1, frozenset({standby}), 5.0, Epoch(2), Phase.ARMED, 1)
    return DeadMan(arming, life, now, now, HostClockReading(life.boot_id, 1000.0, now, now))


def world(dead_man):
    machine = watching().machine
    return EffectContext(
        {PG1: nobody(PG1), PG2: nobody(PG2)}, machine.memory, machine.view, StepLimits(),
        clock.monotonic, clock.boottime, 0.2, dead_man=dead_man,
    )  # fmt: skip


def answer(dead_man):
    attempt = Attempt(world(dead_man), PG1, "no_proof", FENCE.epoch)
    with pytest.raises(NoProof) as failed:
        asyncio.run(rung.dead_man_expired(FENCE, attempt))
    return failed.value


def test_without_an_arming_of_this_process_there_is_none_however_long_it_waits():
    said = answer(None)
    assert said.goes is AfterNoProof.VOID
    assert "its dead-man was off" in str(said)


@pytest.mark.parametrize(
    "life", [replace(LIFE, boot_id="another"), replace(LIFE, postmaster_started="1700000500")]
)
def test_for_another_boot_or_another_start_there_is_none(life):
    said = answer(armed(life))
    assert said.goes is AfterNoProof.VOID
    assert "restarted after its dead-man" in str(said)


def test_a_named_standby_that_does_not_answer_might_answer_the_dead_man(monkeypatch):
    monkeypatch.setattr(rung, "FROZEN_WITHIN_S", 0.3)
    said = answer(armed())
    assert said.goes is AfterNoProof.ON
    assert str(said) == "pg2 does not answer, and may keep its dead-man from stopping it"


def test_a_named_standby_that_is_not_configured_any_more_is_not_frozen(monkeypatch):
    monkeypatch.setattr(rung, "FROZEN_WITHIN_S", 0.0)
    said = answer(armed(standby=PG3))
    assert "pg3 is not in the configuration any more" in str(said)


# The advice matches how the server is managed.


@pytest.mark.parametrize(
    ("postgres", "stop"),
    [
        ("", "/usr/bin/pg_ctl -D /data stop -m immediate"),
        ("      service: postgresql-17", "sudo systemctl stop postgresql-17"),
        ("      debian_cluster: 15/main", "sudo pg_ctlcluster 15 main stop -m immediate"),
        ("      stop_command: [/opt/pg, stop, it now]", "/opt/pg stop 'it now'"),
        (
            "      become: sudo -n -u postgres",
            "sudo -n -u postgres /usr/bin/pg_ctl -D /data stop -m immediate",
        ),
    ],
)
def test_it_is_stopped_by_hand_as_it_is_run(tmp_path, postgres, stop):
    assert commands(node(tmp_path, postgres))[1] == stop


def test_the_guard_comes_first_and_whoever_may_lay_it_is_named(tmp_path):
    told = advice(node(tmp_path))
    assert "as the owner of the data directory: touch /data/standby.signal; " in told
    become = advice(node(tmp_path, "      become: sudo -n -u postgres"))
    assert "(on its host: sudo -n -u postgres touch /data/standby.signal; " in become
    assert become.endswith("/usr/bin/pg_ctl -D /data stop -m immediate)")


def test_what_makes_the_user_the_owner_stands_before_everything_or_for_root_before_a_few(tmp_path):
    become = "      become: sudo -n -u postgres"
    assert node(tmp_path, become).arguments["become"] == ""
    assert node(tmp_path, become, ", user: root").arguments["become"] == "sudo -n -u postgres"
