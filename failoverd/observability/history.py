"""Reads past incidents and false alarms from the journal, and writes their reports.

Reading is too slow for the event loop, so it runs in threads. The list of incidents is cached until
the journal changes.
"""

import threading
from collections import Counter
from dataclasses import replace
from typing import Any

from failoverd.core.facts.evidence import CommandRun
from failoverd.core.reporting.journal_entry import IncidentOutcome, JournalEntry
from failoverd.core.reporting.step_report import StepReport
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import StateName
from failoverd.journal.errors import JournalError
from failoverd.journal.reader import JournalReader
from failoverd.journal.records import Replayed, TimedEntries, replay
from failoverd.journal.store import Journal
from failoverd.observability import explanation, log
from failoverd.observability import incident_report as report
from failoverd.observability.documents import IncidentSummary, IncidentWithTimeline
from failoverd.observability.end_to_end_report import is_result
from failoverd.observability.incident_records import Number
from failoverd.observability.incident_summary import FALSE_ALARM, summary
from failoverd.observability.incident_text import WELL

KEPT_REPORTS = 200


def _hidden(run: CommandRun) -> CommandRun:
    program = run.command.strip().partition(" ")[0]
    return replace(run, command=program, output="(hidden; see `failoverd report --full`)")


class IncidentReader:
    """Reads incidents from a journal. The command line uses it while the daemon is stopped."""

    def __init__(self, journal: JournalReader) -> None:
        self._reader = journal

    def records_of(self, cluster: str, number: Number) -> TimedEntries:
        """Return the records of one incident, or nothing if it does not exist."""
        if isinstance(number, int):
            return self._reader.entries(cluster, number)
        if number.startswith("f"):
            return self._reader.fallbacks(cluster).get(number, ())
        matches = (d.told for d in self._reader.doubts(cluster) if f"s{d.number}" == number)
        return next(matches, ())

    def listed(self, cluster: str) -> list[IncidentWithTimeline]:
        """Return all incidents of the cluster, newest first."""
        begun = [
            report.line(cluster, epoch, self.records_of(cluster, epoch))
            for epoch in self._reader.incidents(cluster)
        ]
        # Work after `adopt` or `fence` has an epoch too, although nothing was suspected.
        begun = [incident for incident in begun if incident["outcome"] != FALSE_ALARM]
        suspicions = [
            report.line(cluster, f"s{doubt.number}", doubt.told)
            for doubt in self._reader.doubts(cluster)
        ]
        fallbacks = [
            report.line(cluster, number, records)
            for number, records in self._reader.fallbacks(cluster).items()
        ]
        incidents = [*begun, *suspicions, *fallbacks]
        # The listed time has whole seconds. Within one, the later decision is the newer incident.
        return sorted(incidents, key=lambda i: (i["suspected"][:19], i["began"]), reverse=True)

    def _shown(self, cluster: str, number: Number, *, is_public: bool) -> TimedEntries:
        """Return an incident's records. A public report lacks what the commands took or printed."""
        records = self.records_of(cluster, number)
        if not is_public:
            return records
        return tuple((at, replace(e, runs=tuple(map(_hidden, e.runs)))) for at, e in records)

    def document(
        self, cluster: str, number: Number, *, is_public: bool = False
    ) -> dict[str, Any] | None:
        records = self._shown(cluster, number, is_public=is_public)
        return report.document(cluster, number, records) if records else None

    def text(
        self, cluster: str, number: Number, form: str, *, is_public: bool = False
    ) -> str | None:
        """Return an incident's report in the requested format.

        The formats are `markdown`, `full` (Markdown with all the evidence) and `svg`.
        """
        records = self._shown(cluster, number, is_public=is_public)
        if not records:
            return None
        if form == "svg":
            return report.svg(cluster, number, records)
        return report.markdown(cluster, number, records, full=form == "full")

    def explained(self, cluster: str, number: Number) -> dict[str, Any] | None:
        """Return each decision of the incident, replayed from its recorded inputs."""
        replayed = self._replayed(cluster, number)
        return explanation.document(cluster, number, replayed) if replayed else None

    def explained_in_words(self, cluster: str, number: Number) -> str | None:
        replayed = self._replayed(cluster, number)
        return explanation.text(cluster, number, replayed) if replayed else None

    def _replayed(self, cluster: str, number: Number) -> list[Replayed]:
        """Recompute each decision of an incident from the inputs that were journaled with it.

        Journal entries for application connection tests are skipped, because they are not
        decisions.
        """
        records = self._reader.decided(cluster, number)
        return [replay(record) for record in records if not is_result(record.entry)]


