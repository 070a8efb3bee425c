"""Shuts hosts down without telling failoverd, and checks what every such handover promises."""

import json
import time
from dataclasses import dataclass
from typing import Any

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import PoweredHost, PoweredServer, Shutdown
from tests.lab.unattended.scenarios import measure

REJOINS_WITHIN_S = 30
"""Half of the default `rejoin_delay`, which a host that was shut down does not wait for."""


@dataclass(frozen=True, slots=True)
class Handover:
    outage_s: float
    rejoin_s: float
    """From the start of the old primary's boot until the cluster is protected again."""


def shutdown_unit(server: PoweredServer) -> str:
    return f"failoverd-shutdown-{server.service.replace('@', '-')}.service"


def silence_shutdown(server: PoweredServer) -> None:
    """Keep the host from announcing its next shutdown, like one that an earlier release set up."""
    folder = f"/run/systemd/system/{shutdown_unit(server)}.d"
    server.run(["mkdir", "-p", folder])
    server.run(["tee", f"{folder}/lab.conf"], input="[Service]\nExecStop=\n")
    server.systemctl("daemon-reload")


def incidents(cluster: InstalledCluster) -> list[dict[str, Any]]:
    """Return the history without its fallbacks, newest first."""
    rows = json.loads(cluster.monitor.failoverd("history", "--json").stdout)
    return [row for row in rows if row["outcome"] != "fallback"]


def wait_until_booted(cluster: InstalledCluster, *hosts: PoweredHost) -> None:
    for host in hosts:
        is_active = ["systemctl", "is-active", "lab.target"]
        cluster.wait_until(
            lambda h=host, c=is_active: h.run(c, check=False).returncode == 0,
            RECOVERY_S,
            f"{host.name} has booted",
        )


def assert_handed_over(cluster: InstalledCluster, old: PoweredServer, since: float) -> None:
    """Fail unless a switchover for the shutdown has replaced `old`, provably without loss."""
    cluster.wait_until(lambda: cluster.primary is not old, 40, "another node accepts writes")

    def finished_incident() -> dict[str, Any] | None:
        incident = cluster.status()["last_incident"]
        return incident if incident and incident["new_primary"] == cluster.primary.name else None

    incident = cluster.wait_until(finished_incident, 30, "the incident has ended")
    assert (incident["trigger"], incident["host_shutdown"]) == ("switchover", True), incident
    assert (incident["loss_proven"], incident["lost_bytes"]) == (True, 0), incident
    status = cluster.status()
    assert not status["cooldown_remaining_s"]
    assert not status["nodes"][old.name]["boot_warning"]
    cluster.assert_never_two_primaries(since)
    cluster.assert_nothing_lost()


def reboot_primary(
    cluster: InstalledCluster, way: Shutdown = Shutdown.REBOOT, off_s: float = 0
) -> Handover:
    """Reboot the primary's host, check the handover, and wait until the host has rejoined."""
    old, since = cluster.primary, time.time()
    if way is Shutdown.SOFT:
        cluster.reboot(old, way)
    else:
        cluster.shut_down(old, way)
        time.sleep(off_s)
        cluster.power_on(old)
    booted_at = time.time()
    assert_handed_over(cluster, old, since)
    cluster.wait_until_protected(REJOINS_WITHIN_S)
    handover = Handover(measure(cluster, since).outage_s, time.time() - booted_at)
    print(f"{way.value}: {handover}")  # noqa: T201
    cluster.assert_never_two_primaries(since)
    return handover


def assert_recovers(cluster: InstalledCluster) -> None:
    """Fail unless the cluster becomes protected again, with every commit and with no command."""
    try:
        cluster.wait_until_protected()
    finally:
        cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()
    wait_until_booted(cluster, *cluster.hosts)


def last_delay_s(server: PoweredServer) -> float:
    """Return how long failoverd's unit delayed the shutdown of the previous boot."""
    command = ["journalctl", "--boot=-1", "--output=json", f"UNIT={shutdown_unit(server)}"]
    entries = map(json.loads, server.run([*command, "JOB_TYPE=stop"]).stdout.splitlines())
    *_, began_us, ended_us = (int(entry["__MONOTONIC_TIMESTAMP"]) for entry in entries)
    return (ended_us - began_us) / 1e6
