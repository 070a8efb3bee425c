"""A virtual IP address as a redirect target. Only the primary's host may hold it.

The address is removed from every other host that responds. If a host does not respond, the new host
first probes the network for the address (RFC 5227). If a host responds but cannot release the
address, the redirect fails.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.config import models as section
from failoverd.core.facts.cluster import NodeName, Outcome
from failoverd.core.state.effects import Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from failoverd.transport.host import HostAnswer


def _has(answer: HostAnswer) -> bool:
    return answer.done and answer.field("verdict") == "here"


def _why(answer: HostAnswer) -> str:
    if answer.outcome is not Outcome.OK:
        return f"its host does not answer ({answer.outcome})"
    return answer.field("reason") or f"exit status {answer.exit_status}"


@dataclass(frozen=True, slots=True)
class VirtualIp(RedirectTarget):
    """An IP address that is assigned only to the primary's host."""

    config: section.VirtualIp

    async def look(self, attempt: RedirectAttempt) -> TargetReport:
        began = attempt.world.monotonic()
        seen = await self._everywhere(attempt)
        here = {node for node, answer in seen.items() if _has(answer)}
        untold = {node for node in here if seen[node].field("announced") == "no"}
        asked = [node for node, answer in seen.items() if answer.done]
        if not asked:
            raise RedirectFailed("no host can be asked who has it")
        silent = [f"{node} ({_why(one)})" for node, one in sorted(seen.items()) if not one.done]
        unknown = f"; not known of {' and '.join(silent)}" if silent else ""
        neighbours = "; its neighbours have not been told yet" if untold else ""
        who = " and ".join(sorted(here)) or "nobody"
        said = f"{who} has {self.config.address}{neighbours}{unknown}"
        return attempt.seen(began, frozenset(here - untold), said)

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        primary = effect.primary
        seen = await self._everywhere(attempt)
        if not seen[primary].done:
            raise RedirectFailed(f"{primary} cannot take it: {_why(seen[primary])}")
        unknown = [node for node, answer in seen.items() if not answer.done]
        for node in [n for n, answer in seen.items() if n != primary and _has(answer)]:
            right = attempt.of_an_act(effect, seen[node])
            removed = await self._call(node, attempt, mode="remove", ask="no", **right)
            if not removed.done:
                raise RedirectFailed(f"{node} still has it: {_why(removed)}")
        fresh = await self._call(primary, attempt, mode="look") if unknown else seen[primary]
        right, ask = attempt.of_an_act(effect, fresh), "yes" if unknown else "no"
        added = await self._call(primary, attempt, mode="add", ask=ask, **right)
        if not added.done:
            raise RedirectFailed(f"{primary} could not take it: {_why(added)}")
        return ""

    async def _everywhere(self, attempt: RedirectAttempt) -> Mapping[NodeName, HostAnswer]:
        names = sorted(attempt.world.nodes)
        answers = await asyncio.gather(*(self._call(node, attempt, mode="look") for node in names))
        return dict(zip(names, answers, strict=True))

    async def _call(self, node: NodeName, attempt: RedirectAttempt, **more: str) -> HostAnswer:
        there = attempt.world.nodes[node]
        known = {
            "system_identifier": attempt.world.memory.system_identifier or "",
            "state_dir": there.arguments.get("state_dir", ""),
            "address": self.config.address,
            "interface": self.config.interfaces.get(node, self.config.interface),
            "root": " ".join(self.config.become),
        }
        return await attempt.call(there.host, "virtual_ip", {**known, **more})
