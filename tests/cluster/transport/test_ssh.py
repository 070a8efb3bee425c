"""The SSH transport against a private sshd, or against asyncssh's server."""

import asyncio
import contextlib
import getpass
import json
import os
import pwd
import shutil
import signal
import socket
import subprocess
import tracemalloc
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import asyncssh
import pytest
from click.testing import CliRunner

from failoverd.cli.main import cli
from failoverd.config.section import Ssh
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.demo import postgres
from failoverd.transport import ssh
from failoverd.transport.addresses import ResolvingLoop
from failoverd.transport.budget import Lane
from failoverd.transport.host import Priority
from failoverd.transport.host_keys import read_host_key, replace_host_key
from failoverd.transport.host_streams import read_stream
from failoverd.transport.ssh import SshAddress, SshHost
from tests.cluster.harness import servers
from tests.support.descriptors import open_descriptors
from tests.support.waiting import until

pytestmark = pytest.mark.long

SSHD = shutil.which("sshd", path="/usr/sbin:/usr/local/sbin:/usr/bin")
HANG = "#!/bin/sh\necho $$ >{file}\nexec sleep 600\n"


@dataclass(frozen=True, slots=True)
class Keys:
    directory: Path

    @property
    def of_host(self) -> Path:
        return self.directory / "host_key"

    @property
    def of_client(self) -> Path:
        return self.directory / "client_key"

    @property
    def authorized(self) -> Path:
        return self.directory / "authorized_keys"

    def address(self, port: int, known_key: Path | None = None) -> SshAddress:
        public = (known_key or self.of_host).with_suffix(".pub").read_text()
        known_hosts = self.directory / "known_hosts"
        known_hosts.write_text(f"[127.0.0.1]:{port} {public}")
        ssh = Ssh(
            port=port,
            user=getpass.getuser(),
            key_file=str(self.of_client),
            known_hosts=str(known_hosts),
        )
        return SshAddress("127.0.0.1", ssh)


def with_other(address: SshAddress, **keys: object) -> SshAddress:
    return replace(address, ssh=address.ssh.model_copy(update=keys))


def make_keys(directory: Path) -> Keys:
    keys = Keys(directory)
    for file in (keys.of_host, keys.of_client):
        key = asyncssh.generate_private_key("ssh-ed25519")
        key.write_private_key(file)
        key.write_public_key(file.with_suffix(".pub"))
        file.chmod(0o600)
    shutil.copy(keys.of_client.with_suffix(".pub"), keys.authorized)
    return keys


@dataclass(frozen=True, slots=True)
class Sshd:
    process: subprocess.Popen[bytes]
    port: int

    def sessions(self) -> list[int]:
        """Return the PIDs of the sshd processes that serve connections."""
        return [pid for pid in descendants(self.process.pid) if name_of(pid).startswith("sshd")]

    def signal(self, number: signal.Signals, *, listener: bool = False) -> None:
        for pid in [*self.sessions(), *([self.process.pid] if listener else [])]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


