"""A booted cluster that `failoverd setup` has prepared, and nothing else.

cluster = InstalledCluster.build(lab, defaults=True)
cluster.power_off(cluster.primary)
cluster.wait_until_recovered()
cluster.assert_never_two_primaries()
"""

import contextlib
import functools
import json
import random
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Self

import yaml

from failoverd.core.facts.dead_man import SHORT_GRANT_S
from tests.lab.harness import python_tree
from tests.lab.harness.clusters.booted import HAS_SYNCHRONOUS_STANDBY, RECOVERY_S, BootedCluster
from tests.lab.harness.hosts.monitor import CLUSTER, LENIENT, merged
from tests.lab.harness.hosts.powered import DebianServer, PoweredServer
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import ENVIRONMENT, run
from tests.support.waiting import NotYetError

HAS_HOLD = "select count(*) from pg_replication_slots where slot_name ~ '^failoverd_armed_.*_held$'"
IS_RENEWED_BRIEFLY = (
    "select count(*) > 0 from pg_stat_activity"
    f" where application_name like 'failoverd_renews_for % {SHORT_GRANT_S * 100:.0f}'"
)
FULL_GRANTS_END_S = 9
"""The longest time that a witness can have granted before it was held."""
HAS_SYNCHRONOUS_KEEPER = f"{HAS_SYNCHRONOUS_STANDBY} and application_name ~ '^failoverd_keeper_'"


@functools.cache
def _compile_failoverd() -> None:
    """Write the byte code once. The hosts see the checkout read-only and could not keep it."""
    program = (
        "import failoverd, importlib, pkgutil\n"
        "for module in pkgutil.walk_packages(failoverd.__path__, 'failoverd.'):\n"
        "    if not module.name.endswith('__main__'): importlib.import_module(module.name)"
    )
    environment = {**ENVIRONMENT, "PYTHONPATH": str(python_tree.CHECKOUT)}
    run([python_tree.PYTHON, "-c", program], check=False, timeout_s=300, env=environment)


@contextlib.contextmanager
def kept_asynchronous(standby: DatabaseHost) -> Iterator[None]:
    """Make a first setup in this block write `synchronous: unmanaged`.

    No option does that. But setup respects an operator's own synchronous_standby_names, and on a
    standby that setting has no effect.
    """
    standby.sql("alter system set synchronous_standby_names = 'own_standby'")
    standby.sql("select pg_reload_conf()")
    standby.wait_for_sql("show synchronous_standby_names", "own_standby", 20)
    yield
    standby.sql("alter system reset synchronous_standby_names")
    standby.sql("select pg_reload_conf()")
    standby.wait_for_sql("show synchronous_standby_names", "", 20)


def _runs_standby(server: DatabaseHost) -> bool:
    with contextlib.suppress(NotYetError):
        return (server.data / "standby.signal").exists() and server.in_recovery
    return False


