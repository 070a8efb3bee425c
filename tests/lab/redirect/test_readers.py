"""Reads through a real HAProxy, PgBouncer and name server go only to nodes that are fit."""

import contextlib
import subprocess

import pytest

from tests.lab.harness.clusters.quick import wait_until_it_would_work
from tests.lab.harness.clusters.several_daemons import several
from tests.lab.harness.clusters.several_standbys import new_primary
from tests.lab.harness.clusters.with_rejoin import REPLICATION
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.server import (
    APPLICATION_PASSWORD,
    APPLICATION_ROLE,
    DATABASE,
    PORT,
    REPLICATION_PASSWORD,
)
from tests.lab.harness.services import balancer, name_server, pooler

pytestmark = pytest.mark.lab

READERS = {"max_lag": "2s", "fallback": "primary"}
READ_PORT = 5433


class Reads:
    """A target with `readers`, and a client that finds out where its reads go."""

    kind = ""

    def __init__(self, lab):
        self.lab, self.monitor = lab, lab.monitor

    def start(self, **sections):
        self.target = self.prepare()
        self.watch(self.target, **sections)

    def prepare(self):
        """Start the proxy or name server, and return its `redirect` entry."""
        raise NotImplementedError

    def watch(self, target, **sections):
        self.lab.monitor.write_config(self.lab.servers, redirect=[target], **sections)
        self.daemon = self.lab.monitor.start_daemon()

    def query(self, conninfo):
        """Return the addresses of the servers that answer several concurrent sessions."""
        statement = "select host(inet_server_addr()) from pg_sleep(0.2)"
        script = 'for n in 1 2 3 4; do psql -XAt "$1" -c "$2" & done; wait'
        conninfo += f" user={APPLICATION_ROLE} connect_timeout=3"
        command, env = ["sh", "-c", script, "sh"], {"PGPASSWORD": APPLICATION_PASSWORD}
        return set(self.lab.app.run([*command, conninfo, statement], env=env).stdout.split())

    def addresses(self):
        raise NotImplementedError

    def nodes(self):
        names = {server.address: server.name for server in self.lab.servers}
        return sorted(names[address] for address in self.addresses())

    def wait_for(self, *nodes):
        def arrived():
            pool = self.monitor.status().get("readers", {}).get(self.kind)
            is_reported = pool and pool["nodes"] == pool["wanted"] == [*nodes] and not pool["error"]
            return is_reported and self.nodes() == [*nodes]

        self.monitor.wait_until(arrived, 60, f"reads go to {nodes}")


class HaproxyReads(Reads):
    kind = "haproxy"

    def prepare(self):
        self.proxy = balancer.Balancer(self.lab)
        lines = ["listen postgres_read", f"  bind 0.0.0.0:{READ_PORT}", "  balance roundrobin"]
        lines += [f"  server {s.name} {s.address}:{PORT} disabled" for s in self.lab.servers]
        self.proxy.run(["sh", "-c", "cat >>/etc/haproxy.cfg"], input="\n".join([*lines, ""]))
        self.proxy.start()
        return balancer.target(readers=READERS)

    def addresses(self):
        return self.query(f"host={balancer.ADDRESS} port={READ_PORT} dbname={DATABASE}")

    @contextlib.contextmanager
    def session_on(self, server):
        """Keep a session open through HAProxy, and assert afterwards that it is still connected."""
        conninfo = f"host={balancer.ADDRESS} port={READ_PORT} dbname={DATABASE}"
        command = ["psql", "-XAt", "-v", "ON_ERROR_STOP=1", f"{conninfo} user={APPLICATION_ROLE}"]
        app, statement = self.lab.app, "select host(inet_server_addr());\n"
        environment = {**app.environment(UNPRIVILEGED), "PGPASSWORD": APPLICATION_PASSWORD}
        for _ in range(10):
            with subprocess.Popen(
                app.argv(command, UNPRIVILEGED), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                text=True, bufsize=1, env=environment,
            ) as psql:  # fmt: skip
                psql.stdin.write(statement)
                if psql.stdout.readline().strip() == server.address:
                    yield
                    assert psql.communicate(statement, 30)[0].strip() == server.address
                    return
        pytest.fail(f"no session reached {server.name}")

    def restart_proxy(self):
        self.proxy.kill()
        self.proxy.start()


