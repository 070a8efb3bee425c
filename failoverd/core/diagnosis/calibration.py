"""Decide whether a host probe that finds no server can be trusted (rule 3).

Such a probe proves that the server is dead only if it has seen the same server alive before.
"""

from collections.abc import Mapping
from dataclasses import fields
from operator import attrgetter

from failoverd.core.diagnosis.memory import Calibration, Memory
from failoverd.core.facts.cluster import HostFacts, NodeReport
from failoverd.core.facts.values import NodeName


def update_calibrations(
    calibrations: Mapping[NodeName, Calibration], report: NodeReport
) -> Mapping[NodeName, Calibration]:
    """Record that a node's host probe sees the same running server as its SQL probe.

    The record is dropped when that server restarts.
    """
    server, before = report.server, calibrations.get(report.name)
    if server is None:
        return calibrations
    calibration = (
        before if _is_unchanged(before, report) else _calibration(report, before) or before
    )
    if calibration is None or not same_start(
        server.postmaster_started, calibration.postmaster_started
    ):
        return (
            {n: other for n, other in calibrations.items() if n != report.name}
            if before
            else calibrations
        )
    return calibrations if calibration == before else {**calibrations, report.name: calibration}


def _is_unchanged(known: Calibration | None, report: NodeReport) -> bool:
    """Return whether the report could only repeat a calibration, which saves a pass over PIDs."""
    facts = report.host.facts
    return known is not None and facts is not None and _CALIBRATED(known) == _CALIBRATED(facts)


_CALIBRATED = attrgetter(*(part.name for part in fields(Calibration)))


def _calibration(report: NodeReport, before: Calibration | None) -> Calibration | None:
    server, facts = report.server, report.host.facts
    if server is None or facts is None:
        return None
    pids = dict(facts.processes)
    # After a restart, the probe of the host may predate our session. The postmaster is then enough.
    is_restart = before is not None and before.is_of(facts) and before.boot_id == facts.boot_id
    if (
        server.system_identifier != facts.system_identifier
        or not (server.backend_pid in pids or is_restart)
        or facts.postmaster_pid is None
        or facts.postmaster_pid not in pids
        or not facts.listener
        or not same_start(server.postmaster_started, facts.postmaster_started)
    ):
        return None
    return Calibration(
        boot_id=facts.boot_id,
        user=facts.user,
        directory_identity=facts.directory_identity,
        postmaster_pid=facts.postmaster_pid,
        postmaster_started=facts.postmaster_started,
    )


def same_start(by_sql: str, by_host: str) -> bool:
    """Return whether two start times match. postmaster.pid may differ from SQL by up to 1 s."""
    if by_sql == by_host:
        return by_sql.isdigit()
    try:
        return abs(int(by_sql) - int(by_host)) <= 1
    except ValueError:
        return False


def calibrated_host(memory: Memory, report: NodeReport) -> HostFacts | None:
    """Return what this round's probe found on the node's host, or None if it is unreliable.

    A host probe is trusted only if it has seen this server running before.
    """
    facts = report.current_host_facts
    if facts is None:
        return None
    calibration = memory.calibrations.get(report.name)
    if calibration is None or facts.system_identifier != memory.system_identifier:
        return None
    return facts if calibration.is_of(facts) else None
