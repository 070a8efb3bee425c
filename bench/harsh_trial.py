"""Plays one harsh storm, and then acts as an operator who does only what `failoverd status` says.

The storm passes if there were never two primaries, no report is wrong about a loss, no loss is
silent, a removed safeguard was named in time, and all nodes stream at the end.
"""

import contextlib
import json
import re
import shlex
import shutil
import threading
import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from bench.storm_trial import STREAMS_WITHIN_S, Outcome, Trial, succeeds
from tests.lab.harness.checks.commits import Commit
from tests.lab.harness.checks.figures import Report, false_losses, reports_since
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.monitor import STATE_DIR
from tests.lab.harness.hosts.powered import PoweredHost
from tests.lab.unattended.storms import (
    HARSH_STORM_S,
    KEEPS_METADATA,
    REMOVALS,
    SHORTAGES,
    Damage,
    Fault,
    Kind,
)
from tests.support.waiting import wait_until

NOTICED_WITHIN_S = 30
PATIENCE_S = 15
"""How long `status` must offer a command other than `setup`, in case the cluster recovers alone."""
MOST_COMMANDS = 5
BOOT_S = 5
HARMLESS = ("setup", "ack", "psql", "unfence")
"""The commands by which an operator does not agree to any loss."""
REPAIRS = "accept|ack|adopt|confirm-fenced|failover|fence|rebuild|rejoin|setup|unfence"
COMMAND = re.compile(
    rf"(?::\s+|`)failoverd ((?:{REPAIRS})\b.*?)(?:`|;|\. |\.?$| +#| &&)", re.MULTILINE
)
SQL_COMMAND = re.compile(r":\s+(?:sudo -u \w+ )?(psql .*?) +# on (\w+)(.*(?:\n   .*)?)")
"""Matches a step's SQL command, its node, and the line that says what it can lose."""
NEEDS_ARCHIVE = re.compile(r"restore the missing files[^;\n]*")
"""Advice whose first step is impossible, because the lab has no WAL archive."""


def commands_in(status_text: str) -> list[str]:
    """Return the arguments of each command that `failoverd status` offers as a repair."""
    return COMMAND.findall(NEEDS_ARCHIVE.sub("", status_text))


