"""A local primary with a closed start gate, its record and its lease."""

import contextlib
import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

from failoverd.core.facts.dead_man import RENEWAL_SLACK_S
from failoverd.core.facts.reserved_names import MARKER_SLOT
from failoverd.core.facts.values import Epoch
from failoverd.demo import postgres
from failoverd.demo.postgres import Server
from failoverd.effects import lease_session
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness import servers
from tests.cluster.harness.servers import HostClient, host_client
from tests.cluster.harness.start_gate import InstalledGate, install_gate
from tests.support.waiting import NotYetError, wait_until

DAEMON_ROLE = "failoverd"
EPOCH = Epoch(7)
TTL_CS = 300
GRANT_CS = TTL_CS + round(RENEWAL_SLACK_S * 100)
LIMIT_S = 40.0


@dataclass(frozen=True)
class WatcherState:
    """The watcher's state file. Times are in centiseconds since boot."""

    pid: int
    beat: int
    phase: str
    renewed: int
    deadline: int


@dataclass(frozen=True)
class GatedPrimary:
    server: Server
    gate: InstalledGate
    host: HostClient

    async def record(self, *peers: Server) -> None:
        answer = await self.host.act("record", **_record(peers))
        assert answer.done, answer.run.output

    async def start_watcher(self) -> None:
        """Start the watcher with a request that arms nothing.

        On a busy machine, the start could use up a short TTL. The daemon would try again.
        """
        times = {"sent": "1", "ttl": "1", "hold": "1"}
        await self.host.act("dead_man_arm", **_record(()), **times, witnesses="nobody")
        self.wait_for_beat(0)

    @contextlib.contextmanager
    def watcher_as_unit(self) -> Iterator[None]:
        """Replace the watcher with one that behaves as under systemd. The server ends with it."""
        with pytest.MonkeyPatch.context() as environment:
            environment.setenv("FAILOVERD_WATCHER_UNIT", "yes")
            watcher = self.gate.spawn("--watch", new_session=True)
        try:
            wait_until(lambda: self._is_watched_by(watcher), LIMIT_S, "the unit's watcher runs")
            yield
        finally:
            self.end_watcher()
            postgres.kill(self.server)
            print(watcher.communicate(timeout=30)[1])  # noqa: T201 - a failed test shows its log

    def _is_watched_by(self, process: subprocess.Popen[str]) -> bool:
        with contextlib.suppress(ProcessLookupError):
            return os.getsid(self.watcher().pid) == process.pid
        return False

    async def try_to_arm(self, *peers: Server, **more: str) -> HostAnswer:
        """Ask the host to arm the switch, with every peer as a witness."""
        await self.start_watcher()
        return await self.request_arming(*peers, **more)

    async def request_arming(self, *peers: Server, **more: str) -> HostAnswer:
        """Send only that request, so that it finds an earlier lease still armed."""
        arguments = {
            **_record(peers),
            "witnesses": " ".join(peer.name for peer in peers),
            "sent": str(uptime_cs()),
            "ttl": str(TTL_CS),
            "hold": "6000",
        }
        return await self.host.act("dead_man_arm", **{**arguments, **more})

    async def arm(self, *peers: Server, **more: str) -> HostAnswer:
        answer = await self.try_to_arm(*peers, **more)
        assert answer.done, answer.run.output
        return answer

    def send_renewal(self) -> int:
        """Renew the lease without the delay of a session or a host call, and return the time."""
        sent_cs = uptime_cs()
        self.send_event(f"renews {EPOCH} {sent_cs}")
        return sent_cs

    @contextlib.contextmanager
    def renewing(self) -> Iterator[None]:
        """Renew the lease in the background, however long the test's own steps take."""
        done = threading.Event()

        def renew() -> None:
            while not done.wait(0.1):
                self.send_renewal()

        renewer = threading.Thread(target=renew)
        renewer.start()
        try:
            yield
        finally:
            done.set()
            renewer.join()

    def send_event(self, event: str) -> None:
        with (next(_run_directories(self.server)) / "events").open("r+b", buffering=0) as events:
            events.write(f"{event}\n".encode())

    async def switch_state(self) -> str:
        return (await self.host.call("dead_man_status")).field("verdict")

    def watcher(self) -> WatcherState:
        for directory in _run_directories(self.server):
            with contextlib.suppress(OSError, ValueError):
                _, pid, _, beat, _, _, phase, renewed, deadline, *_ = (
                    (directory / "state").read_text().split()
                )
                return WatcherState(int(pid), int(beat), phase, int(renewed), int(deadline))
        raise NotYetError("the watcher has written no state")

    def blank_watcher_state(self) -> None:
        """Make the state unreadable, as a read is that overlaps with the watcher's write."""
        with (next(_run_directories(self.server)) / "state").open("r+") as state:
            state.write(" " * 199)

    def remove_run_directory(self) -> None:
        """Remove the watcher's files in /dev/shm, as logind does when their owner logs out."""
        shutil.rmtree(next(_run_directories(self.server)), ignore_errors=True)

    def end_watcher(self) -> None:
        _end_watchers(self)

    def wait_for_phase(self, phase: str) -> None:
        wait_until(lambda: self.watcher().phase == phase, LIMIT_S, f"the lease is {phase}")

    def wait_for_beat(self, at_cs: int) -> None:
        """Wait until the watcher has acted on that time."""
        wait_until(lambda: self.watcher().beat > at_cs, LIMIT_S, f"the watcher passes {at_cs}")

    def wait_until_down(self) -> None:
        wait_until(lambda: not postgres.processes(self.server), LIMIT_S, "the server is killed")

    def wait_until_writable(self) -> None:
        def is_writable() -> bool:
            try:
                return not servers.in_recovery(self.server)
            except postgres.PostgresFailed as error:
                raise NotYetError(str(error)) from None

        wait_until(is_writable, LIMIT_S, "the server runs as the primary")

    def restart_through_gate(self) -> None:
        """Restart the server with its start script, which shows that the gate is attached."""
        query = "select count(*) from pg_stat_replication where state = 'streaming';"
        senders = postgres.sql(self.server, query)
        postgres.stop(self.server)
        assert self.gate.run("--override") == 0
        subprocess.run([self.gate.start_script], check=True)
        # While every standby lags, a lease that nobody renews releases itself.
        wait_until(
            lambda: postgres.sql(self.server, query) >= senders, LIMIT_S, "the standbys reconnect"
        )


