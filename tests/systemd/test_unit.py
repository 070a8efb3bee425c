"""The shipped unit and its sandbox, under a real systemd."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from tests.systemd.machine import CHECKOUT, INTERPRETER, booted

CONFIG = """\
clusters:
  main:
    nodes:
      pg1: {host: 192.0.2.11}
      pg2: {host: 192.0.2.12}
    postgres: {bin_dir: /usr/bin, data_dir: /data}
    sql: {password_file: /etc/failoverd/password}
    ssh: {key_file: /etc/failoverd/id_ed25519, known_hosts: /etc/failoverd/known_hosts}
"""


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with booted(tmp_path_factory.mktemp("systemd")) as running:
        etc = running.root / "etc" / "failoverd"
        etc.mkdir(exist_ok=True)
        etc.chmod(0o755)
        for name, text, mode in (
            ("password", "secret\n", 0o600),
            ("known_hosts", "", 0o644),
            ("config.yaml", CONFIG, 0o644),
        ):
            (etc / name).write_text(text)
            (etc / name).chmod(mode)
        key = etc / "id_ed25519"
        key.unlink(missing_ok=True)
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key)], check=True)
        running.run("systemctl", "daemon-reload")
        yield running


def write_config(machine, text):
    (Path(machine.root) / "etc/failoverd/config.yaml").write_text(text)


@pytest.fixture
def started(machine):
    write_config(machine, CONFIG)
    machine.run("systemctl", "reset-failed", "failoverd", check=False)
    machine.run("systemctl", "start", "failoverd")
    yield machine
    machine.run("systemctl", "stop", "failoverd")


@pytest.mark.systemd
def test_start_returns_when_ready_and_sets_status_text(started):
    assert started.show("ActiveState") == "active"
    assert "main: Probing every node" in started.wait_for(
        "StatusText", lambda text: "main:" in text
    )


@pytest.mark.systemd
def test_unit_starts_after_network_and_time_sync(started):
    assert {"network-online.target", "time-sync.target"} <= set(started.show("After").split())
    assert "network-online.target" in started.show("Wants").split()


@pytest.mark.systemd
def test_root_only_secrets_are_readable_at_documented_paths(started):
    details = json.dumps(_details_of_nodes(started))
    assert "Permission" not in details
    assert "No such file" not in details
    for path in ("/etc/failoverd/password", "/etc/failoverd/id_ed25519"):
        assert oct((Path(started.root) / path[1:]).stat().st_mode & 0o777) == "0o600"


LATER_THAN_239 = (
    "LoadCredential", "ProtectClock", "ProtectHostname", "ProtectKernelLogs", "ProtectProc",
    "RestartKillSignal", "RestrictSUIDSGID", "TimeoutAbortSec",
)  # fmt: skip
"""Source: systemd's NEWS. The specifier %d came with 251."""

KNOWN_TO_239 = """
    After BindReadOnlyPaths CapabilityBoundingSet Description ExecReload ExecStart Group
    KillMode LimitCORE LockPersonality MemoryDenyWriteExecute MemoryMax NoNewPrivileges
    NotifyAccess OOMScoreAdjust PrivateDevices PrivateTmp ProtectControlGroups
    ProtectHome ProtectKernelModules ProtectKernelTunables ProtectSystem RemoveIPC Restart
    RestartPreventExitStatus RestartSec RestrictAddressFamilies RestrictNamespaces
    RestrictRealtime RuntimeDirectory RuntimeDirectoryMode StartLimitIntervalSec
    StateDirectory StateDirectoryMode SystemCallArchitectures SystemCallErrorNumber
    SystemCallFilter TasksMax TimeoutStopSec Type UMask User WantedBy Wants WatchdogSec
    ExecStartPre ReadWritePaths RuntimeDirectoryPreserve
"""
"""Source: `load-fragment-gperf.gperf.m4` of systemd 239, as Red Hat Enterprise Linux 8 has it."""


def test_every_setting_is_known_to_systemd_239_or_can_be_ignored():
    text = "".join(unit.read_text() for unit in CHECKOUT.glob("systemd/*.service"))
    settings = set(re.findall(r"^([A-Z]\w+)=", text, re.MULTILINE))
    assert settings == {*KNOWN_TO_239.split(), *LATER_THAN_239, "OOMPolicy"}


