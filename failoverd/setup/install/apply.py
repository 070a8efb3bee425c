"""Has the operator confirm the changes, makes them, and says what is left to do."""

from collections.abc import Iterator, Mapping, Sequence

import click

from failoverd.config.encryption import is_converted
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.policy import Mode
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.editing.missing_lines import reported
from failoverd.setup.execution.confirmed_plan import ConfirmedPlan
from failoverd.setup.execution.plan_text import NO_INTERRUPTION, hosts_of, wrapped
from failoverd.setup.execution.run_steps import end_login_pause
from failoverd.setup.execution.session import daemon_acts
from failoverd.setup.health import balancer_text
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.install import keeper
from failoverd.setup.install.changes import Changes
from failoverd.setup.install.choices import Choices
from failoverd.setup.install.discovery import other_managers
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.options import Options
from failoverd.setup.install.own_host import has_service
from failoverd.setup.install.run import Run
from failoverd.setup.install.verified_logins import failing_logins
from failoverd.setup.planning import encryption
from failoverd.setup.record.record import read_file
from failoverd.setup.steps import standby_slots, start_gate
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.setup.steps.synchronous import possible_receivers, stays_asynchronous
from failoverd.text import they

_AFTER_PASTING = "\nAfter running these commands, run `failoverd setup` again to start monitoring."


def confirm_changes(run: Run, choices: Choices, changes: Changes) -> ConfirmedPlan:
    """Show the changes, if there are any, and exit unless the operator agrees."""
    templates, access = choices.templates, choices.access
    pending = [*changes.pending, *changes.marker]
    plan = ConfirmedPlan(
        run.dialogue.confirm, run.record, verbose=run.options.verbose, templates=templates
    )
    suggested = reported([*choices.draft.suggested_lines])
    if pending:
        revoked = access.replacement.addresses
        obsolete = templates.obsolete_rules(choices.cluster, choices.servers, revoked)
        notices = [*access.rotation.notice, *access.replacement.notice]
        plan.propose(
            pending, changes.shells,
            after=[*notices, *_new_standbys(run, choices)],
            effect=[*_effect_on_applications(choices, pending), *_gate_cost(pending)],
            obsolete=reported([*obsolete, *suggested]),
        )  # fmt: skip
    elif suggested:
        run.dialogue.say("\n".join(map(str, suggested)))
    return plan


def apply_changes(
    run: Run, choices: Choices, changes: Changes, plan: ConfirmedPlan, *, has_skipped: bool
) -> None:
    """Make the changes, print what is left to the operator, and wait for the daemon to follow."""
    dialogue, pending, shells = run.dialogue, changes.pending, changes.shells
    before = read_file(run.local, str(run.options.file))
    run.record.add_missing([(step, shells[step.node].called) for step in changes.done])
    if pending:
        for step in choices.access.rotation.paced(pending, plan.carry_out(pending, shells)):
            if run.options.verbose:
                dialogue.say(step.report)
        dialogue.say(f"Changed {hosts_of(pending)}.")
        end_login_pause(pending, run.local, choices.cluster)
    obstacles = changes.obstacles or _finish_conversion(run, choices, changes, plan)
    if not (pending or changes.by_hand or changes.marker):
        subject = "Everything that could be inspected" if has_skipped else "Everything"
        dialogue.say(f"{subject} is already set up.")
    if changes.by_hand:
        click.echo("\n".join(_to_paste(changes.by_hand, shells)))
    for note in _notes(run.options, choices, changes.by_hand):
        dialogue.say(note)
    if obstacles:
        dialogue.say(_unverified_warning(obstacles))
    if not run.options.to_print:
        _reload_if_edited(run, before)
        _reload_if_converted(run, choices)
        _await_keeper(run, choices.draft, choices.servers[0])


def _finish_conversion(
    run: Run, choices: Choices, changes: Changes, plan: ConfirmedPlan
) -> Sequence[str]:
    """Write the marker if it is due, unless some login would then fail. Return those logins."""
    if changes.marker and choices.draft.exists:
        name, secrets = choices.draft.name, choices.access.secrets
        if failures := failing_logins(name, choices.cluster, choices.servers, secrets):
            return failures
    for step in plan.carry_out(changes.marker, changes.shells):
        if run.options.verbose or not changes.pending:
            run.dialogue.say(step.report)
    return ()


def _unverified_warning(obstacles: Sequence[str]) -> str:
    return "\n".join([
        "WARNING: failoverd's connections cannot be encrypted and verified yet:",
        *(f"  - {obstacle}" for obstacle in obstacles),
        "Once that has changed, run: failoverd setup",
    ])  # fmt: skip