class Incidents(IncidentReader):
    """The incidents of all clusters of one daemon."""

    def __init__(self, journal: Journal) -> None:
        super().__init__(journal)
        self._journal = journal
        self._listed: dict[str, tuple[int, list[IncidentWithTimeline]]] = {}
        self._latest: dict[str, IncidentSummary] = {}
        self._versions: Counter[str] = Counter()
        self._commits_hang: set[str] = set()
        self._lock = threading.Lock()

    def listed(self, cluster: str) -> list[IncidentWithTimeline]:
        """Return all incidents of the cluster, newest first."""
        with self._lock:
            version = self._versions[cluster]
            cached_version, incidents = self._listed.get(cluster, (-1, []))
            if cached_version != version:
                incidents = super().listed(cluster)
                self._listed[cluster] = (version, incidents)
            return incidents

    def latest(self, cluster: str) -> IncidentSummary | None:
        """Read the last failover or switchover from the journal. Return None if there is none."""
        for epoch in self._journal.incidents(cluster, 1):
            self._latest[cluster] = summary(cluster, epoch, self.records_of(cluster, epoch))
        return self.latest_known(cluster)

    def latest_known(self, cluster: str) -> IncidentSummary | None:
        """Return the last failover or switchover from the cache, without reading the journal."""
        return self._latest.get(cluster)

    def stepped(self, cluster: str, after: Machine, step: StepReport) -> None:
        """Rewrite an incident's report if a state transition adds to the incident or ends it."""
        entry, number = step.entry, step.incident
        assert entry is not None
        self.changed(cluster)
        if entry.adopted and entry.split:
            self.write_soon(cluster, None, say=True)
        if number is None:
            doubted = entry.from_state is StateName.SUSPECT and step.left_state_since is not None
            if doubted or entry.outcome is not None or entry.restarts or entry.adopted:
                self.write_soon(cluster, None, say=True)
            elif entry.ends_outage:
                self.write_soon(cluster, None, say=False)
            return
        if entry.of_incident is not None:
            self.write_soon(cluster, number, say=True)
        elif entry.split or entry.divergence is not None:
            self.write_soon(cluster, number, say=step.ends_split_brain)
        elif step.open_failover is None:
            if after.incident is None:
                self.write_soon(cluster, number, say=False)
        else:
            has_ended = after.incident is None
            if has_ended or entry.outcome is IncidentOutcome.SUCCEEDED:
                self.write_soon(cluster, number, say=has_ended)

    def watch_commits(self, cluster: str, entry: JournalEntry) -> None:
        """Update the last failover's report once commits stop hanging on the new primary."""
        if entry.outcome is IncidentOutcome.SUCCEEDED and entry.commits_hang:
            self._commits_hang.add(cluster)
        elif cluster in self._commits_hang and entry.diagnosis == WELL and not entry.commits_hang:
            self._commits_hang.discard(cluster)
            self.changed(cluster)
            self._journal.in_background(lambda: self._rewrite_latest(cluster))

    def _rewrite_latest(self, cluster: str) -> None:
        latest = self.latest_known(cluster)
        if latest is not None:
            self._write(cluster, latest["id"], say=False)

    def changed(self, cluster: str) -> None:
        """Invalidate the cluster's cached list of incidents. This never blocks."""
        self._versions[cluster] += 1

    def forget(self, cluster: str) -> None:
        """Drop what is cached for the cluster. Its reports stay on disk."""
        with self._lock:
            self._listed.pop(cluster, None)
            self._latest.pop(cluster, None)
            self._versions.pop(cluster, None)

    def write_soon(self, cluster: str, number: Number | None, *, say: bool) -> None:
        """Write an incident's report in a thread, and log its path if `say` is true.

        If no incident number is given, the report is about the latest suspected failure that did
        not lead to an incident.
        """
        self._journal.in_background(lambda: self._write(cluster, number, say=say))

    def _write(self, cluster: str, number: Number | None, *, say: bool) -> None:
        """Write a report. A failure is logged and has no other effect."""
        directory = self._journal.directory / "reports"
        try:
            if number is None:
                doubts = self._journal.doubts(cluster, limit=200)
                if not doubts:
                    return
                number = f"s{doubts[-1].number}"
            records = self.records_of(cluster, number)
            if isinstance(number, int) and (number,) == self._journal.incidents(cluster, 1):
                self._latest[cluster] = summary(cluster, number, records)
            file = report.write(directory, cluster, number, records)
            report.forget_all_but(directory, cluster, KEPT_REPORTS)
        except (OSError, JournalError) as error:
            log.logger().error(f"could not write the report: {error}", cluster=cluster)
            return
        if say:
            what = "incident report" if isinstance(number, int) else "report"
            log.logger().info(f"{what}: {file}", cluster=cluster, incident=number)
