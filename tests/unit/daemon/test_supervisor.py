"""Reloading the configuration, and detecting changes that have not been reloaded."""

import asyncio
from contextlib import closing
from dataclasses import replace

import pytest

from failoverd import clock
from failoverd.config.load import load
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import Arming, Phase
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import Epoch
from failoverd.core.policy import NodePolicy, Policy
from failoverd.core.readiness.survey import DaemonHostReadiness, Findings
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Watching
from failoverd.daemon.cluster_setup import ClusterSetup
from failoverd.daemon.configuration_changes import ConfigurationFile
from failoverd.daemon.leadership.interface import Leadership
from failoverd.daemon.poll_schedule import LoopLag, PollBudget, SharedResources
from failoverd.daemon.supervisor import Supervisor
from failoverd.effects.context import Node
from failoverd.journal.store import Journal
from failoverd.transport.host import Call, HostAnswer
from failoverd.transport.postgres import SqlAddress
from failoverd.transport.ssh import SshConnectionPool
from tests.support.builders import PG1
from tests.support.config_files import SHORT
from tests.support.lease import fencing_cluster, leased_cluster
from tests.support.scripted_host import HostWithLanes
from tests.support.unattended import UNATTENDED
from tests.support.waiting import until

ADDRESS = SqlAddress("127.0.0.1", 1, "failoverd", "postgres", lambda: None, "disable")
POLICY = Policy(nodes={PG1: NodePolicy("127.0.0.1", 1)}, interval_s=0.1)


class Host(HostWithLanes):
    """A host on which actions hang if `hangs` is set. Probes always return."""

    def __init__(self, *, hangs):
        super().__init__()
        self.hangs = hangs
        self.looks = 0
        self.acts = 0

    async def call(self, verb, arguments, *, timeout_s, data=None):
        assert timeout_s
        if verb == "dead_man_status":
            self.acts += 1
            if self.hangs:
                await asyncio.sleep(3600)
        self.looks += 1
        return HostAnswer(Outcome.LOST, None, {}, CommandRun(PG1, verb, "", 0.0))

    def set_priority(self, priority):
        pass


class NullListener:
    """Ignores every call."""

    def __getattr__(self, name):
        return lambda *_, **__: None


def pending_disarm():
    """Return a machine that has to disarm a dead-man switch, whatever the probes show."""
    armed = Arming(PG1, frozenset(), 5.0, Epoch(1), Phase.DISARMING, 1)
    return replace(Machine(epoch=Epoch(1)), dead_man=armed)


@pytest.mark.timeout(60)
async def test_reload_does_not_wait_for_action_on_hung_host(tmp_path):
    journal = Journal(tmp_path)
    shared = SharedResources(LoopLag(), PollBudget(), SshConnectionPool(clock.monotonic))
    before, after = Host(hangs=True), Host(hangs=False)
    nodes = {PG1: Node(PG1, before, ADDRESS, {})}
    begin, alone = ClusterSetup(POLICY, nodes, {}), Leadership(journal, "main")
    supervisor = Supervisor(
        "main", begin, pending_disarm(), alone, NullListener(), shared, Findings
    )
    running = asyncio.create_task(supervisor.run())
    async with asyncio.timeout(25):
        await until(lambda: before.acts and before.looks, "the first one is acted on and looked at")
        supervisor.reload(ClusterSetup(POLICY, {PG1: Node(PG1, after, ADDRESS, {})}, {}))
        await until(lambda: after.looks and after.acts, "so is the second one")
        supervisor.request_stop()
        await running
    assert before.acts == 1
    journal.close()


@pytest.mark.timeout(60)
async def test_first_probes_are_diagnosed_without_waiting_for_a_second_poll(tmp_path):
    journal = Journal(tmp_path)
    shared = SharedResources(LoopLag(), PollBudget(), SshConnectionPool(clock.monotonic))
    nodes = {PG1: Node(PG1, Host(hangs=False), ADDRESS, {})}
    setup = ClusterSetup(replace(POLICY, interval_s=86400.0), nodes, {})
    machine = Machine(memory=replace(Machine().memory, primary=PG1))
    listener, states = NullListener(), []
    listener.stepped = lambda step: states.append(step.before.state)
    supervisor = Supervisor(
        "main", setup, machine, Leadership(journal, "main"), listener, shared, Findings
    )
    running = asyncio.create_task(supervisor.run())
    await until(lambda: Watching() in states, "the primary is diagnosed")
    supervisor.request_stop()
    await running
    journal.close()