@pytest.mark.systemd
def test_service_starts_on_systemd_without_load_credential(machine):
    """Old systemd ignores unknown settings, so `failoverd setup` gives the user the secrets."""
    unit = Path(machine.root) / "etc/systemd/system/failoverd.service"
    text, secrets = unit.read_text(), ["/etc/failoverd/password", "/etc/failoverd/id_ed25519"]
    older = text.replace("%d", "%Z")
    for setting in LATER_THAN_239:
        assert f"\n{setting}=" in older
        older = older.replace(f"\n{setting}=", f"\nNotKnownYet{setting}=")
    write_config(machine, CONFIG)
    try:
        unit.write_text(older)
        machine.run("chown", "failoverd", *secrets)
        machine.run("chmod", "400", *secrets)
        machine.run("systemctl", "daemon-reload")
        machine.run("systemctl", "start", "failoverd")
        details = json.dumps(_details_of_nodes(machine))
        assert "Permission" not in details
        assert "No such file" not in details
    finally:
        machine.run("systemctl", "stop", "failoverd")
        unit.write_text(text)
        machine.run("chown", "root", *secrets)
        machine.run("chmod", "600", *secrets)
        machine.run("systemctl", "daemon-reload")


def _details_of_nodes(machine):
    """Wait until every node has been probed, and return the details of its SQL and host probes."""
    statuses = []

    def details():
        statuses.append(json.loads(machine.run("failoverd", "status", "--json").stdout))
        pairs = [(n["detail"], n["host_detail"]) for n in statuses[-1]["nodes"].values()]
        return pairs if all(sql and host for sql, host in pairs) else []

    what = "every node has been probed"
    return wait_until(details, 60, what, evidence=lambda: str(statuses[-1]), interval_s=0.2)


@pytest.mark.systemd
def test_usr2_pause_survives_restart(started):
    started.run("systemctl", "kill", "--kill-who=main", "-s", "USR2", "failoverd")
    started.wait_for("StatusText", lambda text: "paused" in text.lower())
    started.run("systemctl", "restart", "failoverd")
    started.wait_for("StatusText", lambda text: "paused" in text.lower())
    started.run("systemctl", "kill", "--kill-who=main", "-s", "USR2", "failoverd")
    started.wait_for("StatusText", lambda text: "paused" not in text.lower())


@pytest.mark.systemd
def test_reload_of_invalid_configuration_fails_and_service_keeps_running(started):
    started.run("systemctl", "reload", "failoverd")
    write_config(started, CONFIG + "    detection: {intervall: 1s}\n")
    assert started.run("systemctl", "reload", "failoverd", check=False).returncode != 0
    started.wait_for_line("did you mean interval?")
    assert started.show("ActiveState") == "active"


@pytest.mark.systemd
def test_service_restarts_after_crash_but_not_after_configuration_error(started):
    started.run("systemctl", "kill", "--kill-who=main", "-s", "KILL", "failoverd")
    started.wait_for("NRestarts", lambda count: count == "1")
    started.wait_for("ActiveState", lambda state: state == "active")
    started.run("systemctl", "stop", "failoverd")
    assert started.show("Result") == "success"
    write_config(started, "clusters: {}\n")
    assert started.run("systemctl", "start", "failoverd", check=False).returncode != 0
    assert started.show("ExecMainStatus") == "78"
    assert started.show("ActiveState") == "failed"


@pytest.mark.campaign
@pytest.mark.systemd
def test_service_restarts_after_reaching_memory_limit(started):
    before = started.show("MainPID")
    leave_no_memory(started, before)
    # The daemon either exits, or hangs while starting a thread until the watchdog kills it.
    started.wait_for("NRestarts", lambda count: int(count) >= 1, within_s=60)
    give_memory_back(started)
    started.wait_for("MainPID", lambda pid: pid not in ("0", before))
    started.wait_for("ActiveState", lambda state: state == "active")
    assert "main: Probing every node" in started.wait_for(
        "StatusText", lambda text: "main:" in text
    )


MANY_CONNECTIONS = """
import contextlib, socket
open_ones = []
with contextlib.suppress(OSError):
    for _ in range(900):
        one = socket.create_connection(("127.0.0.1", 9187), 5)
        one.sendall(b"GET /metrics HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n")
        open_ones.append(one)
"""


