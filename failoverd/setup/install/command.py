"""Implements `failoverd setup`: inspect, ask, plan, confirm, apply and check."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Protocol

from failoverd.core.policy import Mode
from failoverd.core.state.jobs import Job
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.execution.plan_text import hosts_of
from failoverd.setup.execution.session import DaemonLink, Session, open_session
from failoverd.setup.health import balancer_text
from failoverd.setup.hosts.findings import Found
from failoverd.setup.hosts.shell import SetupError, logged_in
from failoverd.setup.install.absent_nodes import (
    absent_nodes,
    bring_nodes_back,
    offer_new_host_keys,
    report_skipped,
)
from failoverd.setup.install.apply import apply_changes, confirm_changes
from failoverd.setup.install.changes import Changes, plan_changes
from failoverd.setup.install.check import check_result
from failoverd.setup.install.choices import Choices, make_choices
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.discovery import Discovery, discover, other_managers
from failoverd.setup.install.options import Options
from failoverd.setup.install.reinstall import update_survivors
from failoverd.setup.install.run import Run, begin_run
from failoverd.setup.planning.plan import refuse
from failoverd.setup.record.record import read_file
from failoverd.setup.upgrade.major_upgrade import finish_upgrade, is_upgrading


class AddHost(Protocol):
    def __call__(self, host: str, /, *, is_announced: bool) -> Sequence[str]:
        """Run `failoverd add` for a host, and return what to change in the load balancer."""


@dataclass(frozen=True, slots=True)
class _Outcome:
    """What the last stages need to know about the servers that were set up."""

    checks: Mapping[str, balancer_text.Check] = field(default_factory=dict)
    """Where each node answers health checks, if the operator is to be told."""
    managers: Sequence[str] = ()
    """The other failover managers because of which failoverd only observes."""
    is_complete: bool = True
    """Whether no step was skipped, or left to the operator."""


def set_up(
    options: Options, confirm: Callable[[str], None], add: AddHost, daemon: DaemonLink
) -> int:
    """Set up the cluster and return the exit status of `failoverd check`, or 1 for a skipped node.

    The callback `confirm` shows the plan and exits the program if the operator declines.
    Raises SetupError with a hint for the operator.
    """
    run = begin_run(options, Dialogue(options, confirm), daemon)
    if run.existing and is_upgrading(daemon, run.record, run.name, run.existing.cluster):
        return _finish_upgrade(run)
    if run.existing and _updated_survivors(run):
        return 0
    offered = offer_new_host_keys(run)
    rejoining = [name for name, node in absent_nodes(run).items() if node["job"] == Job.REJOINING]
    discovery, outcome = _set_up_hosts(run, add)
    has_added = bool(discovery.newcomers)
    brought_back = bring_nodes_back(run, discovery.stopped_nodes, rejoining)
    # The daemon may have seen a replaced host only after this run began.
    if discovery.skipped_nodes and (
        offer_new_host_keys(run, but=offered) or any(brought_back.values())
    ):
        run = begin_run(options, run.dialogue, daemon)
        discovery, outcome = _set_up_hosts(run, add)
        has_added |= bool(discovery.newcomers)
    report_skipped(run, discovery.skipped_nodes)
    if options.to_print:
        return 0
    status = check_result(
        run, outcome.managers, is_complete=outcome.is_complete, has_added=has_added
    )
    # A script must not take a run that has left out a whole node for a success.
    return status or int(bool(discovery.skipped_nodes) or not all(brought_back.values()))


def _set_up_hosts(run: Run, add: AddHost) -> tuple[Discovery, _Outcome]:
    with logged_in() as logins:
        discovery = discover(run, logins)
        outcome = _set_up_servers(run, discovery)
    _add_hosts(run, discovery.newcomers, add, outcome.checks)
    return discovery, outcome


def _add_hosts(
    run: Run, newcomers: Sequence[Found], add: AddHost, checks: Mapping[str, balancer_text.Check]
) -> None:
    """Add the hosts that are no nodes yet, and then say how to configure the load balancer."""
    hosts, to_print = [host.target for host in newcomers], run.options.to_print
    advice: list[str] = []
    for host in () if to_print else hosts:
        try:
            advice += add(host, is_announced=run.announces_standbys)
        except SystemExit:
            if checks:  # A later `failoverd add` prints only its own line.
                _print_haproxy(run, checks)
                run.dialogue.say(f"\nAdding {host} has not finished. The reason is above.")
            raise
    if checks:
        _print_haproxy(run, checks)
    elif advice:
        run.dialogue.say("\n".join(advice))
    for host in hosts if to_print else ():
        run.dialogue.say(f"The commands for {host} cannot be printed. Run: failoverd add {host}")


def _print_haproxy(run: Run, checks: Mapping[str, balancer_text.Check]) -> None:
    """Print HAProxy's configuration for the present nodes."""
    cluster = load_text(read_file(run.local, str(run.options.file))).clusters[run.name]
    run.dialogue.say(balancer_text.setup_advice(run.name, cluster, checks))


def _finish_upgrade(run: Run) -> int:
    options = run.options
    if options.to_print:
        raise SetupError("the commands that finish a major upgrade cannot be printed")
    if options.asks_for_change or options.start_gate is False:
        raise SetupError(
            "a major upgrade is in progress, so nothing was changed.\n"
            "First finish it, without hosts or options: failoverd setup"
        )
    with _open_session(run) as session:
        return finish_upgrade(session)


def _updated_survivors(run: Run) -> bool:
    """During an outage, update only the scripts on the hosts that answer. Return whether any were.

    Everything else needs a primary, and a survivor may need the current scripts to become one.
    """
    options = run.options
    if options.asks_for_change or options.to_print or options.start_gate is not None:
        return False
    if not ((status := run.daemon.status()) and status.get("write_outage")):
        return False
    with _open_session(run) as session:
        done = update_survivors(session)
    if done:
        run.dialogue.say(f"\nChanged {hosts_of(done)}.")
        run.dialogue.say("Everything else was skipped, because no primary responds.")
    return bool(done)


def _set_up_servers(run: Run, discovery: Discovery) -> _Outcome:
    """Ask for the choices, plan the changes, have them confirmed, and apply them."""
    if not discovery.servers:
        return _Outcome(is_complete=not (discovery.skipped_hosts or discovery.skipped_nodes))
    refuse(discovery.servers, run.record.has_made)
    choices = make_choices(run, discovery)
    changes = plan_changes(run, choices)
    plan = confirm_changes(run, choices, changes)
    apply_changes(run, choices, changes, plan, has_skipped=bool(discovery.skipped_nodes))
    return _outcome_of(run, discovery, choices, changes)


def _outcome_of(run: Run, discovery: Discovery, choices: Choices, changes: Changes) -> _Outcome:
    servers = discovery.servers
    had_responders = all(member.host.health_address for member in servers)
    checks = balancer_text.planned_checks(choices.safeguards.steps, choices.servers)
    only_observes = choices.draft.cluster.failover.mode is Mode.OBSERVE
    return _Outcome(
        checks=checks if run.options.has_balancer or not had_responders else {},
        managers=other_managers(servers) if only_observes else (),
        is_complete=not (changes.by_hand or discovery.skipped_nodes),
    )


def _open_session(run: Run) -> AbstractContextManager[Session]:
    options, confirm = run.options, run.dialogue.confirm
    return open_session(options.file, options.cluster, run.daemon, confirm, verbose=options.verbose)