def _effect_on_applications(choices: Choices, pending: Sequence[Step]) -> Iterator[str]:
    """Yield the lines that say what applications will notice of the setup."""
    checks = balancer_text.planned_checks(pending, choices.servers)
    effect = next(balancer_text.moved_check_warnings(checks, choices.servers), NO_INTERRUPTION)
    turns_on_tls = any(step.kind is Kind.TLS for step in pending)
    yield f"{effect} {encryption.EFFECT}" if turns_on_tls else effect
    cluster = choices.draft.cluster
    if choices.draft.replication_settings and cluster.synchronous != "unmanaged":
        or_keeper = " or for the keeper on this host" if cluster.keeper is not None else ""
        later = ", once failoverd no longer only observes" * (cluster.failover.mode is Mode.OBSERVE)
        yield f"Their commits will wait for a standby{or_keeper}{later}."


def _new_standbys(run: Run, choices: Choices) -> Iterator[str]:
    """Yield what `failoverd add` will do afterwards, if the confirmation covers that too."""
    hosts = [host.target for host in choices.draft.newcomers]
    if hosts and run.announces_standbys:
        primary = choices.servers[0].name
        yield wrapped(
            f"Then {they(hosts, 'becomes a standby', 'become standbys')}: failoverd installs the"
            f" same there, copies the configuration and the data of {primary}, and starts"
            f" PostgreSQL. {primary} gets a replication slot and pg_hba.conf rules for that."
        )


def _notes(options: Options, choices: Choices, by_hand: Sequence[Step]) -> Iterator[str]:
    """Yield what the operator should know or do once the steps have run."""
    yield from _gate_cost(by_hand)
    yield from start_gate.reminders(choices.safeguards.gates)
    yield from _keeper_notes(choices.draft, choices.servers)
    yield from _mode_notes(options, choices.draft, choices.servers)
    if by_hand and options.to_print:
        yield _AFTER_PASTING


def _gate_cost(pending: Sequence[Step]) -> list[str]:
    return [start_gate.COST] if any(step.kind is Kind.START_GATE for step in pending) else []


def _mode_notes(options: Options, draft: Draft, servers: Sequence[Member]) -> Iterator[str]:
    """Yield what is left to do before a cluster behind a load balancer fails over by itself."""
    stays_held_back = draft.is_held_back and not draft.drops_mode
    if options.health_port and stays_held_back and not other_managers(servers):
        yield "To fail over automatically: failoverd setup --applications balancer"


def _to_paste(by_hand: Sequence[Step], shells: Mapping[str, Shell]) -> Iterator[str]:
    """Yield the commands to run by hand, each under a comment with its host and purpose."""
    for step in by_hand:
        login = shells[step.node].user
        user = "root" if step.needs_root or login == "root" else f"root or {login}"
        title = step.title.replace("\n", "\n#   ")
        yield f"\n# On {step.node or 'this host'}, as {user}: {title}\n{step.to_paste}"


def _keeper_notes(draft: Draft, servers: Sequence[Member]) -> Iterator[str]:
    """Yield what is left for the operator to do about the keeper."""
    if draft.cluster.keeper is not None:
        yield from (f"WARNING: {text}" for text in keeper.server_problems(draft.cluster, servers))
        yield from standby_slots.slot_warnings(servers)


def _reload_if_edited(run: Run, before: str) -> None:
    """Apply an edit of the configuration to a daemon that setup has not restarted."""
    is_edited = before not in ("", read_file(run.local, str(run.options.file)))
    if is_edited and not has_service(run.local) and run.daemon.status() is not None:
        run.daemon.reload()


def _reload_if_converted(run: Run, choices: Choices) -> None:
    """Make a daemon that setup has not restarted take up the marker for verified connections."""
    if choices.draft.exists and is_converted(choices.draft.name, choices.cluster):
        status = run.daemon.status()
        if status and status.get("encryption_command"):
            run.daemon.reload()


def _await_keeper(run: Run, draft: Draft, primary: Member) -> None:
    """Wait until the primary shows that a newly set up keeper acknowledges commits."""
    daemon, is_requested = run.daemon, run.options.keeper
    is_added = draft.replication_settings and draft.cluster.keeper is not None
    if not (is_requested or (is_added and daemon.status())):
        return
    status = daemon.require("it starts the keeper")
    if not (is_requested or daemon_acts(status)):
        return
    if status.get("keeper") is None:
        daemon.reload()  # The keeper was written by hand, or by a run that was interrupted.
    if stays_asynchronous(draft.cluster, draft.cluster.nodes.keys() - {primary.name}):
        return
    is_receiver = KEEPER in possible_receivers(draft.cluster, load_text(draft.text).daemon, primary)
    daemon.wait(lambda now: keeper.why_not_acknowledging(now, primary, is_receiver=is_receiver))
    activity = "acknowledges commits on" if is_receiver else "streams from"
    run.dialogue.say(f"The keeper {activity} {primary.name}.")
