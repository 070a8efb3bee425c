"""Helpers for salvage tests: a crashed primary has WAL that its standby lacks."""

import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import Epoch, Lsn, NodeName, SystemIdentifier, Timeline
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Salvage
from failoverd.core.state.results import NotConfigured, NotSalvaged, Salvaged
from failoverd.demo import postgres
from failoverd.demo.postgres import Server
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.perform import perform
from failoverd.transport.budget import HostBudget
from failoverd.transport.host import Host, HostAnswer
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress
from tests.cluster.harness import servers
from tests.cluster.harness.servers import RETRIES_SOON, Installation, host_client, monotonic
from tests.support.releases import host_program_before

EPOCH = Epoch(7)
MEGABYTE = 1024 * 1024


def write(server: Server, megabytes: float = 0.2, table: str = "t") -> None:
    """Commit and flush rows that generate about `megabytes` of WAL."""
    rows = max(1, int(megabytes * 6500))
    postgres.sql(
        server,
        f"create table if not exists {table} (a bigint, b text);"
        f" insert into {table} select n, repeat('x', 100) from generate_series(1, {rows}) n;",
    )


def rows(server: Server, table: str = "t") -> int:
    return int(postgres.sql(server, f"select count(*) from {table};"))


def flushed(server: Server) -> Lsn:
    return Lsn.parse(postgres.sql(server, "select pg_current_wal_flush_lsn();"))


def received(server: Server) -> Lsn:
    output = postgres.sql(
        server, "select greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn());"
    )
    return Lsn.parse(output)


def hold_back(standby: Server) -> None:
    """Disconnect the standby from the primary, so that its receive position stops advancing."""
    postgres.sql(standby, "alter system set primary_conninfo = '';")
    postgres.sql(standby, "select pg_reload_conf();")
    receivers = "select count(*) from pg_stat_wal_receiver;"
    servers.wait_until(lambda: postgres.sql(standby, receivers) == "0", "it receives no more")


@dataclass
class Scene:
    primary: Server
    standby: Server
    others: tuple[Server, ...] = ()
    timeline: int = 1
    limits: StepLimits = field(default_factory=StepLimits)
    hosts: dict[str, Host] = field(default_factory=dict)
    progress: list[tuple[int, int]] = field(default_factory=list)
    wanted: int = 0
    """The number of rows that the primary acknowledged before it crashed."""

    def lag(self, megabytes: float) -> Scene:
        """Disconnect the standby, write `megabytes` of WAL on the primary, then crash it."""
        hold_back(self.standby)
        write(self.primary, megabytes)
        return self.crash()

    def crash(self) -> Scene:
        self.wanted = rows(self.primary)
        postgres.kill(self.primary)
        return self

    async def freeze(self, server: Server | None = None) -> Lsn:
        answer = await host_client(server or self.standby).act("freeze")
        assert answer.done, answer.run.output
        return Lsn.parse(answer.field("position"))

    def context(self) -> EffectContext:
        all_servers = (self.primary, self.standby, *self.others)
        identifier = control(self.primary, "Database system identifier")
        return EffectContext(
            nodes={NodeName(server.name): self._node(server) for server in all_servers},
            memory=Memory(system_identifier=SystemIdentifier(identifier)),
            view=ClusterView({}),
            limits=self.limits,
            monotonic=monotonic,
            boottime=monotonic,
            poll_timeout_s=10.0,
            progress=lambda done, of: self.progress.append((done, of)),
        )

    def _node(self, server: Server) -> Node:
        name = NodeName(server.name)
        host = self.hosts.get(server.name) or LocalHost(name, monotonic)
        address = SqlAddress(
            "127.0.0.1", server.port, "postgres", "postgres", lambda: "", "disable"
        )
        return Node(name, host, address, host_client(server).arguments)

    async def salvage(
        self, position: Lsn, source: Server | None = None, epoch: int = EPOCH
    ) -> Salvaged | NotSalvaged | NotConfigured:
        effect = Salvage(
            NodeName(self.primary.name),
            NodeName(self.standby.name),
            NodeName((source or self.primary).name),
            position,
            Timeline(self.timeline),
            Epoch(epoch),
        )
        result = await perform(effect, self.context())
        assert isinstance(result, (Salvaged, NotSalvaged, NotConfigured))
        return result

    def promoted(self) -> int:
        """Promote the standby and return its row count."""
        postgres.sql(self.standby, "select pg_promote();")
        servers.wait_until(lambda: not servers.in_recovery(self.standby), "it takes writes")
        return rows(self.standby)

    def switch_point(self) -> Lsn:
        timeline = self.timeline + 1
        text = (self.standby.data_dir / "pg_wal" / f"{timeline:08X}.history").read_text()
        return Lsn.parse(text.strip().splitlines()[-1].split()[1])


