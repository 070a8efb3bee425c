"""Estimate the worst-case outage for each kind of fault.

The estimate adds up the configured limits of all steps, and assumes that hosts respond within the
probe timeout. The amount of WAL to copy from the old primary and replay is unbounded, so the
current amount is used.
"""

import enum
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from failoverd.core.diagnosis.diagnosis import ROW_OF, Diagnosis, governing_setting
from failoverd.core.facts.dead_man import EXPIRY_MARGIN_S, FIRES_WITHIN_S, LONGEST_WITNESS_GRANT_S
from failoverd.core.failover.incident_elections import stops_within_s
from failoverd.core.policy import Choice, Mode, OnCrash, Policy
from failoverd.core.state.recovery import MAX_FAILED_STARTS


class Fault(enum.StrEnum):
    CRASH = "crash"
    HANG = "hang"
    STOP = "stop"
    HOST_LOST = "host_lost"
    ISOLATED = "isolated"
    HALF_HUNG = "half_hung"
    UNWRITABLE = "unwritable"


MEANING: Mapping[Fault, str] = {
    Fault.CRASH: "the primary crashes, but its host stays up",
    Fault.HANG: "the primary hangs",
    Fault.STOP: "the primary is shut down cleanly and stays down",
    Fault.HOST_LOST: "the primary's host fails (power, kernel or hardware)",
    Fault.ISOLATED: "the primary's host is isolated from failoverd and the standbys",
    Fault.HALF_HUNG: "new connections hang, but existing ones work",
    Fault.UNWRITABLE: "reads work, but commits fail",
}

SILENT_HOST = frozenset({Fault.HOST_LOST, Fault.ISOLATED})
"""The faults in which the primary's host is unreachable."""


@dataclass(frozen=True, slots=True)
class RungTiming:
    """The timing of one fencing method. `limit_s` is its timeout, or the dead-man switch's TTL."""

    name: str
    limit_s: float = 0.0
    program: str = ""
    """The path of the fence agent's program, or "" if this fencing method is not an agent."""


@dataclass(frozen=True, slots=True)
class FailoverTiming:
    """The settings that determine how long a failover takes, other than those in `Policy`."""

    rungs: tuple[RungTiming, ...] = (RungTiming("stop"),)
    stop_fast_s: float = 5.0
    stop_immediate_s: float = 2.0
    ways_s: float = 0.0
    """The longest timeout of any proxy, virtual IP or DNS update that redirects applications."""
    dead_man_off: str = ""
    """Why the dead-man switch is not armed. Empty if it is armed or not configured."""
    power_off_refused: str = ""
    """Why a fence agent or command would not be run. Empty if it would, or is not configured."""
    start_s: float = 60.0
    """The timeout for starting a server."""
    rto_s: float | None = None
    """The recovery time objective, `failover.rto`."""


@dataclass(frozen=True, slots=True)
class Backlog:
    """The WAL that a standby must still obtain and replay before it can be promoted."""

    missing_bytes: int = 0
    """The bytes of WAL that the standby to be promoted has not received from the primary."""
    unreplayed_bytes: int = 0
    why_disk_is_needed: str = ""
    """Why no standby could take over without the old primary's disk. Empty if one could."""


@dataclass(frozen=True, slots=True)
class Objective:
    fault: Fault
    worst_s: float | None
    """The worst-case outage, or None if the fault is not handled automatically."""
    by: str
    """The name of the fencing method that would stop the primary, or "" if none would work."""
    why: str
    """The duration of each failover step, or why there would be no automatic failover."""
    chosen: bool = False
    """Whether the configuration deliberately leaves this kind of fault to an operator.

    If this is false and there is no automatic failover, something prevents one, such as the lack of
    a suitable fencing method.
    """

    @property
    def sentence(self) -> str:
        fault = MEANING[self.fault]
        if self.worst_s is None:
            return f"no automatic failover if {fault} ({self.why})"
        return f"worst-case outage if {fault}: {self.worst_s:.1f} s ({self.why})"


