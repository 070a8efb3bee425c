"""The order and timing of the fencing methods, and the advice for fencing by hand."""

import asyncio
from dataclasses import replace

import pytest

from failoverd import clock
from failoverd.config import models
from failoverd.config.models import OwnCommand
from failoverd.core.facts.dead_man import HOLD_MARGIN_S, HOLD_S, Arming, Phase, Renewals
from failoverd.core.facts.values import Epoch, Instant
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import Fenced
from failoverd.effects import fence
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.fence import advice, commands
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import PG1, PG2, cut_off, gone, proof, watching
from tests.support.node_config import node

FENCE = Fence(PG1, StopMode.IMMEDIATE, Epoch(2))


def unreachable_node(name):
    """Return a node at an address where nothing listens."""
    address = SqlAddress(
        "127.0.0.1", 1, "failoverd", "postgres", lambda: None, "disable", None, "test"
    )
    return Node(name, LocalHost(name, clock.monotonic), address, {"data_dir": "/nowhere"})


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
    machine = watching().machine
    context = EffectContext(
        {PG1: unreachable_node(PG1), PG2: unreachable_node(PG2)},
        machine.memory, machine.view, StepLimits(), clock.monotonic, lambda: now, 0.2,
        arming=Arming(
            PG1, frozenset({PG2}), 5.0, Epoch(2), Phase.ARMED, 1, name="first", lease=True
        ),
        renewals=Renewals(now, "first", Instant(now - usable_s + 0.05)),
    )  # fmt: skip
    rungs = (OwnCommand.model_construct(), models.DeadMan.model_construct())
    nodes = {**context.nodes, PG1: replace(context.nodes[PG1], rungs=rungs)}
    result = asyncio.run(fence.fence(FENCE, replace(context, nodes=nodes)))
    assert isinstance(result, Fenced)
    assert tried == ["command", "dead_man"]


@pytest.mark.parametrize(("doubted_s", "timeout_s"), [(1.0, 0.5), (2.4, 0.35), (2.75, 0.25)])
def test_silent_host_is_probed_only_until_the_threshold_has_passed(doubted_s, timeout_s):
    machine = watching().sees(gone(), cut_off()).machine
    now = machine.memory.doubt.since + doubted_s
    context = EffectContext(
        {}, machine.memory, machine.view, StepLimits(), lambda: now, lambda: now, 1.0,
        threshold_s=3.0,
    )  # fmt: skip
    rungs = (models.Stop.model_construct(), models.DeadMan.model_construct())
    primary = replace(unreachable_node(PG1), rungs=rungs)
    assert fence._probe_timeout_s(FENCE, context, primary) == pytest.approx(timeout_s)


# The advice matches how the server is managed.


@pytest.mark.parametrize(
    ("postgres", "stop"),
    [
        ("", "/usr/bin/pg_ctl -D /data stop -m immediate"),
        ("      service: postgresql-17", "sudo systemctl stop postgresql-17"),
        ("      debian_cluster: 15/main", "pg_ctlcluster 15 main stop -m immediate"),
        ("      stop_command: [/opt/stop it]", "'/opt/stop it'"),
        ("      stop_command: [/opt/pg, -p, s3cret]", "/usr/bin/pg_ctl -D /data stop -m immediate"),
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
