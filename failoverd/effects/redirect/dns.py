"""A DNS name with a low TTL as a redirect target. It is slow, as clients and resolvers cache it."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from failoverd.config import models as section
from failoverd.core.facts.addresses import canonical_address
from failoverd.core.facts.cluster import NodeName
from failoverd.core.state.effects import Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from failoverd.transport.dns import DnsFailed, addresses
from failoverd.transport.dns import lead as update

Found = TypeVar("Found")


async def _asked(doing: Awaitable[Found], command: str, attempt: RedirectAttempt) -> Found:
    began = attempt.world.monotonic()
    try:
        return await doing
    except DnsFailed as error:
        attempt.note(command, str(error), began)
        raise RedirectFailed(str(error)) from None


@dataclass(frozen=True, slots=True)
class DnsName(RedirectTarget):
    """A DNS name whose only address record points at the primary."""

    config: section.Dns
    addresses: Mapping[NodeName, tuple[str, int]]

    async def look(self, attempt: RedirectAttempt) -> TargetReport:
        """Query the zone's own name server. What resolvers still cache is unknown."""
        began = attempt.world.monotonic()
        name = f"{self.config.record}.{self.config.zone}"
        found = await _asked(addresses(self.config), f"query {name}", attempt)
        server = self.config.server
        attempt.note(f"query {name} at {server}", " ".join(found) or "no address", began)
        nodes = {canonical_address(host): node for node, (host, _) in self.addresses.items()}
        found = [canonical_address(one) for one in found]
        known = frozenset(nodes[one] for one in found if one in nodes)
        where = known if all(one in nodes for one in found) else frozenset[NodeName]()
        return attempt.seen(began, where, f"{name} is {' and '.join(found) or 'nowhere'}")

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        began, (address, _) = attempt.world.monotonic(), self.addresses[effect.primary]
        name = f"{self.config.record}.{self.config.zone}"
        command = f"update {name} {self.config.ttl} {address} at {self.config.server}"
        await _asked(update(self.config, address), command, attempt)
        attempt.note(command, "done", began)
        return ""