SECOND_PROBE_S = 0.2
HESITATION_S = 0.3
"""The time beyond its timeout that one poll of an unresponsive server or host may take."""

MIN_PROBE_S = 1.0
SILENT_STOP_S = 0.5
"""The time that the fencing method `stop` spends on an unreachable host before it gives up.

This applies only if another fencing method follows.
"""

FENCE_ROUND_TRIP_S = 1.0
KILLING_S = 1.0
FREEZE_S = 1.0
PROMOTE_S = 1.0
CONFIRM_S = 1.0
RENEWAL_AGE_S = 2.0
"""How long after the primary's last response the dead-man switch may still get a renewal."""

COPIED_BYTES_S = 10 << 20
REPLAYED_BYTES_S = 30 << 20
"""Conservative rates, in bytes per second, for copying WAL and for replaying it on small hosts."""


USUAL_UNSEEN_WRITES_S = 10


def unseen_writes_to_allow_s(policy: Policy) -> int:
    """Return a `max_unseen_writes` value large enough for every configured fencing method."""
    needed_s = max(USUAL_UNSEEN_WRITES_S, stops_within_s(policy))
    if policy.fences_without_host:
        detect_s = policy.interval_s + _detect_s(Fault.HOST_LOST, policy)
        needed_s = max(needed_s, detect_s + policy.power_off_s)
    return math.ceil(needed_s)


def objectives(policy: Policy, means: FailoverTiming, backlog: Backlog) -> tuple[Objective, ...]:
    return tuple(_objective(fault, policy, means, backlog) for fault in Fault)


def _objective(fault: Fault, policy: Policy, means: FailoverTiming, backlog: Backlog) -> Objective:
    reason = _why_left_to_operator(fault, policy)
    if reason:
        return Objective(fault, None, "", reason, chosen=True)
    tried = list(_rungs_tried(fault, means))
    if not tried or not tried[-1][2]:
        why = (
            "no method in fencing.ladder works while the host is unreachable: add agent, command or"
            " dead_man"
        )
        if means.dead_man_off:
            why = f"the dead-man switch is not armed: {means.dead_man_off}"
        elif means.power_off_refused:
            why = f"the host would not be powered off: {means.power_off_refused}"
        return Objective(fault, None, "", why)
    by = tried[-1][0]
    if fault in SILENT_HOST and backlog.why_disk_is_needed:
        return Objective(fault, None, by, backlog.why_disk_is_needed)
    steps = {"detect": _detect_s(fault, policy)}
    if fault is Fault.CRASH and policy.restart and policy.on_crash is OnCrash.RESTART:
        steps["failed restarts"] = MAX_FAILED_STARTS * means.start_s
    for name, seconds, _ in tried:
        steps[_FENCE_STEP.format(name)] = seconds
    if by == "dead_man":
        # The switch's TTL runs from its last renewal, in parallel with our own detection.
        expires_s = RENEWAL_AGE_S + tried[-1][1]
        elapsed_s = sum(steps.values()) - tried[-1][1] + FREEZE_S
        steps[_FENCE_STEP.format(by)] = max(
            expires_s - elapsed_s + FIRES_WITHIN_S, LONGEST_WITNESS_GRANT_S + EXPIRY_MARGIN_S
        )
    steps["elect"] = FREEZE_S
    if policy.salvage and by == "stop":
        rate = min(COPIED_BYTES_S, policy.limits.salvage_bytes_s or COPIED_BYTES_S)
        steps["copy missing WAL"] = min(policy.limits.salvage_s, backlog.missing_bytes / rate)
    replay_s = (backlog.unreplayed_bytes + backlog.missing_bytes) / REPLAYED_BYTES_S
    steps["promote"] = min(policy.limits.promote_s, PROMOTE_S + replay_s)
    steps["confirm"] = min(policy.limits.confirm_s, CONFIRM_S)
    steps["redirect"] = min(policy.limits.redirect_s, means.ways_s)
    breakdown = ", ".join(f"{name} {seconds:.1f}" for name, seconds in steps.items() if seconds)
    if fault is Fault.HALF_HUNG and _setting_of(fault, policy)[1] is Choice.WAIT:
        breakdown += "; no failover while the open sessions keep committing"
    return Objective(fault, round(sum(steps.values()), 3), by, breakdown)


