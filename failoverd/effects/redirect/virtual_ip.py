"""A virtual IP address as a redirect target. Only the primary's host may hold it.

The address is removed from every other host that responds. If a host does not respond, the new host
first probes the network for the address (RFC 5227). If a host responds but cannot release the
address, the redirect fails.
"""

import asyncio
import logging
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from failoverd.config import redirect_section as section
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from failoverd.transport.host import HostAnswer

LOST_HOST_TIMEOUT_S = 0.25
"""How long applications wait for a probe of a host that is presumed to be lost."""

UNUSED_FOR_S = 2.5
"""How long an unanswered ARP probe counts. The next one ends just over 2 s later."""


def _has_address(answer: HostAnswer) -> bool:
    return answer.done and answer.field("verdict") == "here"


def _failure_text(answer: HostAnswer) -> str:
    if answer.outcome is not Outcome.OK:
        return f"the node's host did not respond ({answer.outcome.words})"
    return answer.field("reason") or (
        f"the host program ended with exit status {answer.exit_status}"
    )


@dataclass(frozen=True, slots=True)
class VirtualIp(RedirectTarget):
    """An IP address that is assigned only to the primary's host."""

    config: section.VirtualIp
    limited_to: frozenset[NodeName] = frozenset()
    """The nodes of the address's site, if it has one. No other node is given the address."""
    _unused_until: dict[NodeName, float] = field(default_factory=dict, init=False, compare=False)
    """For each node whose host has probed the network in advance, when that result expires."""

    def can_be_on(self, node: NodeName | None) -> bool:
        return not self.limited_to or node in self.limited_to

    async def look(self, attempt: RedirectAttempt) -> TargetReport:
        began = attempt.context.monotonic()
        answers = await self._probe_all_hosts(attempt)
        attempt.probes, attempt.probed_at = {str(n): a for n, a in answers.items()}, began
        holders = {node for node, answer in answers.items() if _has_address(answer)}
        unannounced = {node for node in holders if answers[node].field("announced") == "no"}
        responded = [node for node, answer in answers.items() if answer.done]
        if not responded and self.can_be_on(attempt.context.memory.primary):
            raise RedirectFailed("could not check any host for the virtual IP")
        failures = [
            f"{node} ({_failure_text(answer)})"
            for node, answer in sorted(answers.items())
            if not answer.done
        ]
        unknown = f"; could not check {' and '.join(failures)}" if failures else ""
        pending = (
            "; the virtual IP has not been announced on the network yet" if unannounced else ""
        )
        if any(answers[node].field("displaces") for node in holders):
            pending = "; it must be added again, because it has become the host's main address"
        names = " and ".join(sorted(holders)) or "no host"
        sentence = f"{self.config.address} is on {names}{pending}{unknown}"
        is_idle = not self.can_be_on(attempt.context.memory.primary)
        # A second holder answers for the address whether or not it has announced it.
        counted = holders if is_idle or len(holders) > 1 else holders - unannounced
        report = attempt.seen(began, frozenset(counted), sentence)
        return replace(report, limited_to=self.limited_to)

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        """Move the address, on the basis of the probe with which the attempt began."""
        primary, context = effect.primary, attempt.context
        answers = {NodeName(node): answer for node, answer in attempt.probes.items()}
        if self.can_be_on(primary) and not answers[primary].done:
            raise RedirectFailed(
                f"cannot add the virtual IP to {primary}: {_failure_text(answers[primary])}"
            )
        unknown = {node for node, answer in answers.items() if not answer.done}
        holder = primary if self.can_be_on(primary) else None
        for node in [n for n, answer in answers.items() if n != holder and _has_address(answer)]:
            # A client that connects while no host has the address waits a second for its next try.
            context.nodes[primary].host.open_ahead(attempt.timeout_s)
            removed = await self._change(node, effect.epoch, attempt, mode="remove", ask="no")
            for arguments in removed.fields.get("not_restored", ()):
                logging.getLogger(__name__).error(
                    "Linux removed another address from %s together with the virtual IP. To restore"
                    " it, run there as root: ip addr add %s dev %s",
                    node, arguments, self.interface_of(node),
                )  # fmt: skip
            if not removed.done:
                raise RedirectFailed(
                    f"could not remove the virtual IP from {node}: {_failure_text(removed)}"
                )
        if holder is None:
            return ""
        if context.monotonic() < self._unused_until.pop(primary, 0.0):
            unknown -= context.presumed_lost
        ask = "yes" if unknown else "no"
        added = await self._change(primary, effect.epoch, attempt, mode="add", ask=ask)
        if not added.done:
            raise RedirectFailed(
                f"could not add the virtual IP to {primary}: {_failure_text(added)}"
            )
        return ""

    async def _change(
        self, node: NodeName, epoch: Epoch, attempt: RedirectAttempt, **extra: str
    ) -> HostAnswer:
        probe = attempt.recent_probe(node) or await self._call(node, attempt, mode="look")
        if not probe.done:
            return probe
        return await self._call(node, attempt, **extra, **attempt.of_an_act(epoch, probe))

    async def anticipate(self, attempt: RedirectAttempt) -> None:
        """Probe the network for the address from each host that may be given it."""
        context = attempt.context

        async def probe_network(node: NodeName) -> None:
            answer = await self._call(node, attempt, mode="look", ask="ahead")
            is_unused = answer.done and answer.field("unused") == "yes"
            self._unused_until[node] = context.monotonic() + UNUSED_FOR_S if is_unused else 0.0

        reached = (node for node in context.nodes if context.view.report(node).host.look.ok)
        await asyncio.gather(*map(probe_network, filter(self.can_be_on, reached)))

    def interface_of(self, node: NodeName) -> str:
        return self.config.interfaces.get(node, self.config.interface)

    async def inspect(self, node: NodeName, attempt: RedirectAttempt) -> HostAnswer:
        """Ask a node's host whether it could add and remove the virtual IP.

        This changes nothing.
        """
        port = str(attempt.context.nodes[node].address.port)
        return await self._call(node, attempt, mode="look", port=port)

    async def _probe_all_hosts(self, attempt: RedirectAttempt) -> Mapping[NodeName, HostAnswer]:
        """Ask the site's hosts, and the primary, which may have had its site changed."""
        context = attempt.context
        strays = [] if self._is_shared(attempt) else [context.memory.primary]
        nodes = sorted(node for node in context.nodes if self.can_be_on(node) or node in strays)
        answers = await asyncio.gather(*(self._probe(node, attempt) for node in nodes))
        return {
            node: answer
            for node, answer in zip(nodes, answers, strict=True)
            if self.can_be_on(node) or _has_address(answer)
        }

    async def _probe(self, node: NodeName, attempt: RedirectAttempt) -> HostAnswer:
        if node in attempt.context.presumed_lost:
            attempt = replace(attempt, timeout_s=LOST_HOST_TIMEOUT_S)
        return await self._call(node, attempt, mode="look")

    def _is_shared(self, attempt: RedirectAttempt) -> bool:
        """Return whether another target has the same address, as separate networks allow."""
        targets = attempt.context.targets.values()
        addresses = [
            t.config.address.partition("/")[0] for t in targets if isinstance(t, VirtualIp)
        ]
        return addresses.count(self.config.address.partition("/")[0]) > 1

    async def _call(self, node: NodeName, attempt: RedirectAttempt, **extra: str) -> HostAnswer:
        connection = attempt.context.nodes[node]
        arguments = {
            "system_identifier": attempt.context.memory.system_identifier or "",
            "state_dir": connection.arguments.get("state_dir", ""),
            "address": self.config.address,
            "interface": self.interface_of(node),
            "root": " ".join(self.config.become),
        }
        return await attempt.call(connection.host, "virtual_ip", {**arguments, **extra})

    async def close(self, effect: CloseTarget, attempt: RedirectAttempt) -> str:
        """Remove the address for a hold. A lost host is probed again when it returns."""
        node = effect.primary
        if not self.can_be_on(node):
            return f"{self.config.address} belongs to another site"
        answer = await self._call(node, attempt, mode="look")
        if answer.outcome is not Outcome.OK and not attempt.context.view.report(node).heard:
            return f"{node} does not respond"
        if _has_address(answer):
            action = attempt.of_an_act(effect.epoch, answer)
            answer = await self._call(node, attempt, mode="remove", ask="no", **action)
        if not answer.done:
            why = _failure_text(answer)
            raise RedirectFailed(f"could not remove the virtual IP from {node}: {why}")
        return f"{self.config.address} is not on {node}"
