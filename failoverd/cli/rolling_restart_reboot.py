"""The parts of `failoverd restart --reboot` that run in the operator's command."""

import contextlib
import shlex
from collections.abc import Sequence

from failoverd.cli.check import CHECK_S
from failoverd.cli.client import Remote, TimedOut, Unreachable, ask
from failoverd.cli.context import Context
from failoverd.cli.waiting import polls
from failoverd.observability.documents import Readiness, Status
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.text import listed, they

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
FIND_PGBOUNCER = "grep -qsx pgbouncer /proc/[0-9]*/comm"
INSPECT = f"""{BOOT_ID} || exit
! {FIND_PGBOUNCER} || echo PgBouncer
! systemctl is-active --quiet failoverd.service 2>/dev/null || echo failoverd
"""
REBOOT = f"""
[ "$({BOOT_ID})" = "$boot_id" ] || {{ echo "the host's boot ID has changed" >&2; exit 1; }}
echo rebooting
export SYSTEMCTL_SKIP_AUTO_SOFT_REBOOT=1
[ ! -d /run/systemd/system ] || exec systemctl reboot
PATH=$PATH:/usr/sbin:/sbin
exec reboot
"""
"""If /run/nextroot is mounted, systemd 255 and later would otherwise keep the kernel running.

The boot ID would then stay the same, and the daemon would wait for a new one.
"""
REBOOT_SENT_WITHIN_S = 30.0
DISCONNECTED = 128
"""Higher exit statuses mean that a signal ended the script, or that ssh lost its connection."""

CHECKS_PASS_WITHIN_S, CHECK_AGAIN_S = 30.0, 3.0
"""How long a host's other services may take to start, and how often it is checked meanwhile."""


def why_not_to_reboot(obj: Context, node: str, shell: Shell) -> str:
    """Return why this node's host must not be rebooted, or "". Raises SetupError on a timeout."""
    if shell.user != "root":
        return f"a reboot of {node} needs root, but the login is {shell.user} (see --ssh-user)"
    answer = shell.run(INSPECT)
    if answer.status or not answer.output.strip():
        return f"the host of {node} could not be inspected: {answer.complaint}"
    boot_id, *programs = answer.output.split()
    if boot_id == Shell("").run(BOOT_ID).output.strip():
        programs.append("failoverd")
    clusters = obj.ask("GET", "/api/v1/clusters")[1]["clusters"]
    others = sorted({*programs, *servers_beside(clusters, obj.cluster, node)})
    if not others:
        return ""
    return (
        f"the host of {node} also runs {listed(others)}, so you must reboot it yourself.\n"
        "To reboot another host: failoverd restart NODE --reboot"
    )


def needed_servers(obj: Context, node: str) -> list[str] | None:
    """Name the other servers that forbid a reboot, or return None if the daemon does not answer."""
    try:
        http_status, answer = ask(obj.daemon, "GET", "/api/v1/clusters")
    except Unreachable, TimedOut:
        return None
    is_listed = http_status == 200 and any(s["cluster"] == obj.cluster for s in answer["clusters"])
    return servers_beside(answer["clusters"], obj.cluster, node) if is_listed else None


def servers_beside(clusters: Sequence[Status], cluster: str, node: str) -> list[str]:
    """Name the servers at the node's address that are in this cluster, or that commits need."""
    hosts = {
        (status["cluster"], name): fields["address"].rpartition(":")[0]
        for status in clusters
        for name, fields in status["nodes"].items()
        if status["cluster"] == cluster or name == status["primary"] or fields["stop_warning"]
    }
    own = hosts.pop((cluster, node))
    return [f"{name} of cluster {of}" for (of, name), host in hosts.items() if host == own]


def send_reboot(shell: Shell, boot_id: str) -> str:
    """Reboot a host that is still in this boot. Return why it refused, or "".

    A reboot may cut off its own reply, so only the daemon can tell whether it took place.
    """
    try:
        answer = shell.run(f"boot_id={shlex.quote(boot_id)}{REBOOT}", REBOOT_SENT_WITHIN_S)
    except SetupError:
        return ""
    was_cut_off = answer.status > DISCONNECTED and "rebooting" in answer.output
    return "" if was_cut_off or not answer.status else answer.complaint


def why_not_ready(obj: Context, node: str) -> str:
    """Run the readiness checks until the node passes. Return its lasting failures, or ""."""

    def check() -> str:
        with contextlib.suppress(Unreachable, TimedOut):
            where = f"/api/v1/clusters/{obj.cluster}/check"
            http_status, readiness = ask(obj.daemon, "POST", where, timeout_s=CHECK_S)
            if http_status == 200 and readiness["checks"]:
                return failed_checks(readiness, node)
        return "the daemon could not run them"

    for failures, _ in polls(check, CHECKS_PASS_WITHIN_S, CHECK_AGAIN_S):
        if not failures:
            break
    return failures


def failed_checks(readiness: Readiness, node: str) -> str:
    return "; ".join(
        f"{result['sentence']} ({result['check']})"
        for result in readiness["checks"]
        if result["node"] == node
        and (result["verdict"] == "fail" or result["downgraded"] or result["overdue"])
    )


def monitor_advice(obj: Context, status: Status) -> str:
    """Say whether the daemon's own host can be rebooted next."""
    is_local = not isinstance(obj.daemon, Remote)
    absent = [
        name
        for name, node in status["nodes"].items()
        if name != status["primary"] and node["receiver"] != "streaming"
    ]
    if absent:
        advice = f"Do not do that yet: {they(absent, 'does', 'do')} not stream."
    elif status["verdict"]["level"] in ("pending", "critical"):
        advice = "Before you do that: failoverd status"
    elif is_local and Shell("").run(FIND_PGBOUNCER).status == 0:
        advice = "That would disconnect the clients of its PgBouncer."
    else:
        advice = "It is safe to do that now."
    host = "This host" if is_local else "The daemon's host"
    return f"{host} was not rebooted. {advice}"
