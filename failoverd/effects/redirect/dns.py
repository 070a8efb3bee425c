"""A DNS name with a low TTL as a redirect target. It is slow, as clients and resolvers cache it."""

from collections.abc import Awaitable, Mapping
from dataclasses import dataclass

from failoverd.config import redirect_section as section
from failoverd.core.facts.addresses import canonical_address
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from failoverd.transport.dns import DnsFailed, addresses
from failoverd.transport.dns import lead as update


async def _request[T](operation: Awaitable[T], command: str, attempt: RedirectAttempt) -> T:
    began = attempt.context.monotonic()
    try:
        return await operation
    except DnsFailed as error:
        attempt.note(command, str(error), began)
        raise RedirectFailed(str(error)) from None


@dataclass(frozen=True, slots=True)
class DnsName(RedirectTarget):
    """A DNS name whose only address record points at the primary."""

    config: section.Dns
    addresses: Mapping[NodeName, tuple[str, int]]

    async def look(self, attempt: RedirectAttempt) -> TargetReport:
        """Report which nodes the DNS name points at, according to the zone's own name server.

        Resolvers may still have an older answer cached.
        """
        began = attempt.context.monotonic()
        name = f"{self.config.record}.{self.config.zone}"
        records = await _request(addresses(self.config), f"query {name}", attempt)
        server = self.config.server
        attempt.note(f"query {name} at {server}", " ".join(records) or "no address", began)
        nodes = {canonical_address(host): node for node, (host, _) in self.addresses.items()}
        records = [canonical_address(ip) for ip in records]
        matching = frozenset(nodes[ip] for ip in records if ip in nodes)
        points_at = matching if all(ip in nodes for ip in records) else frozenset[NodeName]()
        return attempt.seen(
            began, points_at, f"{name} resolves to {' and '.join(records) or 'no address'}"
        )

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        began, (address, _) = attempt.context.monotonic(), self.addresses[effect.primary]
        name = f"{self.config.record}.{self.config.zone}"
        command = f"update {name} {self.config.ttl} {address} at {self.config.server}"
        await _request(update(self.config, address), command, attempt)
        attempt.note(command, "done", began)
        return ""
