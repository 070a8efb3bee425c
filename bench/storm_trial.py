"""Plays one storm on a booted cluster, judges the outcome and saves the evidence."""

import contextlib
import itertools
import json
import os
import re
import signal
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from bench.storm_facts import Facts, Milestone, read_decisions
from tests.lab.harness.checks.figures import ClientRecords, Report, false_figures, reports_since
from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import PoweredServer
from tests.lab.harness.machine import run
from tests.lab.unattended import storms
from tests.lab.unattended.storms import APPLICATION, MONITOR, STORM_S, Damage, Fault, Kind

WRITES_WITHIN_S = 120
STREAMS_WITHIN_S = 240
"""failoverd rejoins an old primary after 60 s, and retries a failed rejoin after 120 s."""
PATRONI_STREAMS_WITHIN_S = 45
"""By default Patroni never rewinds an old primary that diverged, so a longer wait is in vain."""
AFTERMATH_S = 3
"""How long the clients keep running after the recovery, to expose a second primary."""
GAP_S = 0.5
"""The shortest time between two commits that the timeline shows."""
SERVER_LOG_LINE = re.compile(r"^(\S+ \S+) UTC (.*)$", re.MULTILINE)
RELEVANT_JOURNAL_ENTRY = re.compile("failoverd|postgres|patroni", re.IGNORECASE)
# Every SSH login leaves several lines, and so does every attempt of a client on a starting server.
NOISE = re.compile("[Ss]ession.*[Uu]ser postgres|FATAL:  the database system is|DETAIL:")
SERVER_MILESTONES = {
    "LOG:  starting PostgreSQL": Milestone.STARTING,
    "LOG:  database system is ready to accept": Milestone.READY,
}
UNIT_STARTING = "7d4958e842da4a758f6c1cdc7b36dcc5"
"""SD_MESSAGE_UNIT_STARTING in systemd's sd-messages.h."""
DAEMON_JOURNAL = "/var/lib/failoverd/journal.sqlite3"
Event = tuple[float, str, str]
"""A wall-clock time, a source and a message."""


@dataclass(frozen=True, slots=True)
class Outcome:
    seconds_without_write: list[int]
    streaming_after_s: float | None
    """The time from the repair until all nodes streamed from one primary. None means never."""
    stale: int
    """Commits that an old primary acknowledged after a promotion was requested."""
    lost: int | None
    """The application's commits that the final primary lacks. None if there is no primary."""
    lost_by_second_client: int | None
    promotions: int
    late_s: float
    """The most by which a fault started or ended later than scheduled."""
    false_figures: Sequence[str] = ()
    """The statements in failoverd's reports that the clients' records contradict."""
    violations: Sequence[str] = ()
    """The other promises that a harsh storm or a keeper storm found broken."""
    commands: Sequence[str] = ()
    """The commands from `failoverd status` that were run after a harsh storm."""
    needless_wait_s: float | None = None
    """A keeper storm's longest wait of a commit while a receiver was usable."""
    keeper_alone_s: float = 0.0
    """For how long the keeper was the only usable receiver, without a daemon."""
    daemon_faults: Sequence[str] = ()
    """The faults of the daemon whose commands succeeded in a keeper storm."""