@pytest.fixture
def supervising(tmp_path):
    """Return a factory for a supervisor with silent hosts, and for its setup."""

    def create(machine):
        shared = SharedResources(LoopLag(), PollBudget(), SshConnectionPool(clock.monotonic))
        nodes = {name: Node(name, Host(hangs=False), ADDRESS, {}) for name in UNATTENDED.nodes}
        setup, alone = ClusterSetup(UNATTENDED, nodes, {}), Leadership(journal, "main")
        return Supervisor("main", setup, machine, alone, NullListener(), shared, Findings), setup

    with closing(Journal(tmp_path)) as journal:
        yield create


async def test_stop_in_the_middle_of_a_reload_still_probes_the_primary(supervising):
    supervisor, setup = supervising(leased_cluster().restarted(10).machine)
    supervisor.reload(setup)
    asyncio.get_running_loop().call_soon(supervisor.request_stop)
    await supervisor.run()
    assert supervisor.machine.view.report(PG1).round > 0
    assert supervisor.machine.dead_man.can_prove


async def test_reload_does_not_cut_the_last_probe_short(supervising):
    supervisor, setup = supervising(leased_cluster().restarted(10).machine)
    asyncio.get_running_loop().call_soon(supervisor.reload, setup)
    asyncio.get_running_loop().call_soon(supervisor.request_stop)
    await supervisor.run()
    assert supervisor.machine.dead_man.can_prove


class AnsweringHost(Host):
    """A host that reports its clock, and records the verbs."""

    def __init__(self):
        super().__init__(hangs=False)
        self.verbs = []

    async def call(self, verb, arguments, **_):
        self.verbs.append(verb)
        reply = "begin=nonce\nboot_id=boot\nuptime=5000\nnonce=nonce"
        return Call(PG1, verb, arguments, "nonce").answer(0, reply, 0.0)


@pytest.mark.parametrize("is_sized", [True, False])
async def test_restarting_daemon_leaves_a_full_renewal_behind(supervising, monkeypatch, is_sized):
    """The keeper takes over only once the daemon has exited, and cannot end a suspension."""
    machine, host = leased_cluster().machine, AnsweringHost()
    machine = replace(machine, dead_man=replace(machine.dead_man, is_sized=is_sized))
    supervisor, setup = supervising(machine)
    setup.nodes[PG1] = Node(PG1, host, ADDRESS, {})
    monkeypatch.setattr(supervisor._renewals, "run", asyncio.Event().wait)
    asyncio.get_running_loop().call_soon(lambda: supervisor.request_stop(is_restart=True))
    await supervisor.run()
    assert host.verbs.count("dead_man_renew") == is_sized


async def test_former_leader_stops_preparing_for_a_redirect(supervising):
    supervisor, _ = supervising(fencing_cluster().machine)
    is_expected = supervisor._target_probes._is_redirect_expected
    is_expected.set()
    supervisor._follow(None)
    assert not is_expected.is_set()


async def test_changed_configuration_file_is_reported_with_command_to_apply_it(tmp_path):
    path, key = tmp_path / "config.yaml", tmp_path / "key"
    key.touch(0o600)
    key.write_text("a key")
    short = SHORT.replace("/key", str(key)).replace("/known", str(key))
    path.write_text(short)
    file, ours = ConfigurationFile(path, load(path)), DaemonHostReadiness()
    assert await file.compare("main", ours) == ours
    for text, problem, command in (
        (f"{short}    failover: {{cooldown: 7m}}\n", "not in effect yet", "failoverd reload"),
        (f"{short}daemon: {{listen: '127.0.0.1:9'}}\n", "not in effect yet", "systemctl restart"),
        (f"{short}nonsense: 1\n", "is now invalid", "check"),
    ):
        path.write_text(text)
        readiness = await file.compare("main", ours)
        assert problem in readiness.not_in_force
        assert command in readiness.reload
    path.write_text(f"{short}# a remark\n")
    assert await file.compare("main", ours) == ours