class PgBouncerReads(Reads):
    kind = "pgbouncer"

    def prepare(self):
        self.proxy = pooler.Pooler(self.lab)
        file, settings = f"{pooler.DIRECTORY}/databases-read.ini", self.proxy.folder / "settings"
        self.proxy.run(["touch", file], user="postgres")
        settings.write_text(f"%include {file}\n{settings.read_text()}")
        self.proxy.start()
        return pooler.target(self.lab, readers=READERS)

    def addresses(self):
        return self.query(f"host={pooler.ADDRESS} port={PORT} dbname={DATABASE}_read")

    def restart_proxy(self):
        self.proxy.kill()
        self.proxy.start()


class DnsReads(Reads):
    kind = "dns"

    def prepare(self):
        lab = self.lab
        name_server.NameServer(lab)
        lab.monitor.private_file("tsig", name_server.SECRET + "\n")
        lab.app.run(["sh", "-c", f"echo nameserver {name_server.ADDRESS} >/etc/resolv.conf"])
        lab.app.run(["sh", "-c", "echo hosts: files dns >/etc/nsswitch.conf"])
        return {"dns": {**name_server.TARGET["dns"], "readers": READERS}}

    def addresses(self):
        command = ["getent", "ahostsv4", "primary-read.db.test"]
        lines = self.lab.app.run(command, user=UNPRIVILEGED, check=False).stdout.splitlines()
        return {line.split()[0] for line in lines}


def fall_behind(standby, primary):
    standby.sql("select pg_wal_replay_pause()")
    primary.sql("create table unreplayed ()")


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(HaproxyReads, marks=pytest.mark.campaign),
        PgBouncerReads,
        pytest.param(DnsReads, marks=pytest.mark.campaign),
    ],
)
@pytest.mark.campaign
def test_reads_fall_back_to_the_primary_and_leave_it_when_it_crashes(lab, kind):
    pg1, pg2 = lab.pair(synchronous=False)
    reads = kind(lab)
    reads.start(failover={"mode": "manual"})
    reads.wait_for("pg2")

    fall_behind(pg2, pg1)
    reads.wait_for("pg1")
    sentence = (
        f"Reads through {reads.kind} go to pg1, the primary, because no standby can serve reads."
    )
    assert sentence in lab.monitor.failoverd("status").stdout
    assert sentence in lab.monitor.fetch("/")[1]
    for node, value in (("pg1", 1), ("pg2", 0)):
        labels = {"target": reads.kind, "node": node}
        assert lab.monitor.metric("failoverd_read_pool_member", **labels) == value

    pg1.kill9_postmaster()
    reads.wait_for()
    pg2.sql("select pg_wal_replay_resume()")
    lab.monitor.failoverd("failover", "--yes")
    reads.wait_for("pg2")


@pytest.mark.campaign
@pytest.mark.parametrize("kind", [HaproxyReads, PgBouncerReads, DnsReads])
def test_pool_follows_lag_and_survives_restarts_and_a_failover(lab, kind):
    pg1, _, pg3 = lab.trio()
    reads = kind(lab)
    reads.start()
    reads.wait_for("pg2", "pg3")
    fall_behind(pg3, pg1)
    reads.wait_for("pg2")
    pg3.sql("select pg_wal_replay_resume()")
    reads.wait_for("pg2", "pg3")

    for delay, pool in (("1h", ["pg2"]), ("0", ["pg2", "pg3"])):
        pg3.sql(f"alter system set recovery_min_apply_delay = '{delay}'")
        pg3.reload()
        reads.wait_for(*pool)

    if kind is not DnsReads:
        reads.restart_proxy()
        reads.wait_for("pg2", "pg3")
    reads.daemon.kill()
    daemon = lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    reads.wait_for("pg2", "pg3")
    assert "Reads through" not in daemon.log_text

    pg1.kill9_postmaster()
    (standby,) = {"pg2", "pg3"} - {new_primary(lab, 60).name}
    lab.monitor.wait_until(
        lambda: lab.monitor.status()["nodes"][standby]["job"] == "ok", 60, "it is repointed"
    )
    reads.wait_for(standby)
    assert daemon.log_text.count("Reads through") == 1