def control(server: Server, field_name: str) -> str:
    program = server.binaries.directory / "pg_controldata"
    output = subprocess.run(
        [program, "-D", server.data_dir], capture_output=True, text=True, check=True, timeout=20,
        env=postgres.clean_environment(),
    ).stdout  # fmt: skip
    return next(line for line in output.splitlines() if line.startswith(field_name)).split()[-1]


def scene(
    installation: Installation, work_dir: Path, running, *standbys: str, **settings: str
) -> Scene:
    primary = running(servers.start_primary(installation, work_dir, autovacuum="off", **settings))
    write(primary)
    names = standbys or ("pg2",)
    started = [
        running(servers.start_standby(installation, work_dir, primary, name, **RETRIES_SOON))
        for name in names
    ]
    return Scene(primary, started[0], tuple(started[1:]))


def with_segments_of(megabytes: int, like: Installation, place: Path) -> Installation:
    """Create a cluster template with the given WAL segment size."""
    directory = place / f"segments-of-{megabytes}"
    directory.mkdir(mode=0o755)
    installation = Installation(like.binaries, like.become, directory / "template" / "data")
    template = installation.server("template", directory)
    postgres.initdb(template, f"--wal-segsize={megabytes}")
    hba = template.data_dir / "pg_hba.conf"
    hba.write_text(servers.TRUST + hba.read_text())
    return installation


def local(name: str) -> LocalHost:
    return LocalHost(NodeName(name), monotonic)


def restricted_host(server: Server, commit: str) -> LocalHost:
    """Return a host that runs an earlier release's host program as an SSH forced command."""
    file, sshd = server.directory / "failoverd-host", server.directory / "sshd"
    file.write_bytes(host_program_before(host_client(server).arguments, commit))
    sshd.write_text(
        f"#!{sys.executable}\nimport os, shlex, sys\n"
        "os.environ['SSH_ORIGINAL_COMMAND'] = shlex.join(sys.argv[1:])\n"
        f"os.execv('{file}', ['{file}'])\n"
    )
    for path in (file, sshd):
        path.chmod(0o755)
    return LocalHost(NodeName(server.name), monotonic, become=(str(sshd),))


Tamper = Callable[[AsyncIterator[bytes]], AsyncIterator[bytes]]


async def unchanged(blocks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    async for block in blocks:
        yield block


@dataclass
class TamperingHost:
    """A host wrapper that corrupts the data sent to it or reports other compression programs."""

    host: LocalHost
    tamper: Tamper = unchanged
    packers: str | None = None
    passed: int = 0
    """The number of bytes sent to the host."""

    @property
    def budget(self) -> HostBudget:
        return self.host.budget

    async def call(
        self,
        verb: str,
        arguments: Mapping[str, str],
        *,
        timeout_s: float,
        data: partial[Awaitable[str]] | None = None,
    ) -> HostAnswer:
        if data is not None and "blocks" in data.keywords:
            data = partial(data, blocks=self._count(self.tamper(data.keywords["blocks"])))
        answer = await self.host.call(verb, arguments, timeout_s=timeout_s, data=data)
        if self.packers is None or not answer.field("packers"):
            return answer
        return replace(answer, fields={**answer.fields, "packers": (self.packers,)})

    async def _count(self, blocks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        async for block in blocks:
            self.passed += len(block)
            yield block

    async def close(self) -> None:
        await self.host.close()