_FENCE_STEP = "fence by {}"


_DIAGNOSIS_OF = {
    Fault.STOP: Diagnosis.STOPPED,
    Fault.HALF_HUNG: Diagnosis.HALF_HUNG,
    Fault.UNWRITABLE: Diagnosis.UNWRITABLE,
}


def _setting_of(fault: Fault, policy: Policy) -> tuple[str, Choice]:
    diagnosis = _DIAGNOSIS_OF.get(fault, Diagnosis.UNREACHABLE)
    return governing_setting(ROW_OF[diagnosis].fails_over, policy)


def _why_left_to_operator(fault: Fault, policy: Policy) -> str:
    """Return the setting that leaves this fault to an operator, or "" if there is none."""
    if policy.mode is not Mode.AUTOMATIC:
        return f"failover.mode is {policy.mode}"
    key, choice = _setting_of(fault, policy)
    is_tested = fault is Fault.HALF_HUNG or (fault is Fault.UNWRITABLE and policy.write_check)
    is_covered = is_tested and policy.max_commit_stall_s is not None
    return f"{key} is wait" if choice is Choice.WAIT and not is_covered else ""


def _detect_s(fault: Fault, policy: Policy) -> float:
    probe_s = max(policy.timeout_s, MIN_PROBE_S) + HESITATION_S
    if fault is Fault.CRASH and policy.fast_path:
        return policy.interval_s + SECOND_PROBE_S + probe_s
    threshold_s = (
        policy.interval_s + (policy.failures - 1) * max(policy.interval_s, probe_s) + probe_s
    )
    _, choice = _setting_of(fault, policy)
    match fault:
        case Fault.HALF_HUNG | Fault.UNWRITABLE if choice is Choice.WAIT:
            noticed_s = max(policy.fresh_interval_s, policy.write_check_interval_s)
            return noticed_s + (policy.max_commit_stall_s or 0.0) + probe_s
        case Fault.HALF_HUNG:
            noticed_s = max(policy.interval_s, policy.fresh_interval_s)
            return max(threshold_s, noticed_s + policy.half_hung_after_s + probe_s)
        case Fault.UNWRITABLE:
            return policy.write_check_interval_s + threshold_s
        case _:
            return threshold_s


def _rungs_tried(fault: Fault, means: FailoverTiming) -> Iterator[tuple[str, float, bool]]:
    """Yield each fencing method that would be tried, its duration, and whether it would succeed."""
    for number, rung in enumerate(means.rungs):
        last = number == len(means.rungs) - 1
        match rung.name:
            case "stop" if fault in SILENT_HOST:
                if not last:
                    yield rung.name, SILENT_STOP_S, False
            case "stop":
                yield rung.name, _stop_s(fault, means), True
                return
            case "dead_man" if means.dead_man_off:
                continue
            case "agent" | "command" if means.power_off_refused:
                continue
            case "agent":
                yield rung.name, 2 * rung.limit_s, True
                return
            case _:
                yield rung.name, rung.limit_s, True
                return


def _stop_s(fault: Fault, means: FailoverTiming) -> float:
    if fault in (Fault.CRASH, Fault.STOP):
        return FENCE_ROUND_TRIP_S
    immediate_s = FENCE_ROUND_TRIP_S + means.stop_immediate_s + KILLING_S
    return immediate_s + (means.stop_fast_s if fault is Fault.UNWRITABLE else 0.0)