@pytest.mark.campaign
def test_daemon_in_observe_mode_reports_the_pool_and_leaves_it_alone(lab):
    lab.pair(synchronous=False)
    reads = HaproxyReads(lab)
    reads.start(failover={"mode": "observe"})
    lab.monitor.wait_ready()
    reads.proxy.kill()
    lab.monitor.wait_until(
        lambda: lab.monitor.metric("failoverd_read_pool_failing", target="haproxy"), 30, "it fails"
    )
    reads.proxy.start()
    lab.monitor.wait_until(
        lambda: not lab.monitor.status()["readers"]["haproxy"]["error"], 30, "it answers"
    )
    assert lab.monitor.status()["readers"]["haproxy"]["wanted"] is None
    assert reads.nodes() == []


def keeps_serving(reads, server):
    """Return a context in which an HAProxy session on the server must stay connected."""
    is_haproxy = isinstance(reads, HaproxyReads)
    return reads.session_on(server) if is_haproxy else contextlib.nullcontext()


@pytest.mark.campaign
@pytest.mark.timeout(400)
@pytest.mark.parametrize("kind", [HaproxyReads, PgBouncerReads])
def test_pool_follows_a_switchover_maintenance_and_reloads(lab, kind):
    pg1, pg2, pg3 = lab.trio()
    reads, monitor = kind(lab), lab.monitor
    monitor.private_file("replication", REPLICATION_PASSWORD + "\n")
    sections = {"replication": REPLICATION, "rejoin_delay": "0s"}
    reads.start(**sections)
    reads.wait_for("pg2", "pg3")
    monitor.wait_until(lambda: not monitor.status()["switchover_obstacles"], 60, "it could begin")
    with keeps_serving(reads, pg3):
        monitor.failoverd("switchover", "--to", "pg2", "--yes", timeout_s=120)
        reads.wait_for("pg1", "pg3")
    monitor.failoverd("maintenance", "on", "pg1")
    reads.wait_for("pg3")
    monitor.failoverd("maintenance", "off", "pg1")
    reads.wait_for("pg1", "pg3")

    def reload(servers, max_lag):
        readers = {**READERS, "max_lag": max_lag}
        target = {reads.kind: {**reads.target[reads.kind], "readers": readers}}
        monitor.write_config(servers, redirect=[target], **sections)
        monitor.failoverd("reload")

    with keeps_serving(reads, pg3):
        pg1.sigstop_replay()  # A paused standby would stay out whatever `max_lag` allows.
        pg2.sql("create table unreplayed ()")
        reads.wait_for("pg3")
        reload(lab.servers, "1h")
        reads.wait_for("pg1", "pg3")
        reload(lab.servers, "2s")
        reads.wait_for("pg3")
    pg1.sigcont_all()
    reads.wait_for("pg1", "pg3")
    reload([pg1, pg2], "2s")
    reads.wait_for("pg1")
    assert "Read routing through" not in reads.daemon.log_text


@pytest.mark.campaign
@pytest.mark.timeout(400)
def test_next_leader_continues_the_pool_and_a_standby_serves_through_a_failover(lab):
    reads, redirect = HaproxyReads(lab), []

    def prepare(monitor):
        if monitor is lab.monitor:
            redirect.append(reads.prepare())

    nodes = {"pg3": {"priority": "never"}}
    cluster = several(lab, standbys=2, prepare=prepare, redirect=redirect, nodes=nodes)
    pg1, pg2, pg3 = cluster.servers
    first = reads.monitor = cluster.leader()
    reads.wait_for("pg2", "pg3")
    with reads.session_on(pg3):
        cluster.cut_from_etcd(first)
        reads.monitor = cluster.leader(cluster.others(first))
        reads.wait_for("pg2", "pg3")
        assert "Reads through" not in cluster.daemon_of(reads.monitor).log_text
        fall_behind(pg2, pg1)
        reads.wait_for("pg3")
        assert first.status()["readers"]["haproxy"]["wanted"] is None
        pg2.sql("select pg_wal_replay_resume()")
        reads.wait_for("pg2", "pg3")
        cluster.crash()
        cluster.wait_until_failed_over(reads.monitor)
        reads.wait_for("pg3")
