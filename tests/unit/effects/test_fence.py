"""When the dead-man switch does not prove a fence, and the advice for fencing by hand."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from dataclasses import replace

import pytest

from failoverd import clock
from failoverd.config import models
from failoverd.config.models import OwnCommand
from failoverd.core.facts.cluster import CommandRun, Epoch, Instant, Outcome
from failoverd.core.facts.dead_man import (
    HOLD_MARGIN_S,
    HOLD_S,
    Arming,
    DeadMan,
    HostClockReading,
    Phase,
    ServerRun,
)
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import Fenced
from failoverd.effects import fence
from failoverd.effects.context import Attempt, EffectContext, Node
from failoverd.effects.fence import AfterNoProof, NoProof, advice, commands
from failoverd.transport.host import HostAnswer
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import PG1, PG2, PG3, proof, watching
from tests.support.node_config import node

FENCE = Fence(PG1, StopMode.IMMEDIATE, Epoch(2))
LIFE = ServerRun("boot", 10, "1700000000")


def unreachable_node(name):
    """Return a node at an address where nothing listens."""
    address = SqlAddress(
        "127.0.0.1", 1, "failoverd", "postgres", lambda: None, "disable", None, "test"
    )
    return Node(name, LocalHost(name, clock.monotonic), address, {"data_dir": "/nowhere"})


def armed(life=LIFE, standby=PG2):
    now = Instant(clock.boottime())
    arming = Arming(PG1, frozenset({standby}), 5.0, Epoch(2), Phase.ARMED, 1, armed_for=life)
    return DeadMan(arming, life, now, now, HostClockReading(life.boot_id, 1000.0, now, now))


def world(dead_man):
    machine = watching().machine
    return EffectContext(
        {PG1: unreachable_node(PG1), PG2: unreachable_node(PG2)},
        machine.memory, machine.view, StepLimits(),
        clock.monotonic, clock.boottime, 0.2, dead_man=dead_man,
    )  # fmt: skip


def answer(dead_man):
    attempt = Attempt(world(dead_man), PG1, "no_proof", FENCE.epoch)
    with pytest.raises(NoProof) as failed:
        asyncio.run(fence.dead_man_expired(FENCE, attempt))
    return failed.value


def test_dead_man_rung_is_void_if_this_process_never_armed_it():
    failure = answer(None)
    assert failure.goes is AfterNoProof.VOID
    assert "the node's dead-man switch was not armed" in str(failure)


@pytest.mark.parametrize(
    "life", [replace(LIFE, boot_id="another"), replace(LIFE, postmaster_started="1700000500")]
)
def test_dead_man_rung_is_void_after_reboot_or_server_restart(life):
    failure = answer(armed(life))
    assert failure.goes is AfterNoProof.VOID
    assert "restarted after its dead-man" in str(failure)


def test_dead_man_rung_has_no_proof_while_named_standby_is_unreachable(monkeypatch):
    monkeypatch.setattr(fence, "FROZEN_WITHIN_S", 0.3)
    failure = answer(armed())
    assert failure.goes is AfterNoProof.ON
    assert (
        str(failure)
        == "pg2 is not responding, which may keep the dead-man switch from stopping the old primary"
        " (the switch does not fire while a standby still follows that primary)"
    )


def test_dead_man_rung_has_no_proof_if_named_standby_was_removed(monkeypatch):
    monkeypatch.setattr(fence, "FROZEN_WITHIN_S", 0.0)
    failure = answer(armed(standby=PG3))
    assert "pg3 is no longer in the configuration" in str(failure)


class MarkerHost:
    """A standby's host that gives a fixed answer about the dead-man switch's marker."""

    def __init__(self, **fields):
        self.fields = {name: (value,) for name, value in fields.items()}

    async def call(self, verb, arguments, **_):
        assert (verb, arguments["arming"]) == ("dead_man_marker", "m1")
        return HostAnswer(Outcome.OK, 0, self.fields, CommandRun(PG2, verb, "", 0.0, 0))


@pytest.mark.parametrize(
    ("replayed", "marked", "problem"),
    [("true", "1", None), ("true", "0", "had been disarmed"), ("false", "1", "still replaying")],
)
def test_marker_counts_only_if_present_after_all_wal_is_replayed(
    monkeypatch, replayed, marked, problem
):
    monkeypatch.setattr(fence, "REPLAYED_WITHIN_S", 0.0)
    context = world(None)
    standby = replace(context.nodes[PG2], host=MarkerHost(replayed=replayed, marked=marked))
    attempt = Attempt(replace(context, nodes={**context.nodes, PG2: standby}), PG1, "no_proof")
    with pytest.raises(NoProof, match=problem) if problem else nullcontext():
        asyncio.run(fence._check_markers(replace(armed().arming, marker="m1"), attempt))


def test_slow_fence_command_is_cancelled_while_the_dead_man_proof_still_holds(monkeypatch):
    tried = []

    async def try_rung(rung, effect, attempt):
        tried.append(rung.name)
        if isinstance(rung, OwnCommand):
            await asyncio.Event().wait()
        return proof(clock.monotonic())

    monkeypatch.setattr(fence, "_try_rung", try_rung)
    usable_s = HOLD_S - HOLD_MARGIN_S - fence.FROZEN_WITHIN_S - fence.FIRES_WITHIN_S
    now = clock.boottime()
    context = replace(
        world(replace(armed(), acknowledged_at=Instant(now - usable_s + 0.05))),
        boottime=lambda: now,
    )
    rungs = (OwnCommand.model_construct(), models.DeadMan.model_construct())
    nodes = {**context.nodes, PG1: replace(context.nodes[PG1], rungs=rungs)}
    result = asyncio.run(fence.fence(FENCE, replace(context, nodes=nodes)))
    assert isinstance(result, Fenced)
    assert tried == ["command", "dead_man"]


# The advice matches how the server is managed.


@pytest.mark.parametrize(
    ("postgres", "stop"),
    [
        ("", "/usr/bin/pg_ctl -D /data stop -m immediate"),
        ("      service: postgresql-17", "sudo systemctl stop postgresql-17"),
        ("      debian_cluster: 15/main", "pg_ctlcluster 15 main stop -m immediate"),
        ("      stop_command: [/opt/pg, stop, it now]", "/opt/pg stop 'it now'"),
        (
            "      become: sudo -n -u postgres",
            "sudo -n -u postgres /usr/bin/pg_ctl -D /data stop -m immediate",
        ),
    ],
)
def test_manual_stop_command_matches_server_management(tmp_path, postgres, stop):
    assert commands(node(tmp_path, postgres))[1] == stop


def test_advice_creates_standby_signal_first_as_directory_owner(tmp_path):
    text = advice(node(tmp_path))
    assert "as the owner of the data directory: touch /data/standby.signal; " in text
    become = advice(node(tmp_path, "      become: sudo -n -u postgres"))
    assert "(on its host: sudo -n -u postgres touch /data/standby.signal; " in become
    assert become.endswith("/usr/bin/pg_ctl -D /data stop -m immediate)")


def test_become_is_passed_to_host_program_only_for_root_login(tmp_path):
    become = "      become: sudo -n -u postgres"
    assert node(tmp_path, become).arguments["become"] == ""
    assert node(tmp_path, become, ", user: root").arguments["become"] == "sudo -n -u postgres"