def name_of(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/comm").read_text()
    except OSError:
        return ""


def descendants(pid: int) -> list[int]:
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except OSError:
        return []
    return [
        process_id for child in map(int, children) for process_id in [child, *descendants(child)]
    ]


def start_sshd(keys: Keys, also: str = "") -> Sshd:
    (port,) = postgres.free_ports(1)
    config = keys.directory / "sshd_config"
    config.write_text(
        f"ListenAddress 127.0.0.1\nPort {port}\nHostKey {keys.of_host}\n"
        f"AuthorizedKeysFile {keys.authorized}\nPidFile none\nStrictModes no\nUsePAM no\n"
        "PermitRootLogin yes\nPasswordAuthentication no\nUseDNS no\nPrintLastLog no\n"
        f"{also}\n"
    )
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)  # privilege separation directory
    assert SSHD is not None
    process = subprocess.Popen(
        [SSHD, "-D", "-E", keys.directory / "sshd.log", "-f", config],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    sshd = Sshd(process, port)
    servers.wait_until(lambda: accepts(port), "sshd")
    return sshd


def accepts(port: int) -> bool:
    with socket.socket() as attempt:
        return attempt.connect_ex(("127.0.0.1", port)) == 0


def stop_sshd(sshd: Sshd) -> None:
    sshd.signal(signal.SIGCONT, listener=True)
    sshd.signal(signal.SIGKILL, listener=True)
    sshd.process.wait(10)


def may_log_in() -> bool:
    """Return whether this account is unlocked. Without PAM, sshd refuses locked accounts."""
    shadow = Path("/etc/shadow")
    if not os.access(shadow, os.R_OK):
        return True
    name = pwd.getpwuid(os.geteuid()).pw_name
    return not any(line.startswith(f"{name}:!") for line in shadow.read_text().splitlines())


needs_sshd = pytest.mark.skipif(SSHD is None or not may_log_in(), reason="no sshd to log in to")


@pytest.fixture
def keys(tmp_path):
    return make_keys(tmp_path)


@pytest.fixture
def sshd(keys):
    running = start_sshd(keys)
    yield running
    stop_sshd(running)


@pytest.fixture
async def connect():
    """Return a factory for SSH hosts. At teardown, close them and check that no task is left."""
    before = other_tasks()
    async with contextlib.AsyncExitStack() as hosts:

        def host(address: SshAddress) -> SshHost:
            ssh_host = SshHost(NodeName("pg1"), address, servers.monotonic)
            hosts.push_async_callback(ssh_host.close)
            return ssh_host

        yield host
    await until(lambda: other_tasks() <= before, "what asyncio closes in its next rounds is closed")


def other_tasks():
    return asyncio.all_tasks() - {asyncio.current_task()}


def data_directory(directory: Path) -> dict[str, str]:
    """Create a fake installation whose programs write their PID to `pid` and then hang."""
    data, programs = directory / "data", directory / "bin"
    data.mkdir()
    programs.mkdir()
    (data / "PG_VERSION").write_text("18\n")
    for name in ("pg_controldata", "pg_isready"):
        (programs / name).write_text(HANG.format(file=directory / "pid"))
        (programs / name).chmod(0o755)
    return {"data_dir": str(data), "bin_dir": str(programs), "port": "5432"}


def pid_in(file: Path) -> int:
    servers.wait_until(lambda: file.exists() and file.read_text().endswith("\n"), "its pid")
    return int(file.read_text())


REACH = {"bin_dir": "/nowhere", "port": "5432"}
"""Arguments for `reach` that fail immediately with exit status 16."""


@needs_sshd
@pytest.mark.campaign
async def test_concurrent_calls_share_one_connection(sshd, keys, connect, primary):
    host = connect(keys.address(sshd.port))
    client = servers.host_client(primary, host)
    answers = await asyncio.gather(*(client.call("status") for _ in range(8)))
    assert all(answer.done for answer in answers)
    assert answers[0].field("directory_identity")
    # The connection that checked whether sshd listens may not have closed yet.
    servers.wait_until(lambda: len(connections(sshd)) == 1, "one connection")
    stopped = await client.act("stop", mode="immediate")
    assert stopped.done
    assert postgres.processes(primary) == ()
    started = await client.act("start")
    assert started.done
    assert postgres.postmaster_pid(primary)


def connections(sshd: Sshd) -> list[int]:
    """Return the PIDs of the listener's direct children, one per connection."""
    listener = sshd.process.pid
    children = Path(f"/proc/{listener}/task/{listener}/children").read_text().split()
    return [int(pid) for pid in children if name_of(int(pid)).startswith("sshd")]


@needs_sshd
async def test_connection_that_closes_as_the_command_starts_is_lost(
    sshd, keys, connect, monkeypatch
):
    request = asyncssh.SSHClientChannel._make_request

    async def close_after(channel, *arguments):
        result, connection = await request(channel, *arguments), channel.get_connection()
        connection.abort()
        await connection.wait_closed()
        return result

    monkeypatch.setattr(asyncssh.SSHClientChannel, "_make_request", close_after)
    answer = await connect(keys.address(sshd.port)).call("reach", REACH, timeout_s=10)
    assert answer.outcome is Outcome.LOST
    assert "closed" in answer.run.output


@needs_sshd
async def test_readiness_call_renews_an_old_connection_with_the_current_key_files(
    sshd, keys, connect, monkeypatch
):
    address = keys.address(sshd.port)
    host = connect(address)
    assert (await host.call("reach", REACH, timeout_s=10)).exit_status == 16
    known_hosts = address.ssh.host_keys.read_text()
    address.ssh.host_keys.write_text("")
    assert (await host.call("readiness", REACH, timeout_s=10)).outcome is Outcome.OK
    monkeypatch.setattr(ssh, "RENEWED_AFTER_S", 0.0)
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    assert (await host.call("readiness", REACH, timeout_s=10)).outcome is Outcome.MISCONFIGURED
    address.ssh.host_keys.write_text(known_hosts)
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK


@needs_sshd
async def test_old_connection_is_kept_for_a_while_if_its_renewal_is_refused(
    sshd, keys, connect, monkeypatch
):
    async def refuse():
        raise asyncssh.PermissionDenied("System is going down")

    host = connect(keys.address(sshd.port))
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    monkeypatch.setattr(ssh, "RENEWED_AFTER_S", 0.0)
    monkeypatch.setattr(host, "_connect", refuse)
    assert (await host.call("readiness", REACH, timeout_s=10)).outcome is Outcome.OK
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    monkeypatch.setattr(ssh, "NO_LOGIN_S", 0.0)
    assert (await host.call("readiness", REACH, timeout_s=10)).outcome is Outcome.MISCONFIGURED


@needs_sshd
async def test_connection_outlives_reloads_only_while_logins_are_refused(sshd, keys, connect):
    address = keys.address(sshd.port)
    host = connect(address)
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    first = set(sshd.sessions())
    authorized = keys.authorized.read_text()
    keys.authorized.write_text("")

    async def reload(previous):
        waiting = asyncio.create_task(previous.call("reach", REACH, timeout_s=10))
        await asyncio.sleep(0)
        successor = connect(address)
        successor.inherit(previous)
        waiting.cancel()
        await previous.close()
        return successor

    host = await reload(await reload(host))
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    host = await reload(host)
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK

    keys.authorized.write_text(authorized)
    host = await reload(host)
    host.end_login_pause()
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    await until(lambda: first.isdisjoint(sshd.sessions()), "a new login has replaced the first")


@needs_sshd
async def test_connection_is_not_inherited_by_another_login(sshd, keys, connect):
    address = keys.address(sshd.port)
    before = connect(address)
    assert (await before.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    after = connect(with_other(address, key_file=keys.of_host))
    after.inherit(before)
    assert (await after.call("reach", REACH, timeout_s=10)).outcome is Outcome.MISCONFIGURED


@needs_sshd
async def test_wrong_host_key_is_rejected(sshd, keys, connect):
    host = connect(keys.address(sshd.port, known_key=keys.of_client))
    answer = await host.call("reach", REACH, timeout_s=10)
    assert (answer.outcome, answer.done) == (Outcome.MISCONFIGURED, False)
    assert "host key" in answer.run.output
    assert answer.code == "host_key"


AUTHORITY = 'echo "@cert-authority * $(cat ca.pub)" >>known_hosts'
OWN_KEY = 'echo "[127.0.0.1]:$PORT $(cat host_key.pub)" >>known_hosts'
OTHER_KEY = 'echo "[127.0.0.1]:$PORT $(cat client_key.pub)" >>known_hosts'
EXPIRED = "-n 127.0.0.1 -V -2d:-1d"


@contextlib.contextmanager
def host_with(keys, known_hosts, *, signing=None, key_type="ed25519", config=""):
    """Yield the address of an sshd whose keys and certificate OpenSSH's own tools have made."""

    def run(script, **variables):
        environment = os.environ | variables
        subprocess.run(["sh", "-ec", script], cwd=keys.directory, env=environment, check=True)

    run(
        "rm -f host_key* client_key*; ssh-keygen -qN '' -t rsa -b 2048 -f ca;"
        f"for key in host_key client_key; do ssh-keygen -qN '' -t {key_type} -f $key; done;"
        "cp client_key.pub authorized_keys"
    )
    if signing is not None:
        run(f"ssh-keygen -qs ca -I pg1 -h {signing} host_key.pub")
        config += f"\nHostCertificate {keys.of_host}-cert.pub"
    sshd = start_sshd(keys, config)
    try:
        address = keys.address(sshd.port)
        run(f": >known_hosts; {known_hosts}", PORT=str(sshd.port))
        yield address
    finally:
        stop_sshd(sshd)


TRUSTED_HOSTS = {
    "certificate": (AUTHORITY, {"signing": "-n 127.0.0.1"}),
    "certificate-beside-an-old-key": (f"{AUTHORITY}; {OTHER_KEY}", {"signing": "-n 127.0.0.1"}),
    "key-with-an-expired-certificate": (f"{AUTHORITY}; {OWN_KEY}", {"signing": EXPIRED}),
    "rsa-key": (OWN_KEY, {"key_type": "rsa -b 2048"}),
}


@needs_sshd
@pytest.mark.parametrize(("known_hosts", "host"), TRUSTED_HOSTS.values(), ids=TRUSTED_HOSTS)
@pytest.mark.sampled(4)
async def test_host_that_known_hosts_trusts_is_reached(keys, connect, known_hosts, host):
    with host_with(keys, known_hosts, **host) as address:
        answer = await connect(address).call("reach", REACH, timeout_s=10)
    assert answer.outcome is Outcome.OK, answer.run.output


UNTRUSTED_HOSTS = {
    "expired-certificate": (AUTHORITY, EXPIRED),
    "certificate-without-principals": (AUTHORITY, ""),
    "certificate-signed-with-sha1": (AUTHORITY, "-n 127.0.0.1 -t ssh-rsa"),
    "certificate-of-another-host": (f"{AUTHORITY}; {OTHER_KEY}", "-n 127.0.0.2"),
    "certificate-of-another-authority": (AUTHORITY.replace("ca.pub", "client_key.pub"), ""),
    "key-of-another-type": (OWN_KEY.replace("host_key.pub", "ca.pub"), None),
}


@needs_sshd
@pytest.mark.parametrize(("known_hosts", "signing"), UNTRUSTED_HOSTS.values(), ids=UNTRUSTED_HOSTS)
@pytest.mark.sampled(4)
async def test_untrusted_host_is_rejected_until_its_key_is_accepted(
    keys, connect, known_hosts, signing
):
    with host_with(keys, known_hosts, signing=signing) as address:
        before = await connect(address).call("reach", REACH, timeout_s=10)
        key = await read_host_key(address.host, address.ssh.port)
        replace_host_key(address.ssh.host_keys, address.host, address.ssh.port, key)
        after = await connect(address).call("reach", REACH, timeout_s=10)
    assert (before.outcome, before.code) == (Outcome.MISCONFIGURED, "host_key")
    assert after.outcome is Outcome.OK, after.run.output


@needs_sshd
@pytest.mark.parametrize("key", ["host_key", "ca"])
async def test_revocation_rejects_a_host_that_is_listed_and_certified(keys, connect, key):
    revoked = f'echo "@revoked * $(cat {key}.pub)" >>known_hosts'
    with host_with(keys, f"{AUTHORITY}; {OWN_KEY}; {revoked}", signing="") as address:
        answer = await connect(address).call("reach", REACH, timeout_s=10)
    assert (answer.outcome, answer.code) == (Outcome.MISCONFIGURED, "host_key")


@needs_sshd
async def test_host_that_signs_only_with_sha1_is_rejected(keys, connect):
    only_sha1 = {"key_type": "rsa -b 2048", "config": "HostKeyAlgorithms ssh-rsa"}
    with host_with(keys, OWN_KEY, **only_sha1) as address:
        answer = await connect(address).call("reach", REACH, timeout_s=10)
    assert (answer.outcome, answer.code) == (Outcome.MISCONFIGURED, "host_key")


def by_lost_name(names, keys, port, known_key):
    """Return the address of a node whose name is gone. Its IP address has an entry too."""
    address = keys.address(port)
    with address.ssh.host_keys.open("a") as known_hosts:
        known_hosts.write(f"[pg1.test]:{port} {known_key.with_suffix('.pub').read_text()}")
    names.lose("pg1.test", "127.0.0.1")
    asyncio.get_running_loop().getaddrinfo = partial(ResolvingLoop.getaddrinfo, None)
    return replace(address, host="pg1.test")


@needs_sshd
async def test_host_is_reached_at_its_last_address(sshd, keys, connect, names):
    host = connect(by_lost_name(names, keys, sshd.port, keys.of_host))
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK


@needs_sshd
async def test_last_address_is_dropped_once_another_host_answers_there(sshd, keys, connect, names):
    host = connect(by_lost_name(names, keys, sshd.port, keys.of_client))
    assert (await host.call("reach", REACH, timeout_s=10)).code == "host_key"
    answer = await host.call("reach", REACH, timeout_s=10)
    assert (answer.outcome, answer.code) == (Outcome.HOST_UNREACHABLE, "no_address")


@needs_sshd
async def test_unknown_host_is_rejected(sshd, keys, connect):
    address = keys.address(sshd.port)
    address.ssh.host_keys.write_text("")
    answer = await connect(address).call("reach", REACH, timeout_s=10)
    assert (answer.outcome, answer.code) == (Outcome.MISCONFIGURED, "no_host_key")


@needs_sshd
async def test_refused_login_is_reported_as_misconfiguration(sshd, keys, connect):
    keys.authorized.write_text("")
    answer = await connect(keys.address(sshd.port)).call("reach", REACH, timeout_s=10)
    assert answer.outcome is Outcome.MISCONFIGURED
    assert "SSH login failed" in answer.run.output


@needs_sshd
async def test_refused_login_is_not_retried_faster_than_sshd_tolerates(sshd, keys):
    authorized = keys.authorized.read_text()
    keys.authorized.write_text("")
    now = [100.0]
    pool = ssh.SshConnectionPool(lambda: now[0])
    address = keys.address(sshd.port)
    for _ in range(6):  # a reload replaces the host
        host = ssh.SshHost("pg1", address, lambda: now[0], pool)
        assert "SSH login failed" in (await host.call("reach", REACH, timeout_s=10)).run.output
    keys.authorized.write_text(authorized)
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.MISCONFIGURED
    now[0] += 10
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    await host.close()
    assert (keys.directory / "sshd.log").read_text().count("authenticating user") == 2


async def test_repaired_login_is_tried_at_once_on_request(sshd, keys):
    authorized = keys.authorized.read_text()
    keys.authorized.write_text("")
    host = ssh.SshHost("pg1", keys.address(sshd.port), lambda: 100.0)
    for _ in range(2):
        await host.call("reach", REACH, timeout_s=10)
    keys.authorized.write_text(authorized)
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.MISCONFIGURED
    host.end_login_pause()
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    await host.close()


class PoolOfOne:
    """Three hosts that share a pool for one idle connection, on a clock that the test advances."""

    def __init__(self, sshd, keys):
        self.now, self._sshd, self._log = 100.0, sshd, keys.directory / "sshd.log"
        pool, address = ssh.SshConnectionPool(lambda: self.now, 1), keys.address(sshd.port)
        self._close_surplus = pool.close_surplus
        self.hosts = [SshHost(f"pg{n}", address, lambda: self.now, pool) for n in (1, 2, 3)]

    async def call_each(self, *hosts):
        """Call each host in turn, each after a pause in which the others become idle."""
        for host in hosts:
            self.now += ssh.KEPT_S
            assert (await host.call("reach", REACH, timeout_s=20)).outcome is Outcome.OK
            self._close_surplus()

    def logins(self):
        return self._log.read_text().count("Accepted publickey")

    def connections(self):
        pid = self._sshd.process.pid
        return len(Path(f"/proc/{pid}/task/{pid}/children").read_text().split())


@pytest.fixture
async def pool(sshd, keys):
    pool = PoolOfOne(sshd, keys)
    yield pool
    await asyncio.gather(*(host.close() for host in pool.hosts))


@needs_sshd
async def test_pool_closes_surplus_connections_and_keeps_that_of_the_primary(pool):
    first, second, primary = pool.hosts
    primary.set_priority(Priority.PRIMARY)
    await pool.call_each(first, second, primary, first)
    await until(lambda: pool.connections() == 2, "one idle and one recent connection are left")
    await pool.call_each(second, primary)
    assert pool.logins() == 4
    pool.now += ssh.KEPT_S
    await until(lambda: pool.connections() == 1, "the surplus is closed without another call")


@needs_sshd
async def test_full_pool_neither_delays_a_call_nor_closes_a_connection_in_use(pool, tmp_path):
    idle, busy, other = pool.hosts
    await pool.call_each(idle)
    hanging = asyncio.create_task(busy.call("status", data_directory(tmp_path), timeout_s=60))
    pid = tmp_path / "pid"
    await until(lambda: pid.exists() and pid.read_text(), "the call is running")
    await pool.call_each(other, other)
    os.kill(int(pid.read_text()), signal.SIGKILL)
    assert (await hanging).outcome is Outcome.OK


@needs_sshd
@pytest.mark.campaign
async def test_incident_reopens_closed_connections_and_exempts_them_from_the_limit(pool):
    healthy, *troubled = pool.hosts
    await pool.call_each(healthy, *troubled, healthy)
    await until(lambda: pool.connections() == 2, "one of the two idle connections is closed")
    for host in troubled:
        host.set_priority(Priority.INCIDENT)
    await until(lambda: pool.logins() == 4, "the closed one has logged in before its next call")
    await pool.call_each(*troubled, healthy, *troubled)
    assert pool.logins() == 4


@needs_sshd
async def test_corrected_known_hosts_file_applies_without_a_pause(sshd, keys):
    address = keys.address(sshd.port)
    known_hosts = address.ssh.host_keys.read_text()
    address.ssh.host_keys.write_text("")
    host = ssh.SshHost("pg1", address, lambda: 100.0)
    for _ in range(3):
        assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.MISCONFIGURED
    address.ssh.host_keys.write_text(known_hosts)
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    await host.close()


@needs_sshd
def test_host_program_command_reports_a_refused_login(sshd, keys):
    keys.authorized.write_text("")
    login = keys.address(sshd.port).ssh.model_dump(mode="json", exclude_defaults=True)
    nodes = {"pg1": {"host": "127.0.0.1"}, "pg2": {"host": "127.0.0.2"}}
    password = keys.directory / "password"
    password.write_text("unused")
    password.chmod(0o600)
    cluster = {"nodes": nodes, "ssh": login, "sql": {"password_file": str(password)}}
    file = keys.directory / "config.yaml"
    file.write_text(json.dumps({"clusters": {"main": cluster}}))
    result = CliRunner().invoke(cli, ["-c", str(file), "host-program", "pg1"])
    assert "directories of pg1: SSH login failed" in result.output
    assert result.exit_code == 1


@needs_sshd
async def test_unreadable_key_files_are_not_reported_as_a_host_failure(sshd, keys, connect):
    address = keys.address(sshd.port)
    garbage = keys.directory / "garbage"
    garbage.write_text("not a key")
    for wrong in (
        with_other(address, known_hosts=keys.directory / "missing"),
        with_other(address, key_file=keys.directory / "missing"),
        with_other(address, key_file=garbage),
    ):
        answer = await connect(wrong).call("reach", REACH, timeout_s=5)
        assert answer.outcome in {Outcome.OUR_FAULT, Outcome.MISCONFIGURED}, answer


@needs_sshd
@pytest.mark.parametrize("most", [1, 2])
@pytest.mark.campaign
async def test_low_max_sessions_is_handled_with_more_connections(keys, connect, most):
    sshd = start_sshd(keys, f"MaxSessions {most}")
    host = connect(keys.address(sshd.port))
    try:
        arguments = data_directory(keys.directory)
        hangs = asyncio.create_task(host.call("status", arguments, timeout_s=60))
        await asyncio.to_thread(pid_in, keys.directory / "pid")
        for _ in range(3):
            answers = await asyncio.gather(
                *(host.call("reach", REACH, timeout_s=20) for _ in range(4))
            )
            assert {answer.outcome for answer in answers} == {Outcome.OK}, answers
        hangs.cancel()
        await asyncio.wait([hangs])
    finally:
        stop_sshd(sshd)


@needs_sshd
async def test_connection_lost_while_sessions_open_is_not_taken_for_max_sessions(
    sshd, keys, connect, monkeypatch
):
    create, opening = asyncssh.SSHClientConnection.create_process, []

    async def lose_at_second(connection, *arguments, **options):
        opening.append(connection)
        if len(opening) == 2:
            asyncio.get_running_loop().call_soon(connection.abort)
        return await create(connection, *arguments, **options)

    monkeypatch.setattr(asyncssh.SSHClientConnection, "create_process", lose_at_second)
    host = connect(keys.address(sshd.port))
    for calls in (2, 4):
        answers = await asyncio.gather(
            *(host.call("reach", REACH, timeout_s=20) for _ in range(calls))
        )
    assert {answer.outcome for answer in answers} == {Outcome.OK}
    assert len(set(opening[-4:])) == 1


BANNERS = {
    "utf-8": "Zutritt nur für Befugte\n".encode(),
    "latin-1": "Zutritt nur für Befugte\n".encode("latin1"),
    "control": b"\x1b[31mACME\x1b[0m\x00\x07\n",
    "long": b"x" * 30000 + b"\n",
}


@needs_sshd
@pytest.mark.parametrize("what", BANNERS)
async def test_login_works_with_any_banner(keys, connect, what):
    banner = keys.directory / "banner"
    banner.write_bytes(BANNERS[what])
    sshd = start_sshd(keys, f"Banner {banner}")
    answer = await connect(keys.address(sshd.port)).call("reach", REACH, timeout_s=20)
    stop_sshd(sshd)
    assert answer.outcome is Outcome.OK, answer.run.output


@needs_sshd
async def test_malformed_known_hosts_lines_are_skipped(sshd, keys, connect):
    address = keys.address(sshd.port)
    known_hosts = address.ssh.host_keys.read_bytes()
    malformed = (
        b"db9.example ssh-ed25519\ndb8.example ssh-rsa AAAA!\n# B\xfcro\n|1|x ssh-rsa AAAA\n"
    )
    address.ssh.host_keys.write_bytes(malformed + known_hosts)
    answer = await connect(address).call("reach", REACH, timeout_s=20)
    assert answer.outcome is Outcome.OK, answer.run.output


@needs_sshd
async def test_large_output_before_the_answer_uses_bounded_memory(keys, connect):
    noise = "head -c 100000000 /dev/zero | tr '\\0' R; echo"
    sshd = start_sshd(keys, f'ForceCommand {noise}; eval "$SSH_ORIGINAL_COMMAND"')
    tracemalloc.start()
    try:
        answer = await connect(keys.address(sshd.port)).call("status", {}, timeout_s=60)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        stop_sshd(sshd)
    assert answer.outcome is Outcome.OK, answer.run.output
    assert peak_bytes < 50_000_000


@needs_sshd
async def test_slow_consumer_of_a_stream_slows_the_host_instead_of_filling_memory(keys, connect):
    size = 48 * 1024 * 1024
    stream = f"cat >/dev/null; echo data={size}; head -c {size} /dev/zero"
    sshd = start_sshd(keys, f"ForceCommand {stream}")
    taken = []

    async def take_slowly(block):
        await asyncio.sleep(0.005)
        taken.append(len(block))

    host = connect(keys.address(sshd.port))
    tracemalloc.start()
    try:
        await host.call("wal_send", {}, timeout_s=120, data=partial(read_stream, take=take_slowly))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        stop_sshd(sshd)
    assert sum(taken) == size
    assert peak_bytes < size / 2


@needs_sshd
async def test_connection_loss_during_a_call_is_reported_as_lost(sshd, keys, connect):
    host = connect(keys.address(sshd.port))
    arguments = data_directory(keys.directory)
    call = asyncio.create_task(host.call("status", arguments, timeout_s=20))
    pid = await asyncio.to_thread(pid_in, keys.directory / "pid")
    sshd.signal(signal.SIGKILL)
    answer = await call
    assert (answer.outcome, answer.exit_status, answer.done) == (Outcome.LOST, None, False)
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
    again = await host.call("reach", REACH, timeout_s=10)
    assert (again.outcome, again.exit_status) == (Outcome.OK, 16)


@needs_sshd
async def test_killed_program_is_not_reported_as_done(sshd, keys, connect):
    host = connect(keys.address(sshd.port))
    arguments = data_directory(keys.directory)
    call = asyncio.create_task(host.call("status", arguments, timeout_s=20))
    pid = await asyncio.to_thread(pid_in, keys.directory / "pid")
    for process_id in [*shells(sshd), pid]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process_id, signal.SIGKILL)
    answer = await call
    assert answer.outcome in {Outcome.LOST, Outcome.TIMED_OUT}
    assert not answer.done


def shells(sshd: Sshd) -> list[int]:
    return [
        process_id
        for process_id in descendants(sshd.process.pid)
        if name_of(process_id).strip() == "sh"
    ]


@needs_sshd
async def test_preopened_shell_serves_the_next_call_with_a_matching_timeout(
    sshd, keys, connect, monkeypatch
):
    monkeypatch.setattr(ssh, "WAITS_S", 15.0)
    host = connect(keys.address(sshd.port))
    host.open_ahead(20)
    await until(lambda: shells(sshd), "it waits")
    (waiting,) = shells(sshd)
    assert (await host.call("reach", REACH, timeout_s=10)).exit_status == 16
    assert shells(sshd) == [waiting]
    call = asyncio.create_task(host.call("status", data_directory(keys.directory), timeout_s=20))
    pid = await asyncio.to_thread(pid_in, keys.directory / "pid")
    assert pid in descendants(waiting)
    os.kill(pid, signal.SIGKILL)
    assert (await call).outcome is Outcome.OK


@needs_sshd
async def test_unused_preopened_shell_exits(sshd, keys, connect, monkeypatch):
    monkeypatch.setattr(ssh, "WAITS_S", 2.0)
    host = connect(keys.address(sshd.port))
    host.open_ahead(20)
    await until(lambda: shells(sshd), "it waits")
    await until(lambda: not shells(sshd), "it has ended")
    assert (await host.call("reach", REACH, timeout_s=20)).exit_status == 16
    assert len(connections(sshd)) == 1


@needs_sshd
async def test_preopening_a_shell_on_a_hung_host_times_out(sshd, keys, connect):
    host = connect(keys.address(sshd.port))
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    sshd.signal(signal.SIGSTOP)
    host.open_ahead(0.5)
    (shell,) = host._ahead.values()
    await until(lambda: not shell.waits, "it is given up", 10)


@needs_sshd
async def test_cancelled_preopened_shell_is_not_used(sshd, keys, connect):
    host = connect(keys.address(sshd.port))
    host.open_ahead(10)
    (shell,) = host._ahead.values()
    shell.cancel()
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK


@needs_sshd
async def test_hung_host_times_out_and_is_reconnected_after_it_recovers(sshd, keys, connect):
    host = connect(keys.address(sshd.port))
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    sshd.signal(signal.SIGSTOP)
    warm = await host.call("reach", REACH, timeout_s=0.5)
    assert (warm.outcome, warm.exit_status) == (Outcome.TIMED_OUT, None)
    assert 0.4 < warm.run.duration_s < 5
    # The listener is not suspended, so a new connection succeeds.
    fresh = await host.call("reach", REACH, timeout_s=10)
    assert fresh.outcome is Outcome.OK
    sshd.signal(signal.SIGSTOP, listener=True)
    assert (await host.call("reach", REACH, timeout_s=0.5)).outcome is Outcome.TIMED_OUT
    assert (await host.call("reach", REACH, timeout_s=0.5)).outcome is Outcome.TIMED_OUT
    sshd.signal(signal.SIGCONT, listener=True)
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK


@needs_sshd
@pytest.mark.campaign
async def test_timeout_of_one_call_does_not_abort_other_calls(sshd, keys, connect):
    host = connect(keys.address(sshd.port))
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    arguments = {**data_directory(keys.directory), "host": "127.0.0.1", "seconds": "600"}
    long = asyncio.create_task(host.call("reach", arguments, timeout_s=60))
    pid = await asyncio.to_thread(pid_in, keys.directory / "pid")
    (keys.directory / "pid").unlink()
    # Calls for the same server would share one pg_isready.
    short = await host.call("reach", {**arguments, "port": "5433"}, timeout_s=5)
    assert short.outcome is Outcome.TIMED_OUT
    os.kill(pid, signal.SIGKILL)
    answer = await long
    assert (answer.outcome, answer.field("answer")) == (Outcome.OK, "no_response")
    os.kill(pid_in(keys.directory / "pid"), signal.SIGKILL)


@needs_sshd
async def test_action_does_not_wait_for_the_calls_in_lanes(sshd, keys, connect):
    host, file = connect(keys.address(sshd.port)), keys.directory / "pids"
    arguments = {**data_directory(keys.directory), "host": "127.0.0.1", "seconds": "20"}
    file.touch()
    (keys.directory / "bin/pg_isready").write_text(HANG.format(file=f">{file}"))
    calls = asyncio.gather(*(
        host.call_in_turn("reach", {**arguments, "port": str(port)}, timeout_s=20, lane=lane)
        for port, lane in enumerate(Lane, 5440)
    ))  # fmt: skip
    await until(lambda: len(file.read_text().split()) == len(Lane), "every lane is in use")
    answer = await host.call("reach", REACH, timeout_s=5)
    for pid in file.read_text().split():
        os.kill(int(pid), signal.SIGKILL)
    await calls
    assert answer.outcome is Outcome.OK


async def test_port_that_accepts_but_never_responds_times_out(keys, connect):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        host = connect(with_other(keys.address(silent.getsockname()[1]), connect_timeout=0.3))
        answer = await host.call("reach", REACH, timeout_s=60)
        assert answer.outcome is Outcome.TIMED_OUT
        assert answer.run.duration_s < 30


@needs_sshd
async def test_login_dropped_by_max_startups_is_no_sign_of_a_dead_host(keys, connect):
    with contextlib.ExitStack() as stack:
        sshd = start_sshd(keys, "MaxStartups 1")
        stack.callback(stop_sshd, sshd)

        def takes_the_only_place() -> bool:
            pending = stack.enter_context(socket.create_connection(("127.0.0.1", sshd.port), 10))
            return pending.recv(4) == b"SSH-"

        servers.wait_until(takes_the_only_place, "a login is pending")
        answer = await connect(keys.address(sshd.port)).call("reach", REACH, timeout_s=20)
        assert answer.outcome is Outcome.LOST


async def test_login_that_fails_after_its_call_gave_up_logs_nothing(keys, connect, caplog):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        host = connect(with_other(keys.address(silent.getsockname()[1]), connect_timeout=0.3))
        for timeout_s in (0.05, 60):  # The second call ends together with the login.
            assert (
                await host.call("reach", REACH, timeout_s=timeout_s)
            ).outcome is Outcome.TIMED_OUT
    assert [record.message for record in caplog.records if record.name == "asyncio"] == []


async def test_slow_login_continues_after_a_call_times_out(keys, connect):
    """The login goes on in the background, so the next call can use the connection."""
    release = asyncio.Event()

    class SlowServer(asyncssh.SSHServer):
        async def begin_auth(self, _username):
            await release.wait()
            return False

    async def process(channel):
        await channel.stdin.read()
        channel.exit(0)

    listener = await asyncssh.listen(
        "127.0.0.1",
        0,
        server_host_keys=[str(keys.of_host)],
        server_factory=SlowServer,
        process_factory=process,
    )
    async with listener:
        port = listener.get_port()
        host = connect(keys.address(port))
        first = await host.call("reach", REACH, timeout_s=0.2)
        assert first.outcome is Outcome.TIMED_OUT
        release.set()
        second = await host.call("reach", REACH, timeout_s=20)
        # The login succeeded, but this server does not run the host program.
        assert (second.outcome, second.exit_status) == (Outcome.LOST, 0)
        await host.close()  # Since Python 3.12, a listener waits for its connections to close.


async def test_call_that_spent_its_time_on_the_login_leaves_the_connection_open(
    keys, connect, monkeypatch
):
    monkeypatch.setattr(ssh, "NEW_FOR_S", 60.0)
    logins, commands = [], []

    class Server(asyncssh.SSHServer):
        def begin_auth(self, username):
            logins.append(username)
            return False

    async def process(channel):
        commands.append(channel)
        await channel.wait_closed()

    host_keys = [str(keys.of_host)]
    async with await asyncssh.listen(
        "127.0.0.1", 0, server_host_keys=host_keys, server_factory=Server, process_factory=process
    ) as listener:
        host = connect(keys.address(listener.get_port()))
        for number, expected_logins in enumerate((1, 1, 2), 1):
            call = asyncio.create_task(host.call("reach", REACH, timeout_s=20))
            await until(lambda n=number: len(commands) == n, "the command has started")
            call.cancel()
            await asyncio.wait([call])
            assert len(logins) == expected_logins
        await host.close()


async def test_repeated_connection_failures_leak_nothing(keys, connect):
    (port,) = postgres.free_ports(1)
    host = connect(keys.address(port))
    hang_up = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    other = connect(with_other(keys.address(port), port=hang_up.sockets[0].getsockname()[1]))
    await host.call("reach", REACH, timeout_s=5)
    await other.call("reach", REACH, timeout_s=5)
    tasks = len(asyncio.all_tasks())
    descriptors = open_descriptors()
    async with hang_up:
        for _ in range(25):
            refused = await host.call("reach", REACH, timeout_s=5)
            assert refused.outcome is Outcome.REFUSED
            lost = await other.call("reach", REACH, timeout_s=5)
            assert lost.outcome is Outcome.LOST
        await wait_for_no_leaks(tasks, descriptors)


async def wait_for_no_leaks(tasks: int, descriptors: int) -> None:
    await until(lambda: len(asyncio.all_tasks()) <= tasks, "every task has ended")
    await until(lambda: open_descriptors() <= descriptors, "every descriptor is closed")


@needs_sshd
async def test_repeated_host_key_rejections_leak_nothing(sshd, keys, connect):
    host = connect(keys.address(sshd.port, known_key=keys.of_client))
    await host.call("reach", REACH, timeout_s=10)
    tasks, descriptors = len(asyncio.all_tasks()), open_descriptors()
    for _ in range(10):
        answer = await host.call("reach", REACH, timeout_s=10)
        assert answer.outcome is Outcome.MISCONFIGURED
    await wait_for_no_leaks(tasks, descriptors)


@needs_sshd
async def test_close_ends_the_connection(sshd, keys, connect):
    host = connect(keys.address(sshd.port))
    assert (await host.call("reach", REACH, timeout_s=10)).outcome is Outcome.OK
    await host.close()
    servers.wait_until(lambda: not sshd.sessions(), "the end of the connection")