def has_memory_controller(machine):
    return machine.show("MemoryCurrent").isdecimal()


def leave_no_memory(machine, pid):
    """Lower the unit's memory limit, or its address space limit without a memory controller.

    In the first case the kernel kills the daemon. In the second an allocation fails and it exits.
    """
    if has_memory_controller(machine):
        machine.run("systemctl", "set-property", "--runtime", "failoverd", "MemoryMax=8M")
        return
    # Run prlimit as the daemon's user, which needs no extra privileges.
    owner = machine.run("stat", "-c", "--reuid=%u --regid=%g", f"/proc/{pid}").stdout.split()
    limit = ["prlimit", "--pid", pid, "--as=4096:4096"]
    machine.run("setpriv", *owner, "--clear-groups", "--", *limit)
    # The memory that it already has could last a long time, so force new allocations.
    machine.run(INTERPRETER, "-c", MANY_CONNECTIONS)


def give_memory_back(machine):
    if has_memory_controller(machine):
        machine.run("systemctl", "set-property", "--runtime", "failoverd", "MemoryMax=1G")


@pytest.mark.systemd
def test_only_group_members_can_use_control_socket(started):
    as_nobody = ["setpriv", "--reuid=65534", "--regid=65534"]
    member = started.run(*as_nobody, "--groups=failoverd", "--", "failoverd", "status")
    assert "main" in member.stdout
    other = started.run(*as_nobody, "--clear-groups", "--", "failoverd", "status", check=False)
    assert other.returncode == 3


@pytest.mark.systemd
def test_refused_usr1_is_logged_and_service_keeps_running(started):
    before = started.show("MainPID")
    started.run("systemctl", "kill", "--kill-who=main", "-s", "USR1", "failoverd")
    started.wait_for_line("SIGUSR1 was refused")
    assert started.show("MainPID") == before


OWN_PLACES = """\
daemon:
  listen: 127.0.0.1:9188
  state_dir: /var/lib/failoverd/second
  control_socket: /run/failoverd-second/control.sock
"""


@pytest.mark.systemd
def test_template_unit_runs_second_daemon(started):
    etc = Path(started.root) / "etc/failoverd"
    text = CONFIG.replace("/etc/failoverd/password", "/etc/failoverd/second.password")
    (etc / "second.yaml").write_text(
        text.replace("/etc/failoverd/id_ed25519", "/etc/failoverd/second.key") + OWN_PLACES
    )
    shutil.copy(etc / "password", etc / "second.password")
    shutil.copy(etc / "id_ed25519", etc / "second.key")
    started.run("systemctl", "start", "failoverd@second")
    for config in ("config", "second"):
        started.run("failoverd", "-c", f"/etc/failoverd/{config}.yaml", "status")
    started.run("systemctl", "reload", "failoverd@second")
    started.run("systemctl", "stop", "failoverd@second")
    assert started.show("ActiveState") == "active"
    started.run("test", "-e", "/run/failoverd/control.sock")


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze here")
@pytest.mark.parametrize("name", sorted(path.name for path in CHECKOUT.glob("systemd/*.service")))
@pytest.mark.long
def test_unit_passes_verify_and_security_analysis(tmp_path, name):
    unit = tmp_path / name
    text = (CHECKOUT / "systemd" / name).read_text()
    unit.write_text(
        text.replace("=failoverd run", "=/bin/true").replace("=failoverd ", "=/bin/true ")
    )
    verified = subprocess.run(
        ["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, check=False
    )
    assert (verified.returncode, verified.stderr) == (0, "")
    judged = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", "--threshold=20", str(unit)],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert judged.returncode == 0, judged.stdout


def test_unit_needs_no_user_namespace():
    """Hardened RHEL sets user.max_user_namespaces to 0, and such a unit then fails to start."""
    assert "PrivateUsers=" not in (CHECKOUT / "systemd/failoverd.service").read_text()


def test_both_units_have_the_same_sandbox():
    plain, template = (
        {
            line.partition("=")[0]: line
            for line in (CHECKOUT / "systemd" / name).read_text().splitlines()
            if "failoverd" not in line and not line.startswith(("#", "Description="))
        }
        for name in ("failoverd.service", "failoverd@.service")
    )
    assert plain == template
