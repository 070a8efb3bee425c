"""The events of a drawn case: a fault of a resource, or an administrator's own commands.

An event plays as a generator, which yields the seconds to wait before it goes on. One thread can
therefore run two of them, and stop both at any point.
"""

import contextlib
import random
import subprocess
import time
from collections.abc import Generator
from dataclasses import dataclass
from typing import Self

from failoverd.core.reporting.next_steps import Action
from tests.lab.harness.hosts.debian import ETC
from tests.lab.harness.hosts.powered import PoweredHost, PoweredServer
from tests.lab.ways_out.resources import ERRORS, FLAPS, GONE, KINDS, NoEffectError
from tests.lab.ways_out.world import Repair, World

Pauses = Generator[float]

PRIMARY, STANDBY, MONITOR = "primary", "standby", "monitor"
"""The roles that the hosts have when the case begins."""
DOWN_S, UP_S = 7, 2
"""The rhythm of a resource that flaps."""
APPEARS_WITHIN_S = 30
"""How long a fault waits for its process or file, which an earlier event may have removed."""
COMMAND_S = 10
"""How long the administrator waits for a command before typing the next one."""

STOPS, PROMOTIONS = ("pg_ctl_stop", "systemctl_stop"), ("pg_ctl_promote", "pg_promote")
START = "pg_ctl_start"


def _host_of(world: World, role: str) -> PoweredHost:
    cluster = world.cluster
    servers = sorted(cluster.servers, key=lambda server: server.name != world.first_primary)
    return cluster.monitor if role == MONITOR else servers[role == STANDBY]


@dataclass(frozen=True, slots=True)
class Fault:
    target: str
    kind: str
    name: str
    way: str
    lasts_s: int

    @classmethod
    def draw(cls, rng: random.Random, weights: tuple[int, int, int]) -> Self:
        """Draw a fault. `weights` are those of the primary, the standby and the monitor."""
        target = rng.choices((PRIMARY, STANDBY, MONITOR), weights)[0]
        names = {k: v.monitor_names if target == MONITOR else v.names for k, v in KINDS.items()}
        kind = rng.choice(["host", *(kind for kind in KINDS if names[kind])])
        way, lasts_s = rng.choice(KINDS[kind].ways), rng.choice((5, 12, 40, 40, 40))
        return cls(target, kind, rng.choice(names[kind]), way, lasts_s)

    def __str__(self) -> str:
        return f"{self.target}-{self.kind}-{self.name}-{self.way}-{self.lasts_s}s"

    def play(self, world: World, *, is_first: bool) -> Pauses:
        kind = KINDS[self.kind]
        way = kind.ways[0] if self.way == FLAPS else self.way
        with contextlib.ExitStack() as undo:
            host = yield from self._strike(world, way, undo, is_first=is_first)
            world.note(f"{self} has struck {host.name}.")
            self._record_damage(world, host)
            until = time.monotonic() + self.lasts_s
            while self.way == FLAPS and time.monotonic() + DOWN_S + UP_S < until:
                yield DOWN_S
                undo.close()
                yield UP_S
                with contextlib.suppress(NoEffectError):  # A fence or a rejoin has removed it.
                    if host.is_on:
                        undo.enter_context(kind.inject(world.cluster, host, self.name, way))
            left_s = until - time.monotonic()
            yield min(left_s, DOWN_S) if self.way == FLAPS else left_s
        world.note(f"{self} has ended.")

    def _strike(
        self, world: World, way: str, undo: contextlib.ExitStack, *, is_first: bool
    ) -> Generator[float, None, PoweredHost]:
        """Inject the fault, and return its host.

        If the first event has ended the processes, those of another server take their place.
        """
        cluster, hosts = world.cluster, [_host_of(world, self.target)]
        if not is_first and self.target != MONITOR and self.kind in ("process", "limit"):
            hosts += [server for server in cluster.servers if server not in hosts]
        deadline, reason = time.monotonic() + APPEARS_WITHIN_S, "its host is off"
        while time.monotonic() < deadline:
            for host in (host for host in hosts if host.is_on):
                try:
                    undo.enter_context(KINDS[self.kind].inject(cluster, host, self.name, way))
                except NoEffectError as error:
                    reason = str(error)
                else:
                    return host
            yield 0.5
        raise NoEffectError(f"{self}: {reason}")

    def _record_damage(self, world: World, host: PoweredHost) -> None:
        """Tell the world what outlasts the fault."""
        node = None if self.target == MONITOR else host.name
        if (self.kind, self.way) == ("host", GONE) and node:
            world.lost.add(world.cluster.server(node))
        elif (self.kind, self.way) == ("disk", ERRORS):

            def reattach_disk() -> None:
                world.cluster.power_off(host)
                world.cluster.power_on(host)

            actions = (Action.BRING_BACK, Action.REPAIR_SERVER, Action.REPAIR_ACCESS)
            world.repairs.append(Repair(node, actions, reattach_disk))


