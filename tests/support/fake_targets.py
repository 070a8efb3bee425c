"""Fake hosts and an effect context for testing redirect targets."""

import time
from dataclasses import dataclass, field

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, Outcome
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import Epoch, Instant, NodeName, SystemIdentifier, TargetName
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Redirect
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.redirect.redirect import redirect
from failoverd.transport.budget import HostBudget
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import PG1, PG2

HOSTS = {PG1: "192.0.2.11", PG2: "192.0.2.12"}
WAY = TargetName("way")
COLUMNS = (
    "# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state srv_uweight srv_iweight"
    " srv_time_since_last_change srv_check_status srv_check_result srv_check_health srv_check_state"
    " srv_agent_state bk_f_forced_id srv_f_forced_id srv_fqdn srv_port srvrecord srv_use_ssl"
    " srv_check_port srv_check_addr srv_agent_addr srv_agent_port"
)


def monotonic() -> Instant:
    return Instant(time.monotonic())


def address(host: str) -> SqlAddress:
    return SqlAddress(host, 5432, "u", "d", lambda: None)


@dataclass
class FakeHost:
    """A database host that may hold the virtual IP and may be unreachable."""

    node: NodeName
    has: bool = False
    answers: bool = True
    keeps: bool = False
    """Whether removing the address fails."""
    announced: str = ""
    unused: str = "yes"
    """The result of an ARP probe in advance. It is empty if a host answers for the address."""
    asked: list[tuple[str, str]] = field(default_factory=list)
    waited_s: float = 0.0
    """The sum of the timeouts of the calls that it has not answered."""
    budget: HostBudget = field(default_factory=HostBudget)

    async def call(self, verb, arguments, *, timeout_s, data=None):
        self.asked.append((arguments["mode"], arguments.get("ask", "")))
        run = CommandRun(self.node, verb, "", 0.0, 0)
        if not self.answers:
            self.waited_s += timeout_s
            return HostAnswer(Outcome.TIMED_OUT, None, {}, run)
        if arguments["mode"] == "remove" and self.keeps:
            return HostAnswer(Outcome.OK, 11, {"reason": ("it is still here",)}, run)
        self.has = {"add": True, "remove": False}.get(arguments["mode"], self.has)
        self.announced = "" if arguments["mode"] == "add" else self.announced
        fields = {"verdict": ("here" if self.has else "absent",), "announced": (self.announced,)}
        fields["unused"] = (self.unused,)
        return HostAnswer(Outcome.OK, 0, {**fields, "boot_id": ("b",), "uptime": ("5.0",)}, run)

    def open_ahead(self, timeout_s):
        pass

    async def close(self):
        pass


def world(target, hosts=None) -> EffectContext:
    hosts = hosts or {name: FakeHost(name) for name in HOSTS}
    nodes = {name: Node(name, hosts[name], address(HOSTS[name]), {}) for name in HOSTS}
    memory = Memory(primary=PG2, system_identifier=SystemIdentifier("7"))
    return EffectContext(
        nodes=nodes,
        memory=memory,
        view=ClusterView({}),
        limits=StepLimits(),
        monotonic=monotonic,
        boottime=monotonic,
        poll_timeout_s=1.0,
        owner="us",
        targets={WAY: target},
        cluster="main",
    )


async def led(target, hosts=None):
    return await redirect(Redirect(PG2, WAY, Epoch(3), 1), world(target, hosts))