class HarshTrial(Trial):
    length_s = HARSH_STORM_S
    _cluster: InstalledCluster

    def __init__(self, cluster: InstalledCluster, faults: Sequence[Fault]) -> None:
        super().__init__(cluster, faults)
        self._image = cluster.lab.directory / "image"
        self._restored: PoweredHost | None = None
        self._restored_at = 0.0
        self._limits: dict[tuple[str, Kind], Fault | None] = {}
        self._off_at: dict[str, float] = {}
        self._report_versions: dict[bytes, Report] = {}
        self._violations: list[str] = []
        self._commands: list[str] = []
        self._transcript: list[str] = []
        self._was_warned = False

    def run(self) -> Outcome:
        for fault in self._faults:
            if fault.kind is Kind.REMOVED_SAFEGUARD:
                self._remove_safeguard(self._hosts[fault.hosts[0]], fault.variant)
        has_ended = threading.Event()
        reader = threading.Thread(target=self._read_reports, args=[has_ended])
        reader.start()
        try:
            outcome = super().run()
        finally:
            has_ended.set()
            reader.join()
        return replace(outcome, violations=self._violations, commands=self._commands)

    # Faults

    def _remove_safeguard(self, server: PoweredHost, part: str) -> None:
        server.run(["sh", "-ec", f"{REMOVALS[part]}; systemctl daemon-reload"])
        server.sync()

        def wait_until_named(timeout_s: float) -> None:
            self._cluster.wait_until(
                lambda: server.name in self._unguarded(), timeout_s, "it is named"
            )

        if not succeeds(wait_until_named, NOTICED_WITHIN_S):
            self._violations.append(f"status does not name the removed {part} on {server.name}")

    def _unguarded(self) -> list[str]:
        problems = self._cluster.status()["verdict"]["problems"]
        return [problem["subject"] for problem in problems if problem["kind"] == "safeguard"]

    def _begin(self, fault: Fault) -> None:
        host = self._hosts[fault.hosts[0]]
        if fault.kind is Kind.POWER_LOSS:
            self._cluster.power_off(host, keep_metadata=fault.variant == KEEPS_METADATA)
        elif fault.kind is Kind.SNAPSHOT:
            host.save_disks(self._image)
        elif fault.kind is Kind.IMAGE_RESTORE:
            self._cluster.power_off(host)
            self._restored, self._restored_at = host, time.time()
            host.restore_disks(self._image)
            shutil.rmtree(self._image)
        else:
            super()._begin(fault)

    def _apply(self, before: Damage, damage: Damage) -> None:
        # The kernel can kill a container's PID 1 for lack of memory. A real host would panic.
        halted = {role for role, host in self._hosts.items() if host.is_on and host.has_halted}
        self._cluster.power_off(*(self._hosts[role] for role in halted))
        before = replace(before, without_power=before.without_power | halted)
        self._limits = {k: v for k, v in self._limits.items() if k[0] not in before.without_power}
        self._off_at |= dict.fromkeys(before.without_power, time.time())
        self._set_limits(damage)
        super()._apply(before, damage)
        self._set_limits(damage)

    def _set_limits(self, damage: Damage) -> None:
        """Bring the limits of the running hosts in line with the damage."""
        for role, host in self._hosts.items():
            for kind in SHORTAGES if host.is_on else ():
                fault = damage.shortage(kind, role)
                if (
                    kind is Kind.MEMORY_SHORTAGE
                    and time.time() < self._off_at.get(role, 0) + BOOT_S
                ):
                    continue  # The limit is relative to the memory in use, which is still near 0.
                if fault != self._limits.get((role, kind)):
                    self._limits[role, kind] = fault
                    _limit(host, kind, fault)

    # The operator

    def _recovers(self) -> bool:
        deadline = time.monotonic() + STREAMS_WITHIN_S
        earlier = ""
        while not succeeds(self._wait_until_streaming, PATIENCE_S) or self._awaits_command():
            if time.monotonic() > deadline or len(self._commands) == MOST_COMMANDS:
                return False
            text = self._cluster.monitor.failoverd_output("status")
            self._transcript.append(f"[{time.time() - self._began:.1f} s] $ status\n{text}")
            lasting = {"setup", *(command.split()[0] for command in commands_in(earlier))}
            commands = [c for c in commands_in(text) if c.split()[0] in lasting]
            sql = SQL_COMMAND.search(text)
            if sql and sql[1] in earlier and set(commands) <= set(self._commands):
                self._run_sql(*sql.groups())
            elif commands:
                self._run(min(commands, key=self._commands.count))
            earlier = text
        return True

    def _wait_until_streaming(self, timeout_s: float) -> None:
        cluster = self._cluster
        wait_until(
            lambda: cluster.status()["state"] == "watching" and cluster._is_recovered(),  # noqa: SLF001
            timeout_s,
            "all nodes stream",
            interval_s=1,
        )

    def _awaits_command(self) -> bool:
        """Return whether a safeguard is still missing, or `status` asks for the operator."""
        is_removed = any(fault.kind is Kind.REMOVED_SAFEGUARD for fault in self._faults)
        if is_removed and not any(command.startswith("setup") for command in self._commands):
            return True

        def wait_until_content(timeout_s: float) -> None:
            cluster = self._cluster
            cluster.wait_until(
                lambda: not cluster.status()["verdict"]["needs_operator"], timeout_s, "no need"
            )

        return not succeeds(wait_until_content, PATIENCE_S)

    def _run(self, command: str) -> None:
        cluster, words = self._cluster, shlex.split(command.replace('"..."', "storm"))
        self._commands.append(command)
        self._events.append((time.time(), "OPERATOR", f"failoverd {command}"))
        off = [cluster.server(words[1])] if words[0] == "confirm-fenced" else []
        cluster.power_off(*off)  # The operator confirms only what is true.
        words += [] if words[0] == "ack" else ["--yes"]
        result = cluster.monitor.failoverd(*words, check=False, timeout_s=STREAMS_WITHIN_S)
        self._transcript.append(f"$ {command}\n{result.stdout}{result.stderr}")
        cluster.power_on(*off)

    def _run_sql(self, command: str, node: str, remark: str) -> None:
        self._was_warned |= "gives up" in remark
        self._commands.append(command)
        self._events.append((time.time(), "OPERATOR", f"{command} on {node}"))
        result = self._cluster.server(node).run(shlex.split(command), user="postgres", check=False)
        self._transcript.append(f"{node}$ {command}\n{result.stdout}{result.stderr}")

    # The verdict

    def _read_reports(self, has_ended: threading.Event) -> None:
        """Keep every version of each report: a false one may be corrected, or lost in a restore."""
        while not has_ended.wait(0.2):
            with contextlib.suppress(OSError, ValueError):
                for file in self._cluster.monitor.path(STATE_DIR).glob("reports/*.json"):
                    if (text := file.read_bytes()) not in self._report_versions:
                        self._report_versions[text] = json.loads(text)

    def _false_figures(self) -> list[str]:
        cluster = self._cluster
        clients = (cluster.ledger, cluster.second_client)
        lost = [c for client in clients for c in cluster.lost_commits(client, self._began - 1)]
        versions = list(self._report_versions.values())
        self._reports = [report for report in versions if _time(report["began"]) > self._began]
        if any(at > self._began for at, _ in cluster.promotions()):
            self._reports += reports_since(cluster, self._began)
        if lost:
            self._judge_loss(lost)
        # A report was true when it was written, even if its new primary is restored afterwards.
        overtaken = tuple(
            f"report {report['id']}:"
            for report in self._reports
            if self._restored and report["new_primary"] == self._restored.name
            if _time(report["ended"]) < self._restored_at
        )
        return sorted({e for e in false_losses(self._reports, lost) if not e.startswith(overtaken)})

    def _judge_loss(self, lost: Sequence[Commit]) -> None:
        cluster, count = self._cluster, f"{len(lost)} lost commits"
        is_reported = any(
            report["new_primary"] and (report["lost_bytes"] or not report["loss_proven"])
            for report in self._reports
        )
        # An operator who chooses a history or accepts a loss has been told about it.
        is_accepted = self._was_warned or any(not c.startswith(HARMLESS) for c in self._commands)
        if cluster.is_synchronous and self._restored is None:
            self._violations.append(f"{count} despite synchronous replication")
        elif not (is_reported or is_accepted):
            self._violations.append(f"{count} that no report admits")

    def save_evidence(self, directory: Path) -> None:
        super().save_evidence(directory)
        (directory / "operator.txt").write_text("\n".join(self._transcript))
        for file in self._cluster.monitor.path(STATE_DIR).glob("journal.sqlite3*"):
            shutil.copy(file, directory)


def _time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def _limit(host: PoweredHost, kind: Kind, fault: Fault | None) -> None:
    """Impose a shortage on the host, or end it."""
    if kind is Kind.FROZEN_DISK:
        (host.data_disk.freeze if fault else host.data_disk.thaw)()
        return
    limit = {
        Kind.CPU_SHORTAGE: host.limit_cpu,
        Kind.MEMORY_SHORTAGE: host.limit_memory,
        Kind.SLOW_DISK: host.limit_disks,
    }[kind]
    limit(fault and fault.variant)
