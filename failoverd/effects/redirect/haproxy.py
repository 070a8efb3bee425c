"""HAProxy as a redirect target, through its runtime API.

HAProxy keeps the server states when failoverd stops. It loses them on a reload unless it saves them
in a state file; the next poll detects that. Source: HAProxy, "Management Guide", 9.3: `set server`,
`show servers state`.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.config import redirect_section as section
from failoverd.core.facts.addresses import same_address
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from failoverd.transport.haproxy import ask

CLOSED = 0x01 | 0x02 | 0x08 | 0x10 | 0x20
"""The bits of HAProxy's `srv_admin_state` that mean that a server gets no traffic.

The others only record that the server was configured as disabled (0x04), or that its DNS name was
changed (0x40). Source: HAProxy, include/haproxy/server-t.h.
"""

RUNNING = (1, 2)
"""The values of HAProxy's `srv_op_state` that mean that a server is starting or running."""

AGENT_CHECKED = 0x04
"""The bit of srv_agent_state that shows that an agent check is enabled."""


@dataclass(frozen=True, slots=True)
class Server:
    """One server of an HAProxy backend, as listed by `show servers state`."""

    name: str
    address: tuple[str, int]
    running: bool
    admitted: bool
    agent: bool


def _same_endpoint(first: tuple[str, int], second: tuple[str, int]) -> bool:
    """Compare two addresses and ports, allowing for HAProxy's own spelling of IPv6 addresses."""
    return first[1] == second[1] and same_address(first[0], second[0])


def _accepts_connections(server: Server) -> bool:
    return server.admitted and server.running


def parse_servers(output: str) -> dict[str, Server]:
    """Parse `show servers state` into servers by name, skipping malformed lines."""
    lines = output.splitlines()
    head = next((line for line in lines if line.startswith("# be_id ")), "")
    columns = head.removeprefix("# ").split()
    servers: dict[str, Server] = {}
    for line in lines:
        row = dict(zip(columns, line.split(), strict=False))
        try:
            servers[row["srv_name"]] = Server(
                row["srv_name"],
                (row["srv_addr"], int(row["srv_port"])),
                running=int(row["srv_op_state"]) in RUNNING,
                admitted=not int(row["srv_admin_state"]) & CLOSED,
                agent=bool(int(row["srv_agent_state"]) & AGENT_CHECKED),
            )
        except KeyError, ValueError:
            continue
    return servers


@dataclass(frozen=True, slots=True)
class Haproxy(RedirectTarget):
    """An HAProxy backend with one server per node, or a single server whose address is changed."""

    config: section.Haproxy
    addresses: Mapping[NodeName, tuple[str, int]]

    @property
    def servers(self) -> Mapping[NodeName, str]:
        """HAProxy's server name for each node. Empty if a single server is used for all."""
        named = {node: self.config.servers.get(node, node) for node in self.addresses}
        return {} if self.config.server else named

    def _path(self, server: str) -> str:
        """Return the `backend/server` name that runtime commands expect."""
        return f"{self.config.backend}/{server}"

    async def look(self, attempt: RedirectAttempt) -> TargetReport:
        began = attempt.context.monotonic()
        servers = await self.listed_servers(attempt)
        if self.config.server:
            return attempt.seen(began, *self._by_address(servers))
        open_to = {n for n, name in self.servers.items() if _accepts_connections(servers[name])}
        names = " and ".join(sorted(self.servers[n] for n in open_to)) or "no server"
        down = [
            f"{server.name} is enabled, but HAProxy's own check reports it down"
            for server in (servers[name] for name in self.servers.values())
            if server.admitted and not server.running
        ]
        sentence = "; ".join((f"backend {self.config.backend} routes to {names}", *down))
        return attempt.seen(began, frozenset(open_to), sentence)

    def _by_address(self, servers: Mapping[str, Server]) -> tuple[frozenset[NodeName], str]:
        server = servers[self.config.server or ""]
        at = {n for n, address in self.addresses.items() if _same_endpoint(address, server.address)}
        where = f"{self._path(server.name)} at {server.address[0]}:{server.address[1]}"
        if _accepts_connections(server):
            return frozenset(at), f"{where} accepts connections"
        why = (
            "HAProxy's own check reports it down"
            if server.admitted
            else "the server is in maintenance mode in HAProxy"
        )
        return frozenset(), f"{where} accepts no connections: {why}"

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        """Disable the other nodes and end their sessions, then enable the primary."""
        servers, commands = await self.listed_servers(attempt), list[str]()
        if self.config.server:
            (host, port), opened = self.addresses[effect.primary], servers[self.config.server]
            if not _same_endpoint(opened.address, (host, port)):
                move = f"set server {self._path(opened.name)} addr {host} port {port}"
                commands = [*self._commands_to_close(opened.name), move]
        else:
            opened = servers[self.servers[effect.primary]]
            for node, name in sorted(self.servers.items()):
                commands += [] if node == effect.primary else self._commands_to_close(name)
        await self._send([*commands, *self._commands_to_open(opened)], attempt)
        return ""

    async def close(self, effect: CloseTarget, attempt: RedirectAttempt) -> str:
        """Put the primary's server into maintenance and end its sessions."""
        name = self.config.server or self.servers[effect.primary]
        await self._send(self._commands_to_close(name), attempt)
        server = (await self.listed_servers(attempt))[name]
        if server.admitted:
            raise RedirectFailed(f"HAProxy did not put {self._path(name)} into maintenance")
        return f"{self._path(name)} is in maintenance"

    def _commands_to_close(self, name: str) -> list[str]:
        server = self._path(name)
        return [f"set server {server} state maint", f"shutdown sessions server {server}"]

    def _commands_to_open(self, server: Server) -> list[str]:
        """Return the HAProxy commands that enable a server and reset its agent check."""
        named = self._path(server.name)
        agent = [f"set server {named} agent up"] if server.agent else []
        return [f"set server {named} state ready", *agent]

    async def _send(self, commands: list[str], attempt: RedirectAttempt) -> None:
        """Send commands and ignore their output. The caller checks the state afterwards."""
        await attempt.ran("; ".join(commands), ask(self.config, commands))

    async def listed_servers(self, attempt: RedirectAttempt) -> dict[str, Server]:
        """Return the backend's servers by name. Raises RedirectFailed if one of ours is missing."""
        backend = self.config.backend
        command = f"show servers state {backend}"
        output = await attempt.ran(command, ask(self.config, [command]))
        servers = parse_servers(output)
        wanted = [self.config.server] if self.config.server else list(self.servers.values())
        missing = [name for name in wanted if name not in servers]
        if missing and not servers:
            raise RedirectFailed(
                f"HAProxy lists no servers in backend {backend}: {output.strip()[:200]!r}"
            )
        if missing:
            raise RedirectFailed(f"backend {backend} has no server {' and '.join(missing)}")
        return servers