class InstalledCluster(BootedCluster):
    setup_output = ""
    has_defaults = False
    """Whether setup chooses the kind of replication, instead of keeping it asynchronous."""

    @classmethod
    def build(
        cls,
        lab: Lab,
        *,
        standbys: int = 1,
        kind: type[PoweredServer] = DebianServer,
        settings: Mapping[str, Any] | None = None,
        setup_options: Sequence[str] = (),
        keeper: bool = False,
        defaults: bool = False,
        create: Callable[[BootedCluster], None] = BootedCluster.create_cluster,
    ) -> Self:
        """Return a protected cluster with running clients.

        `settings` are merged into the cluster's section of the configuration that setup wrote.
        Replication is asynchronous with `LENIENT` limits, unless `defaults` asks for setup's own
        choice, or `keeper` for the keeper with `synchronous: strict`. `create` starts the servers.
        """
        cluster = cls(lab, standbys, kind)
        cluster.has_defaults = defaults
        create(cluster)
        cluster.run_setup(*setup_options, *(["--keeper"] if keeper else []))
        if not cluster.is_synchronous:
            settings = merged({"failover": LENIENT}, settings or {})
        if settings:
            cluster.reconfigure(settings)
        cluster.start_clients()
        cluster.wait_until_protected()
        return cluster

    def prepare_login(self) -> None:
        """Leave the monitor with root's own SSH login, and nothing of failoverd's. Then sync."""
        _compile_failoverd()
        self.monitor.give_login_to_root(self.servers)
        for file in self.monitor.etc.iterdir():
            file.unlink()
        self.sync()

    def run_setup(self, *options: str) -> None:
        """Run `failoverd setup` as root on a monitor that has only root's own SSH login."""
        self.prepare_login()
        self.repeat_setup(*options)

    def repeat_setup(self, *options: str) -> None:
        """Run `failoverd setup`, and keep what is already on the monitor."""
        standby, is_first = self.servers[-1], not (self.monitor.etc / "config.yaml").exists()
        is_synchronous = self.has_defaults or "--keeper" in options
        if is_first and not is_synchronous and _runs_standby(standby):
            with kept_asynchronous(standby):
                self._set_up(options)
            self.monitor.failoverd("check", check=False)  # The daemon forgets the standby's value.
        else:
            self._set_up(options)

    def _set_up(self, options: Sequence[str]) -> None:
        names = [server.name for server in self.servers]
        result = self.monitor.failoverd(
            "setup",
            "--yes",
            "--applications",
            "direct",
            *options,
            *names,
            check=False,
            timeout_s=300,
        )
        self.setup_output = result.stdout + result.stderr
        (self.lab.directory / "setup.txt").write_text(self.setup_output)
        assert result.returncode == 0, self.setup_output

    def wait_for_short_lease(self) -> None:
        """Wait until a lost host would be replaced in the shortest time."""
        self.wait_until_protected()
        wait_for_short_lease(self.primary, self.standbys)

    def boot_empty_host(self) -> str:
        """Boot pg3, to which root on the monitor can log in, and return its address."""
        host = self.lab.connected(DebianServer("pg3", "192.0.2.13", self.lab.directory / "pg3"))
        self.servers.append(host)
        host.start_sshd(self.monitor.run(["ssh-keygen", "-yf", "/root/.ssh/id_ed25519"]).stdout)
        self.monitor.run(["tee", "-a", "/root/.ssh/known_hosts"], input=host.known_hosts_line)
        return host.address

    def reconfigure(self, settings: Mapping[str, Any]) -> None:
        file = self.monitor.etc / "config.yaml"
        document = merged(yaml.safe_load(file.read_text()), {"clusters": {CLUSTER: settings}})
        file.write_text(yaml.safe_dump(document, sort_keys=False))
        run(["sync", file])
        self.monitor.systemctl("reload", "failoverd")

    def wait_until_well(self, timeout_s: float) -> None:
        """Wait for the verdict `well`. Acknowledge a loss if replication is asynchronous."""

        def is_well() -> bool:
            verdict = self.status()["verdict"]
            has_loss = any(problem["subject"] == "data_loss" for problem in verdict["problems"])
            if has_loss and not self.is_synchronous:
                self.monitor.failoverd("ack")
            return bool(verdict["level"] == "well")

        self.wait_until(is_well, timeout_s, "all is well")

    def wait_until_protected(self, timeout_s: float = RECOVERY_S) -> None:
        def is_protected() -> bool:
            status = self.status()
            switch = status["dead_man"]
            # The dead-man switch must name every standby. Otherwise the daemon is about to arm a
            # new one, and cannot use the switch as a fence in the meantime.
            standbys = [server.name for server in self.standbys if server in self.surviving]
            # A server streams a few seconds before its unit has started and its rejoin ends.
            rejoining = {n for n, node in status["nodes"].items() if node["job"] == "rejoining"}
            return (
                status["state"] == "watching"
                and status["primary"] == self.primary.name
                and (switch is None or (switch["armed"] and switch["standbys"] == standbys))
                and rejoining.isdisjoint(standbys)
                and self._is_recovered()
                and (not self.is_synchronous or self.primary.sql(HAS_SYNCHRONOUS_STANDBY) == "t")
                and (not self.has_keeper or self.primary.sql(HAS_SYNCHRONOUS_KEEPER) == "t")
            )

        self.wait_until_recovered(timeout_s)
        self.wait_until(is_protected, timeout_s, "failoverd is ready for the next fault")

    @property
    def is_synchronous(self) -> bool:
        return self._cluster_section.get("synchronous") in ("managed", "strict")

    @property
    def has_keeper(self) -> bool:
        return self._cluster_section.get("keeper") is not None

    @property
    def _cluster_section(self) -> dict[str, Any]:
        return yaml.safe_load((self.monitor.etc / "config.yaml").read_text())["clusters"][CLUSTER]

    def log_records(self) -> list[dict[str, Any]]:
        """Return the daemon's log of all boots. A power cut may have truncated a line."""
        lines = self.monitor.log_text.splitlines()
        return [json.loads(line) for line in lines if line[:1] == "{" and line[-1] == "}"]

    def promotions(self) -> list[tuple[float, str]]:
        """Return the time and node of each promotion request.

        The time is that of the daemon's decision, which is earlier than the server's log line.
        """
        decisions = [
            datetime.fromisoformat(record["timestamp"]).timestamp()
            for record in self.log_records()
            if record.get("state") == "promoting" and record.get("from_state")
        ]
        promotions, previous = [], 0.0
        for at, node in super().promotions():
            earlier = [decided for decided in decisions if previous < decided <= at + 0.001]
            promotions.append((max(earlier, default=at), node))
            previous = at
        return promotions

    def evidence(self) -> str:
        log = [f"{r['timestamp'][11:23]} {r['event']}" for r in self.log_records()[-50:]]
        status = self.monitor.failoverd_output("status") if self.monitor.is_on else ""
        return "\n".join([super().evidence(), "--- failoverd", *log, "--- status", status])


def wait_for_short_lease(primary: DatabaseHost, standbys: Iterable[DatabaseHost]) -> None:
    primary.wait_for_sql(IS_RENEWED_BRIEFLY, "t", 120)
    for standby in standbys:
        standby.wait_for_sql(HAS_HOLD, "1", 60)
    time.sleep(FULL_GRANTS_END_S + random.random())
