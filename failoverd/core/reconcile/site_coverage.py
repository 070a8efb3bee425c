"""Predict what the loss of each site would mean."""

from dataclasses import dataclass, replace

from failoverd.core.commands.confirm_fenced import responding_in
from failoverd.core.commands.failover import ANY_LOSS_BYTES
from failoverd.core.diagnosis.diagnosis import FINE, Diagnosis
from failoverd.core.facts.keeper import KEEPER, is_keeper
from failoverd.core.facts.sync_guarantee import NAMED, parse_setting
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.election import Election
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.failover.preconditions import new_incident
from failoverd.core.failover.preview import blocking_rules
from failoverd.core.failover.sync_setting import may_lower_setting, would_wait_without
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.coverage import why_journal_is_unreliable
from failoverd.core.reconcile.dead_man_status import why_no_proof
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine, mode_of
from failoverd.text import size, they


@dataclass(frozen=True, slots=True)
class SiteLoss:
    site: str
    outcome: str
    is_survived: bool
    """Whether writes would go on without an operator."""
    also_lost: tuple[str, ...]
    """The redirect targets in the site, and failoverd if it runs there."""
    is_silent: bool = False
    """Whether nothing in the site responds."""

    @property
    def sentence(self) -> str:
        also = f" {they(self.also_lost, 'would', 'would')} be lost too." if self.also_lost else ""
        if self.is_silent:
            return f"Site {self.site} does not respond. Without it, {self.outcome}.{also}"
        return f"If site {self.site} were lost, {self.outcome}.{also}"


def site_losses(machine: Machine, now: Now, policy: Policy) -> tuple[SiteLoss, ...]:
    """Return a prediction for each site, or none without sites or without a working primary."""
    primary = machine.memory.primary
    if not policy.site_of(primary) or machine.in_procedure or machine.diagnosis not in FINE:
        return ()
    losses: list[SiteLoss] = []
    for site in sorted({policy.own_site, *(node.site for node in policy.nodes.values())} - {""}):
        if site == policy.site_of(primary):
            outcome, is_survived = _without_primary(machine, site, now, policy)
        else:
            outcome, is_survived = _with_primary(machine, site, policy)
        also = [str(name) for name, target in sorted(policy.targets.items()) if target.site == site]
        also += ["failoverd"] if site == policy.own_site else []
        is_silent = site != policy.own_site and not responding_in(machine, site, policy)
        losses.append(SiteLoss(site, outcome, is_survived, tuple(also), is_silent))
    return tuple(losses)


def _witnesses(machine: Machine) -> frozenset[NodeName]:
    return frozenset() if machine.dead_man is None else machine.dead_man.standbys


def _with_primary(machine: Machine, site: str, policy: Policy) -> tuple[str, bool]:
    primary, lost = machine.primary_report, policy.nodes_in(site)
    has_daemon, witnesses = site != policy.own_site, _witnesses(machine)
    if not has_daemon and witnesses and witnesses.issubset(lost):
        return f"{primary.name} would be stopped by its dead-man switch", False
    server = primary.server
    required = None if server is None else parse_setting(server.synchronous_standby_names)
    away = [node for node in policy.nodes if node in lost or _is_away(machine, node)]
    names = {machine.memory.name_on_primary(node).lower() for node in away}
    is_full = machine.keeper_seen is not None and machine.keeper_seen.lacks_room
    has_keeper = has_daemon and not (is_full or _is_away(machine, KEEPER))
    left = sum(
        row.sync_state in NAMED
        and row.application_name.lower() not in names
        and (has_keeper or not is_keeper(row.application_name))
        for row in (() if server is None else server.senders)
    )
    acts = has_daemon and machine.paused_by is None and mode_of(machine, policy) is not Mode.OBSERVE
    adapts = acts and may_lower_setting(machine, policy)
    if required is not None and left < required.count and not adapts:
        return f"commits on {primary.name} would wait", False
    return f"{primary.name} would continue", True


def _is_away(machine: Machine, receiver: NodeName) -> bool:
    """Return whether a receiver has stopped, which pg_stat_replication shows only much later."""
    progress = machine.memory.keeping.get(receiver)
    if progress is None:
        return receiver != KEEPER and not machine.view.report(receiver).is_standby
    is_stalled = progress.away_since is not None and progress.away_since < progress.seen_at
    return is_stalled or (receiver != KEEPER and not machine.view.report(receiver).answers)


def _without_primary(machine: Machine, site: str, now: Now, policy: Policy) -> tuple[str, bool]:
    if site == policy.own_site:
        return "no standby would take over", False
    if why := why_journal_is_unreliable(machine):
        return f"a takeover might fail, because {why}", False
    lost = policy.nodes_in(site)
    # A fence agent does not count, because it is lost with its site.
    has_proof = not why_no_proof(machine, now, policy) and _witnesses(machine).isdisjoint(lost)
    election = trial_election(None, machine, policy, disk_is_lost=True, also_lost=lost)
    if election.candidate and has_proof and not any(blocking_rules(machine, now, policy)):
        waits = _waiting_text(machine, policy, election.candidate, lost)
        return f"{election.candidate} would take over, {_loss_text(election)}{waits}", not waits
    command = new_incident(machine, Trigger.COMMAND, Diagnosis.UNREACHABLE)
    for reason in ("", "the site is lost"):
        incident = replace(command, accept_loss_bytes=ANY_LOSS_BYTES, overrule_synchronous=reason)
        election = trial_election(incident, machine, policy, disk_is_lost=True, also_lost=lost)
        if election.candidate is not None:
            loss = _loss_text(election) + _waiting_text(machine, policy, election.candidate, lost)
            return f"{election.candidate} could take over on your command, {loss}", False
    return "no standby could take over", False


def _waiting_text(machine: Machine, policy: Policy, node: NodeName, lost: list[NodeName]) -> str:
    return ", but its commits would wait" if would_wait_without(machine, policy, node, lost) else ""


def _loss_text(election: Election) -> str:
    loss = election.loss
    if loss is not None and loss.synchronous_only:
        return "with every synchronous commit"
    behind = f" ({size(loss.lost_bytes)} of WAL now)" if loss and loss.lost_bytes else ""
    return f"and the last commits could be lost{behind}"