@dataclass(frozen=True, slots=True)
class Commands:
    """A failover by hand, whole or in part and in any order, without a pause of failoverd."""

    names: tuple[str, ...]
    pause_s: int
    """The time between two commands."""
    start_on: str = PRIMARY
    """Where `pg_ctl start` runs, unless only another server is stopped."""

    @classmethod
    def draw(cls, rng: random.Random) -> Self:
        names = [rng.choice(STOPS), rng.choice(PROMOTIONS), START]
        chosen = rng.sample(names, rng.choice((1, 2, 2, 3, 3)))
        return cls(tuple(chosen), rng.choice((0, 1, 4, 12)), rng.choice((PRIMARY, STANDBY)))

    def __str__(self) -> str:
        names = (f"{name}_{self.start_on}" if name == START else name for name in self.names)
        return "+".join(names) + (f"-{self.pause_s}s" if len(self.names) > 1 else "")

    @property
    def lasts_s(self) -> int:
        return self.pause_s * (len(self.names) - 1) + COMMAND_S

    def play(self, world: World, *, is_first: bool) -> Pauses:
        """Run the commands. The first one on a healthy cluster must succeed, and otherwise any."""
        primary, effects = world.cluster.primary, []
        for name in self.names:
            if effects:
                yield self.pause_s
            server = self._server_for(world, name, primary)
            effects.append((yield from _run(world, name, server)))
        if not (effects[0] if is_first else any(effects)):
            raise NoEffectError(f"{self} was refused")

    def _server_for(self, world: World, name: str, primary: PoweredServer) -> PoweredServer:
        servers = world.cluster.servers
        if name in STOPS:
            return primary
        if name in PROMOTIONS:
            return max((s for s in servers if s is not primary), key=lambda s: s.is_on)
        drawn = _host_of(world, self.start_on)
        return max(servers, key=lambda s: (s.is_on, s.is_on and not s.postmaster, s is drawn))


def _run(world: World, name: str, server: PoweredServer) -> Generator[float, None, bool]:
    """Run one command. Return whether it succeeded, still runs, or finds its goal reached."""
    if not server.is_on:
        world.note(f"{name} cannot be run, because {server.name} is off.")
        return False
    pg_ctl = [f"{server.bin_dir}/pg_ctl", "-D", server.data_dir]
    settings = f"-c config_file={ETC}/postgresql.conf"
    command = {
        "pg_ctl_stop": [*pg_ctl, "stop"],
        "systemctl_stop": ["systemctl", "stop", server.service],
        "pg_ctl_promote": [*pg_ctl, "promote"],
        "pg_promote": [f"{server.bin_dir}/psql", "-XAtc", "select pg_promote()"],
        START: [*pg_ctl, "-o", settings, "-l", server.server_log, "start"],
    }[name]
    process = server.spawn(command, user="root" if name == "systemctl_stop" else "postgres")
    world.note(f"By hand on {server.name}: {' '.join(command)}")
    deadline = time.monotonic() + COMMAND_S
    while process.poll() is None and time.monotonic() < deadline:
        yield 0.02
    try:
        output = process.communicate(timeout=0.2)[0]
    except subprocess.TimeoutExpired:
        world.note(f"{name} is still running.")
        return True
    world.note(f"{name} exited with {process.returncode}: {output}")
    return process.returncode == 0 or _is_reached(name, server)


def _is_reached(name: str, server: PoweredServer) -> bool:
    """Return whether the server is as the command would leave it. failoverd may be quicker."""
    is_running = server.is_on and server.postmaster is not None
    if name in PROMOTIONS:
        return is_running and not (server.data / "standby.signal").exists()
    return is_running == (name == START)


Event = Fault | Commands
