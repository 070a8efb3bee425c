"""The output that an on-call operator reads during an incident.

The notification, `status`, `history`, `report`, `explain` and `check` are rendered by the real code
from scripted views.
"""

from dataclasses import dataclass, field, replace

from failoverd.cli.check import check_lines
from failoverd.cli.status import status_screen, table
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.readiness.checks import run_checks
from failoverd.core.readiness.recovery_time import FailoverTiming
from failoverd.core.readiness.survey import DaemonHostReadiness, Verdict
from failoverd.core.reporting.step_report import NOTHING_HAPPENED, StepReport, report_step
from failoverd.core.state.events import Event
from failoverd.daemon.notifications.notices import notice
from failoverd.journal.queries import records_leading_to
from failoverd.journal.records import Basis, Record, TimedEntry, false_alarms, replay
from failoverd.observability import explanation
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.incident_report import markdown
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import HISTORY, history_row
from failoverd.observability.status_document import status_document
from failoverd.survey.assemble import survey_of
from failoverd.survey.findings import ReadinessFindings
from tests.support import readiness
from tests.support.builders import PG1, Daemon
from tests.support.health import checked


@dataclass
class Watched(Daemon):
    """A test daemon that keeps a journal in memory."""

    journal: list[tuple[int | None, Record]] = field(default_factory=list)
    noticed: str = ""
    """The text of the most recent notification."""
    step_report: StepReport = NOTHING_HAPPENED

    def happens(self, event: Event) -> Watched:
        before = self.machine
        super().happens(event)
        report = self.step_report = report_step(before, event, self.machine, self.policy)
        if (entry := report.entry) is not None:
            basis = Basis(before, event, self.now, self.policy)
            record = Record("main", self.now.wall, Epoch(0), entry, self.machine, basis)
            self.journal.append((report.incident, record))
            notification = notice("main", self.machine, report, self.now.wall)
            self.noticed = self.noticed if notification is None else notification["sentence"]
        return self

    @property
    def happened(self) -> dict[int | str, list[Record]]:
        """The journal records of each incident, false alarm and refusal, keyed by ID."""
        records: dict[int | str, list[Record]] = {}
        entries = [TimedEntry(record.at, record.entry) for _, record in self.journal]
        for number in sorted({number for number, _ in self.journal if number}):
            own = [at for at, (of, _) in enumerate(self.journal) if of == number]
            first = own[0] - len(records_leading_to(entries[: own[0]]))
            records[number] = [self.journal[at][1] for at in [*range(first, own[0]), *own]]
        doubtful = [
            (at, bool(number), entries[at])
            for at, (number, record) in enumerate(self.journal)
            if "suspect" in (record.entry.from_state, record.entry.to_state)
            or (not number and (record.entry.outcome is not None or record.entry.restarts))
        ]
        for alarm in false_alarms(doubtful):
            indexes = [at for at, entry in enumerate(entries) if entry in alarm.told]
            records[f"s{alarm.number}"] = [self.journal[at][1] for at in indexes]
        return records

    def reads(self) -> dict[str, str]:
        """Return the current output of each command."""
        records = self.happened
        entries = {
            n: [(record.at, record.entry) for record in group] for n, group in records.items()
        }
        lines = [summary("main", n, group) for n, group in entries.items()]
        lines.sort(key=lambda line: line["began"], reverse=True)
        last = next((line for line in lines if isinstance(line["id"], int)), None)
        number = lines[0]["id"] if lines else 0
        explained = records.get(number, [record for _, record in self.journal])
        health = self._health()
        now, policy = self.now, self.policy
        status = status_document("main", self.machine, now, policy, last, health=health)
        return {
            "notice": self.noticed,
            "status": status_screen(status),
            "history": "\n".join(table([HISTORY, *map(history_row, lines)])) if lines else "",
            "report": markdown("main", number, entries[number], full=False) if lines else "",
            "explain": explanation.text("main", number, [replay(record) for record in explained]),
            "check": "\n".join(check_lines("main", status["readiness"], everything=False)),
        }

    def _health(self) -> ClusterHealth:
        """Run the readiness checks, assuming that every reachable host is set up well."""
        findings = ReadinessFindings(
            own=DaemonHostReadiness(state_dir="/x", state_free_bytes=2 << 30)
        )
        for name, report in self.machine.view.nodes.items():
            findings.server_looks[name], findings.host_looks[name] = report.fresh, report.host.look
            if report.server is not None:
                findings.servers[name] = readiness.server(PG1 if name == PG1 else NodeName("pg2"))
            if report.host.look.ok:
                findings.hosts[name] = readiness.host()
        cluster_survey = survey_of(findings, self.machine, self.now, self.policy, FailoverTiming())
        # Rehearsals and comparisons are not modeled, so their checks would never finish.
        checks = [
            replace(check, is_problem=False) if check.verdict is Verdict.UNKNOWN else check
            for check in run_checks(cluster_survey)
        ]
        return checked(self, checks, cluster_survey.objectives)