class Trial:
    length_s = STORM_S

    def __init__(self, cluster: BootedCluster, faults: Sequence[Fault]) -> None:
        self._cluster, self._faults = cluster, faults
        self._standbys = len(cluster.standbys)
        hosts = [cluster.monitor, cluster.primary, *cluster.standbys]
        self._hosts = dict(zip(storms.host_roles(self._standbys), hosts, strict=True))
        if cluster.places:
            sites = {role: cluster.places[host.name] for role, host in self._hosts.items()}
            self._faults = storms.by_site(faults, sites)
        self._began = 0.0
        self._events: list[Event] = []
        self._reports: list[Report] = []

    def run(self) -> Outcome:
        cluster = self._cluster
        self._began = began = time.time()
        late_s = self._play()
        lost = lost_by_second_client = streaming_after_s = None
        if self._recovers():
            streaming_after_s = time.time() - began - self.length_s
        if streaming_after_s is not None or succeeds(cluster.wait_for_writes, AFTERMATH_S):
            time.sleep(AFTERMATH_S)
            lost = len(cluster.lost_commits(cluster.ledger, began))
            lost_by_second_client = len(cluster.lost_commits(cluster.second_client, began))
        commit_times_s = [commit.at - began for commit in cluster.ledger.commits_since(began)]
        return Outcome(
            seconds_without_write=storms.seconds_without_write(commit_times_s, self.length_s),
            streaming_after_s=streaming_after_s,
            stale=len(cluster.stale_commits(began)),
            lost=lost,
            lost_by_second_client=lost_by_second_client,
            promotions=sum(at > began for at, _ in cluster.promotions()),
            late_s=late_s,
            false_figures=[] if streaming_after_s is None else self._false_figures(),
        )

    def _recovers(self) -> bool:
        """Return whether all nodes stream from one primary in time."""
        cluster = self._cluster
        timeout_s = (
            STREAMS_WITHIN_S if isinstance(cluster, InstalledCluster) else PATRONI_STREAMS_WITHIN_S
        )
        writes = succeeds(cluster.wait_for_writes, WRITES_WITHIN_S)
        return writes and succeeds(cluster.wait_until_recovered, timeout_s)

    def _false_figures(self) -> list[str]:
        cluster = self._cluster
        if not isinstance(cluster, InstalledCluster):
            return []
        clients, since = (cluster.ledger, cluster.second_client), self._began - 1
        records = ClientRecords(
            commits=[client.commits_since(since) for client in clients],
            lost=[commit for client in clients for commit in cluster.lost_commits(client, since)],
        )
        self._reports = reports_since(cluster, self._began)
        return list(false_figures(self._reports, records))

    def _play(self) -> float:
        """Inject and repair the faults, and return the longest delay in doing so."""
        before, late_s = Damage(), 0.0
        for at_s in storms.moments(self._faults, self.length_s):
            time.sleep(max(0.0, self._began + at_s - time.time()))
            late_s = max(late_s, time.time() - self._began - at_s)
            for fault in self._faults:
                if at_s in (fault.start_s, fault.end_s):
                    self._record(fault, "BEGIN" if at_s == fault.start_s else "END")
                if at_s == fault.start_s:
                    self._begin(fault)
                if at_s == fault.end_s:
                    self._end(fault)
            damage = storms.damage_at(self._faults, at_s, self._standbys)
            self._apply(before, damage)
            before = damage
        return late_s

    def _begin(self, fault: Fault) -> None:
        """Do the part of a fault that is an event rather than lasting damage."""
        if fault.kind is Kind.POSTMASTER_KILL:
            _kill_postmaster(self._hosts[fault.hosts[0]])

    def _end(self, fault: Fault) -> None:
        """Undo what `_begin` did. Subclasses override this."""

    def _record(self, fault: Fault, edge: str) -> None:
        names = " - ".join(self._hosts[role].name for role in fault.hosts)
        variant = "" if fault.variant is None else f" ({fault.variant})"
        self._events.append((time.time(), "FAULT", f"{edge} {fault.kind}{variant}: {names}"))

    def _apply(self, before: Damage, damage: Damage) -> None:
        cluster = self._cluster
        booting = before.without_power - damage.without_power
        cluster.power_off(*(self._hosts[role] for role in damage.without_power))
        cluster.power_on(*(self._hosts[role] for role in booting))
        hosts = {**self._hosts, APPLICATION: cluster.ledger.host}
        for role in hosts.keys() - damage.without_power:
            unreachable = damage.unreachable_from(role)
            # A host boots with an empty packet filter. Until here, its peers' filters cut it off.
            if unreachable != (set() if role in booting else before.unreachable_from(role)):
                cluster.lab.network.drop_only(hosts[role], [hosts[other] for other in unreachable])
        was_stopped = before.is_daemon_stopped and MONITOR not in booting
        if cluster.monitor.is_on and damage.is_daemon_stopped != was_stopped:
            verb = "stop" if damage.is_daemon_stopped else "start"
            command = ["systemctl", verb, "--no-block", cluster.monitor_unit]
            cluster.wait_until(
                lambda: cluster.monitor.run(command, check=False).returncode == 0,
                30,
                "systemd on the monitor answers",
            )

    def facts(self) -> Facts:
        """Collect what is needed to explain the seconds without a write."""
        cluster, began = self._cluster, self._began
        roles = {host.name: role for role, host in self._hosts.items() if role != MONITOR}
        commits = [
            *cluster.ledger.commits_since(began),
            *cluster.second_client.commits_since(began),
        ]
        has_journal = isinstance(cluster, InstalledCluster)
        return Facts(
            faults=self._faults,
            servers={role: self._milestones(self._hosts[role]) for role in roles.values()},
            commits={
                role: sorted(round(c.at - began, 3) for c in commits if c.node == name)
                for name, role in roles.items()
            },
            promotions=[
                (at - began, roles[name]) for at, name in cluster.promotions() if at > began
            ],
            decisions=read_decisions(cluster.monitor.path(DAEMON_JOURNAL), began)
            if has_journal
            else [],
        )

    def _milestones(self, server: PoweredServer) -> list[tuple[float, Milestone]]:
        milestones = [
            (at, milestone)
            for at, _, message in _server_events(server)
            for text, milestone in SERVER_MILESTONES.items()
            if text in message
        ]
        starts = f"MESSAGE_ID={UNIT_STARTING}", f"UNIT={server.service}.service"
        milestones += [
            (at, Milestone.REQUESTED) for at, *_ in self._journal_events(server, *starts)
        ]
        return sorted((at - self._began, name) for at, name in milestones if at >= self._began)

    def save_evidence(self, directory: Path) -> None:
        """Write each log since the storm began, and timeline.txt, which merges them."""
        cluster = self._cluster
        logs = {"faults": self._events, "application": list(self._application_events())}
        for host in cluster.hosts:
            logs[f"{host.name}-journal"] = list(self._journal_events(host))
        for server in cluster.servers:
            logs[f"{server.name}-postgresql"] = _server_events(server)
        if isinstance(cluster, InstalledCluster):
            records = [r for r in cluster.log_records() if _time_of(r) >= self._began]
            text = "".join(f"{json.dumps(record)}\n" for record in records)
            (directory / "failoverd.jsonl").write_text(text)
            logs["failoverd"] = [(_time_of(r), "failoverd", r["event"]) for r in records]
            (directory / "reports.json").write_text(json.dumps(self._reports, indent=1))
            (directory / "history.txt").write_text(cluster.monitor.failoverd_output("history"))
            (directory / "status.txt").write_text(cluster.monitor.failoverd_output("status"))
        for name, events in logs.items():
            (directory / f"{name}.txt").write_text(self._format(events))
        merged = [
            event
            for name, events in logs.items()
            for event in events
            if not name.endswith("-journal") or RELEVANT_JOURNAL_ENTRY.search(event[1] + event[2])
            if not NOISE.search(event[2])
        ]
        roles = ", ".join(f"{role} = {host.name}" for role, host in self._hosts.items())
        heading = f"Seconds since the storm began, at Unix time {self._began:.3f}. {roles}.\n"
        (directory / "timeline.txt").write_text(heading + self._format(merged))

    def _format(self, events: Sequence[Event]) -> str:
        return "".join(
            f"{at - self._began:7.2f} {source}: {message}\n"
            for at, source, message in sorted(events, key=lambda event: event[0])
            if at >= self._began
        )

    def _application_events(self) -> Iterator[Event]:
        commits = self._cluster.ledger.commits
        for last, first in itertools.pairwise(commits):
            if first.at - last.at >= GAP_S and first.at > self._began:
                yield max(last.at, self._began), "APPLICATION", f"last commit, on {last.node}"
                gap = f"{first.at - last.at:.1f} s"
                yield first.at, "APPLICATION", f"commits on {first.node} after {gap}"
        yield commits[-1].at, "APPLICATION", f"final commit, on {commits[-1].node}"

    def _journal_events(self, host, *matches: str) -> Iterator[Event]:
        command = ["journalctl", "--directory", host.path("/var/log/journal"), "--output=json"]
        command += ["--all", f"--since=@{int(self._began)}", *matches]
        for line in run(command, check=False).stdout.splitlines():
            entry = json.loads(line)
            source = f"{host.name} {entry.get('SYSLOG_IDENTIFIER')}"
            if "failoverd" in entry.get("_SYSTEMD_UNIT", ""):
                source += f" ({entry['_SYSTEMD_UNIT']})"
            yield int(entry["__REALTIME_TIMESTAMP"]) / 1e6, source, str(entry.get("MESSAGE"))


def _server_events(server: PoweredServer) -> list[Event]:
    return [
        (datetime.fromisoformat(f"{stamp}+00:00").timestamp(), server.name, message)
        for stamp, message in SERVER_LOG_LINE.findall(server.server_log_text)
    ]


def _time_of(record) -> float:
    return datetime.fromisoformat(record["timestamp"]).timestamp()


def succeeds(wait, timeout_s: float) -> bool:
    try:
        wait(timeout_s)
    except AssertionError as error:
        if not str(error).startswith("not within"):
            raise
        return False
    return True


def _kill_postmaster(server: PoweredServer) -> None:
    postmaster = server.postmaster if server.is_on else None
    if postmaster is not None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(postmaster.outer_pid, signal.SIGKILL)
