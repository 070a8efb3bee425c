"""Migration from a real Patroni or repmgr: failoverd first observes, then replaces it."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.lab.harness.clusters.quick import would_work
from tests.lab.harness.hosts.server import (
    BIN_DIR,
    DATA_DIR,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    SOCKET_DIR,
)
from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.network import NETWORK
from tests.lab.harness.operators.newcomer import FreshHost, Newcomer, written
from tests.lab.harness.python_tree import CHECKOUT
from tests.lab.harness.services.etcd import Member, wait_for_store

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(600)]

PATRONI = CHECKOUT / ".cache/patroni"
FILE, REPMGR = "/var/lib/postgresql/patroni.yml", "/var/lib/postgresql/repmgr.conf"


class PatroniHost(FreshHost):
    read_only = (PATRONI,)

    def configuration(self, store):
        return yaml.safe_dump(
            {
                "scope": "main",
                "name": self.name,
                "etcd3": {"host": f"{store.address}:2379"},
                "restapi": dict.fromkeys(("listen", "connect_address"), f"{self.address}:8008"),
                "bootstrap": {"dcs": {"loop_wait": 2, "ttl": 20, "retry_timeout": 3}},
                "postgresql": {
                    "listen": "0.0.0.0:5432",
                    "connect_address": f"{self.address}:5432",
                    "data_dir": DATA_DIR,
                    "bin_dir": BIN_DIR,
                    "use_unix_socket": True,
                    "parameters": {"unix_socket_directories": SOCKET_DIR},
                    "authentication": {
                        "superuser": {"username": "postgres"},
                        "replication": {
                            "username": REPLICATION_ROLE, "password": REPLICATION_PASSWORD,
                        },
                    },
                },
            }
        )  # fmt: skip

    def start_patroni(self):
        start = f'exec "$0" {FILE} >$HOME/patroni.log 2>&1 </dev/null'
        self.patroni = self.spawn(["sh", "-c", start, PATRONI / "bin/patroni"], user="postgres")

    def patronictl(self, *words):
        command = [PATRONI / "bin/patronictl", "-c", FILE, *words]
        return self.run(command, user="postgres", timeout_s=100).stdout


@pytest.fixture(scope="module")
def patroni():
    """Install the latest Patroni in its own virtual environment."""
    if not (PATRONI / "bin/patroni").exists():
        shutil.rmtree(PATRONI, ignore_errors=True)
        uv = Path(sys.prefix) / "bin/uv"
        subprocess.run([uv, "venv", "-q", "--python", "/usr/bin/python3", PATRONI], check=True)
        packages = ["patroni[etcd3]", "psycopg[binary]"]
        install = [uv, "pip", "install", "-q", "--python", PATRONI / "bin/python", *packages]
        subprocess.run(install, check=True)


@pytest.mark.usefixtures("patroni")
def test_failoverd_observes_patroni_and_then_replaces_it(lab):
    operator = Newcomer(lab, ServiceMonitor, hosts=PatroniHost)
    pg1, pg2 = operator.host("pg1"), operator.host("pg2")
    store = lab.connected(Member("store", "192.0.2.31", lab.directory / "store"))
    store.begin([store])
    wait_for_store([store])
    for host in (pg1, pg2):
        text = host.configuration(store)
        (host.home / "patroni.yml").write_text(text)
        operator.monitor.run(["sh", "-c", f"cat >/root/{host.name}.yml"], input=text)
        host.start_patroni()
        operator.sees(lambda: "running" in pg1.patronictl("list"), "Patroni manages the server")
    operator.sees(
        lambda: "streaming" in pg1.patronictl("list"), "Patroni shows a streaming standby"
    )

    set_up_in_observe_mode(operator, "patroni", "pg1.yml", "pg2.yml")
    pg1.patronictl("switchover", "--leader", "pg1", "--candidate", "pg2", "--force")
    operator.sees(lambda: lab.monitor.status()["primary"] == "pg2", "it has seen the switchover")
    assert lab.monitor.status()["epoch"] == 0

    pg1.patronictl("pause", "--wait")
    replace_manager(operator, "patroni", primary=pg2, standby=pg1)


class RepmgrHost(FreshHost):
    def install(self, package):
        """Unpack the package into an overlay, because /usr is read-only on lab hosts."""
        (self.home / "repmgr.deb").write_bytes(package.read_bytes())
        places = "lowerdir=/usr,upperdir=/opt/usr/upper,workdir=/opt/usr/work"
        self.run(["mkdir", "-p", "/opt/usr/upper", "/opt/usr/work"])
        self.run(["mount", "-t", "overlay", "overlay", "-o", places, "/usr"])
        self.run(["dpkg", "-x", "/var/lib/postgresql/repmgr.deb", "/"])

    def prepare(self, number):
        rules = self.data / "pg_hba.conf"
        rules.write_text(f"host all,replication repmgr {NETWORK} trust\n{rules.read_text()}")
        self.configure({"shared_preload_libraries": "repmgr"})
        self.pg_ctl_stop()
        self.start()
        text = (
            f"node_id={number}\nnode_name='{self.name}'   # as it is called\n"
            f"conninfo='host={self.address} user=repmgr dbname=repmgr connect_timeout=2'\n"
            f"data_directory='{DATA_DIR}'\npg_bindir='{BIN_DIR}'\nfailover=automatic\n"
            f"promote_command='{BIN_DIR}/repmgr -f {REPMGR} standby promote'\n"
            f"follow_command='{BIN_DIR}/repmgr -f {REPMGR} standby follow'\n"
        )
        (self.home / "repmgr.conf").write_text(text)
        return text

    def repmgr(self, *words):
        return self.run([f"{BIN_DIR}/repmgr", "-f", REPMGR, *words], user="postgres")

    def start_repmgrd(self):
        program = f"{BIN_DIR}/repmgrd -f {REPMGR} --daemonize=false"
        start = f"exec {program} >$HOME/repmgrd.log 2>&1 </dev/null"
        self.repmgrd = self.spawn(["sh", "-c", start], user="postgres")


def test_failoverd_observes_repmgr_and_then_replaces_it(lab, tmp_path):
    subprocess.run(["apt-get", "download", "-q", "postgresql-15-repmgr"], cwd=tmp_path, check=True)
    (package,) = tmp_path.glob("postgresql-15-repmgr*.deb")
    operator = Newcomer(lab, ServiceMonitor, hosts=RepmgrHost)
    pg1, pg2 = operator.host("pg1"), operator.host("pg2")
    for number, host in enumerate((pg1, pg2), 1):
        host.install(package)
        text = host.prepare(number)
        operator.monitor.run(["sh", "-c", f"cat >/root/{host.name}.conf"], input=text)
    pg1.sql("create role repmgr superuser login replication")
    pg1.sql("create database repmgr owner repmgr")
    pg1.repmgr("primary", "register")
    pg2.wait_until_streaming()
    pg2.repmgr("standby", "register", "--force", "--upstream-node-id=1")
    for host in (pg1, pg2):
        host.start_repmgrd()
    set_up_in_observe_mode(operator, "repmgr", "pg1.conf", "pg2.conf")
    pg1.repmgr("service", "pause")
    replace_manager(operator, "repmgrd", primary=pg1, standby=pg2)


def set_up_in_observe_mode(operator, tool, *files):
    named = " ".join(f"--from {file}" for file in files)
    result = operator.types(f"cd /root; failoverd setup {named} --yes")
    written(operator.lab.directory, "setup.txt", result.stdout + result.stderr)
    assert f"{tool} stays in control, and failoverd only observes" in result.stdout
    status = operator.lab.monitor.status
    operator.sees(lambda: status().get("primary") == "pg1", "failoverd monitors pg1")
    assert status()["mode"] == "observe"


def replace_manager(operator, program, *, primary, standby):
    """Follow the steps that `failoverd setup` prints, then verify that a failover works."""
    lab = operator.lab
    for host in (standby, primary):
        host.run(["kill", *(str(process.pid) for process in host.processes(program))])
        operator.sees(lambda host=host: not host.processes(program), f"{program} has ended")
        getattr(host, program).communicate(timeout=60)
    assert (standby.in_recovery, primary.in_recovery) == (True, False)
    file = lab.monitor.etc / "config.yaml"
    document = yaml.safe_load(file.read_text())
    assert document["clusters"]["main"]["failover"].pop("mode") == "observe"
    file.write_text(yaml.safe_dump(document))
    operator.types("failoverd reload")
    operator.sees(lambda: would_work(lab), "a failover would work")
    primary.kill9_postmaster()
    operator.sees(lambda: lab.monitor.status()["primary"] == standby.name, "it has failed over")
