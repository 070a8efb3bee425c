"""A cluster with TLS everywhere, and what happens to it in a year apart from faults."""

import secrets

import yaml
from cryptography.hazmat.primitives.serialization import Encoding

from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts import neighbors
from tests.lab.harness.hosts.monitor import LISTEN_ADDRESS, LISTEN_PORT
from tests.lab.harness.hosts.powered import DebianServer, PoweredMonitor, PoweredServer
from tests.support.certificates import issue, written

ETC = "/etc/postgresql/15/main"
SETTINGS = f"""
ssl = on
ssl_cert_file = '{ETC}/server.pem'
ssl_key_file = '{ETC}/server.pem'
max_wal_size = 128MB
min_wal_size = 32MB
wal_keep_size = 128MB
"""
ROOT = "/etc/ssl/lab-root.crt"
VERIFIED = f"sslmode=verify-full sslrootcert={ROOT}"
FREE_AT_SETUP_MB = 3100
"""Room for the last month's rebuild: two copies of 1.2 GB, and a pg_wal of up to 500 MB."""
PASSWORD_FILES = ("password", "replication", "health")
DATA_BYTES = "select pg_database_size(current_database())"
CREATE_TABLE = "create table orders (body text); alter table orders alter body set storage plain"
ADD_8_MB = "insert into orders select repeat('x', 1000) from generate_series(1, 7168)"


class TlsMonitor(PoweredMonitor):
    has_tls = False

    def fetch(self, path: str) -> tuple[int, str]:
        return super().fetch(f"https:{path}" if self.has_tls else path)


class PredictableServer(DebianServer):
    """A host whose free space does not vary with XFS's speculative preallocation."""

    data_disk_preallocates = False


class AgingCluster(InstalledCluster):
    """A pair with the keeper and health checks, whose every connection verifies a certificate."""

    monitor_kind = TlsMonitor
    monitor: TlsMonitor

    def create_with_tls(self) -> None:
        BootedCluster.create_cluster(self)
        self._authority = issue("first authority", days_left=400)
        self._trust(self.monitor, self._authority)
        for server in self.servers:
            server.data_disk.fill(leave_mb=FREE_AT_SETUP_MB)
            self._trust(server, self._authority)
            self._give_certificate(server)
            server.run(["tee", "--append", f"{ETC}/postgresql.conf"], input=SETTINGS)
            server.sql("select pg_reload_conf()")
        standby = self.servers[1]
        conninfo = standby.sql("show primary_conninfo").replace("sslmode=prefer", VERIFIED)
        standby.sql(f"alter system set primary_conninfo = $${conninfo}$$; select pg_reload_conf()")
        standby.wait_for_sql(
            "select status from pg_stat_wal_receiver where conninfo ~ 'verify-full'", "streaming"
        )
        self.servers[0].sql(CREATE_TABLE)
        self.sync()

    def secure_monitor(self) -> None:
        """Make the daemon verify the servers, and accept commands over TLS with a token."""
        self._give_certificate(self.monitor)
        self._write(self.monitor, "token", secrets.token_hex(32))
        file = self.monitor.etc / "config.yaml"
        document, pem = yaml.safe_load(file.read_text()), "/etc/failoverd/server.pem"
        document.setdefault("daemon", {}).update(
            tls={"cert_file": pem, "key_file": pem}, token_file="/etc/failoverd/token"
        )
        for cluster in document["clusters"].values():
            cluster.setdefault("sql", {}).update(sslmode="verify-full", sslrootcert=ROOT)
        file.write_text(yaml.safe_dump(document, sort_keys=False))
        self.sync()
        self.monitor.has_tls = True
        self.monitor.systemctl("restart", "failoverd")

    def command_over_tls(self, *words: str) -> None:
        url = f"https://{LISTEN_ADDRESS}:{LISTEN_PORT}"
        files = ["--ca-file", ROOT, "--token-file", "/etc/failoverd/token"]
        self.monitor.failoverd("--url", url, *files, *words)

    @property
    def data_bytes(self) -> int:
        return int(self.primary.sql(DATA_BYTES))

    def grow_to(self, size_bytes: float) -> None:
        while self.data_bytes < size_bytes:
            self.primary.sql(ADD_8_MB)

    def replace_certificates(self) -> None:
        """Move to a new authority. Both are trusted until the old certificates are gone."""
        old, self._authority = self._authority, issue(secrets.token_hex(4), days_left=400)
        for host in self.hosts:
            self._trust(host, old, self._authority)
        self.monitor.failoverd("reload")
        for host in self.hosts:
            self._give_certificate(host)
        for server in self.servers:
            server.sql("select pg_reload_conf()")
        for host in self.hosts:
            self._trust(host, self._authority)
        self.sync()

    def replace_secrets(self) -> None:
        """Replace the passwords, the SSH key and the token while the daemon is stopped."""
        self.monitor.systemctl("stop", "failoverd")
        for name in (*PASSWORD_FILES, "token"):
            (self.monitor.etc / name).write_text(f"{secrets.token_hex(32)}\n")
        self.monitor.run(["rm", "/etc/failoverd/id_ed25519"])
        self.monitor.sync()
        self.monitor.failoverd("setup", "--yes", timeout_s=200)

    def upgrade_packages(self) -> None:
        for host in self.hosts:
            neighbors.upgrade_unattended(host)
            host.sync()

    def remove_kept_data(self) -> None:
        """Remove what each rejoin has asked the operator to remove. A copy needs that room."""
        for server in self.servers:
            kept = f"{server.data_dir}.failoverd"
            server.run(["sh", "-c", f"rm -rf {kept}/wal-* {kept}/old-*"])
            server.sync()

    def _trust(self, host, *authorities) -> None:
        bundle = b"".join(certificate.public_bytes(Encoding.PEM) for certificate, _ in authorities)
        host.run(["install", "-m", "644", "/dev/stdin", ROOT], input=bundle.decode())

    def _give_certificate(self, host) -> None:
        address = LISTEN_ADDRESS if host is self.monitor else host.address
        pair = issue(host.name, self._authority, days_left=200, address=address)
        self._write(host, "server.pem", written(self.lab.directory, host.name, pair).read_text())

    @staticmethod
    def _write(host, name: str, text: str) -> None:
        is_server = isinstance(host, PoweredServer)
        folder, owner = (ETC, "postgres") if is_server else ("/etc/failoverd", "failoverd")
        script = 'install -m 600 -o "$1" /dev/stdin "$2.new" && mv "$2.new" "$2"'
        host.run(["sh", "-c", script, "sh", owner, f"{folder}/{name}"], input=text)