@contextlib.asynccontextmanager
async def gated_primary(server: Server):
    """Install and close the server's start gate. Afterwards, remove every trace of its watcher."""
    gate, host = install_gate(server), host_client(server)
    identity = {"system_identifier": (await host.facts()).system_identifier}
    host = HostClient(host.host, {**host.arguments, **identity})
    assert (await host.act("gate", mode="closed")).field("verdict") == "closed"
    primary = GatedPrimary(server, gate, host)
    try:
        yield primary
    finally:
        primary.end_watcher()


@contextlib.asynccontextmanager
async def session_of(server, role):
    """Create a monitoring role, and yield a session of it."""
    postgres.sql(server, f"create role {role} login in role pg_monitor;")
    address = SqlAddress("127.0.0.1", server.port, role, "postgres", lambda: None, "disable")
    look, session = await connect(address, servers.monotonic, LIMIT_S)
    assert session is not None, look
    try:
        yield session
    finally:
        await session.close()


async def renew_over_sql(session, epoch=EPOCH):
    _, report = await lease_session.read_watcher(session, LIMIT_S)
    assert await lease_session.renew(session, epoch, report, LIMIT_S)
    return report


def uptime_cs() -> int:
    return int(Path("/proc/uptime").read_text().split()[0].replace(".", ""))


def markers(server: Server) -> list[str]:
    """Return the IDs of the leases whose marker the server has."""
    slots = postgres.sql(server, "select slot_name from pg_replication_slots order by 1;").split()
    return [slot.removeprefix(MARKER_SLOT) for slot in slots if slot.startswith(MARKER_SLOT)]


def _record(peers: Sequence[Server]) -> dict[str, str]:
    lines = (f"{p.name} host=127.0.0.1 port={p.port} user={postgres.SUPERUSER}" for p in peers)
    return {"timeline": "1", "peers": "\n".join(lines), "role": DAEMON_ROLE}


def _run_directories(server: Server) -> Iterator[Path]:
    relative = server.data_dir.relative_to("/")
    yield _shared_run_directory(server) / relative
    yield server.directory / "host-state/run" / relative


def _shared_run_directory(server: Server) -> Path:
    return Path(f"/dev/shm/failoverd-lease.{server.directory.stat().st_uid}")


def _end_watchers(primary: GatedPrimary) -> None:
    """Kill this server's watcher with its background jobs, and remove its files in /dev/shm."""
    groups = set()
    for pid in _watcher_processes(primary):
        with contextlib.suppress(ProcessLookupError):
            groups.add(os.getpgid(pid))
    for group in groups - {os.getpgrp()}:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(group, signal.SIGKILL)
    wait_until(lambda: not list(_watcher_processes(primary)), LIMIT_S, "the watcher exits")
    primary.remove_run_directory()
    with contextlib.suppress(OSError):  # Tests that run in parallel share the upper directories.
        for parent in next(_run_directories(primary.server)).parents[:-3]:
            parent.rmdir()


def _watcher_processes(primary: GatedPrimary) -> Iterator[int]:
    """Yield the processes that run this server's gate as a watcher, or hold its watcher's lock."""
    lease = Path(f"{primary.server.directory}/host-state/lease{primary.server.data_dir}")
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (process / "cmdline").read_text(errors="replace").split("\0")
            is_gate = primary.gate.command[0] in words and "--watch" in words
            if is_gate or (process / "fd/7").readlink() == lease:
                yield int(process.name)
