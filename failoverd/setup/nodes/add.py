"""Implements `failoverd add`: turn a host into a standby, or adopt the standby that it runs.

This command prepares the host and the configuration, and the daemon then takes the base backup.
Every step can be repeated, so running the command again finishes a run that was interrupted.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

import click

from failoverd.config.models import Cluster
from failoverd.core.facts.reserved_names import slot_name
from failoverd.observability.documents import Status
from failoverd.setup.editing.config_edit import read_configuration
from failoverd.setup.execution.plan_text import NO_INTERRUPTION
from failoverd.setup.execution.run_steps import end_login_pause, what_is_left
from failoverd.setup.execution.session import Session, member_on, other_daemons_note
from failoverd.setup.health import balancer_text
from failoverd.setup.hosts.addresses import with_measured_addresses
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.nodes.addition import Addition, AddRequest, inspect_for_addition
from failoverd.setup.nodes.addition_entry import needs_paths, plan_config_edit
from failoverd.setup.nodes.addition_steps import access_steps, gate_steps, has_gates, health_steps
from failoverd.setup.planning import requirements
from failoverd.setup.planning.new_standby import future_member, move_aside_steps, prepare_step
from failoverd.setup.planning.plan import start_gates
from failoverd.setup.steps import steps
from failoverd.setup.steps.standby_slots import needs_slots, slot_steps
from failoverd.setup.steps.start_gate import reminders
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.text import listed, size

_PREPARING, _COPYING = {"add": ["preparing"]}, {"add": ["copying"]}


def add_node(session: Session, request: AddRequest) -> list[str]:
    """Add the host to the cluster as a standby, and wait until it is streaming.

    Return what to change in the load balancer. Raises SetupError with a hint for the operator.
    """
    if (addition := inspect_for_addition(session, request)) is None:
        return []
    name, cluster, status = addition.name, session.configuration.cluster, addition.status
    system = addition.members[0].server.sql["system_identifier"]
    standby = member_on(addition.host, name, cluster, system)
    job = status["nodes"][name]["job"] if status and name in status["nodes"] else "ok"
    is_copying = session.unfinished.of(name) == _COPYING and name in cluster.nodes
    if job == "rejoining" or (is_copying and (job != "ok" or isinstance(standby, str))):
        click.echo(
            f"An earlier `failoverd add` prepared {name}. Continuing to copy the data to it."
        )
        _copy(addition, is_running=job == "rejoining")
        _install_after_start(addition, cluster)
    elif isinstance(standby, Member):
        _adopt(addition, standby)
    else:
        _create(addition)
    session.unfinished.keep(name, {})
    for note in other_daemons_note(status, "failoverd setup && failoverd reload"):
        click.echo(note)
    cluster = read_configuration(session.configuration.file, session.configuration.name).cluster
    return list(balancer_text.addition_advice(cluster, name, addition.host, addition.members[0]))


# Adopting a standby that already runs on the host.


def _adopt(addition: Addition, standby: Member) -> None:
    session, name = addition.session, addition.name
    if standby.is_primary:
        raise SetupError(
            f"the server on {addition.request.host} belongs to this cluster and accepts writes, as"
            f" does {addition.members[0].name}, so there are two primaries. Stop the server on"
            f" {addition.request.host} at once. Nothing was changed."
        )
    *members, standby = with_measured_addresses([*addition.members, standby])
    edit = plan_config_edit(addition, standby, with_paths=False)
    plan = [*edit.templates.host_steps([*members, standby])]
    plan += access_steps(addition, edit.cluster, [*members, standby])
    plan += health_steps(addition, edit.cluster, [*members, standby])
    pending = what_is_left(plan, addition.shells)
    slots = [*slot_steps([members[0], standby])] if needs_slots(edit.cluster) else []
    slots = what_is_left(slots, addition.shells)
    has_changes = bool(pending or slots or edit.steps)
    if has_changes:
        introduction = f"{name} already runs a standby of this cluster, so nothing is copied."
        _confirm_plan(addition, introduction, [*pending, *slots, *edit.steps])
    session.plan.carry_out_together(pending, addition.shells)
    end_login_pause(pending, session.local, edit.cluster)
    for step in slots:  # The slot must exist before the standby asks for it.
        session.plan.carry_out_together([step], addition.shells)
    session.write_configuration(edit)
    _remind_of_start_script(addition, edit.cluster, standby)
    if addition.status is None:
        click.echo(f"{name} will be monitored once the daemon runs: systemctl start failoverd")
        return
    if has_changes or name not in addition.status["nodes"] or session.unfinished.of(name):
        session.daemon.reload()
    else:
        click.echo(f"Nothing was changed: {name} is already a node of {edit.name}.")
    if not standby.server.sql["upstream"] and name not in addition.status["nodes"]:
        raise SetupError(
            f"{name} is now a node of the cluster, but it is not streaming, so it cannot be"
            " promoted in a failover.\n"
            f"To make it follow {members[0].name}: failoverd rejoin {name}"
        )
    session.daemon.wait(lambda status: _why_not_streaming(status, name))
    click.echo(f"{name} is a streaming standby of {edit.name}.")


def _why_not_streaming(status: Status, name: str) -> str:
    node = status["nodes"].get(name)
    if node is not None and node["receiver"] == "streaming" and node["job"] == "ok":
        return ""
    return f"failoverd does not see {name} streaming"


# Creating a standby on a host that has no server.


def _create(addition: Addition) -> None:
    session, name = addition.session, addition.name
    _refuse_unless_daemon_copies(session)
    needs, empty, warnings = _check_host(addition)
    future = future_member(name, needs, empty)
    members = with_measured_addresses(addition.members, newcomer=future)
    edit = plan_config_edit(addition, future, with_paths=needs_paths(addition, future))
    move_aside = move_aside_steps(future, empty)
    plan = [s for s in access_steps(addition, edit.cluster, members) if not s.kind.needs_server]
    plan += edit.templates.host_steps(members)
    own, others = ([s for s in plan if (s.node == name) is is_own] for is_own in (True, False))
    # The new node inherits these changes through the base backup. They are only recorded here, so
    # that they can be undone.
    keeps_wal = any(entry.kind == Kind.KEPT_WAL for entry in session.record.made)
    inherited = [steps.kept_wal(future)] if keeps_wal else []
    if needs.is_in_data_dir(future.server.sql["hba_file"]):
        inherited += [step for step in own if step.kind is Kind.ACCESS_RULES]
    # The responder connects to the new server, so it is installed after the copy.
    health = health_steps(addition, edit.cluster, members)
    later = [step for step in health if step.node == name]
    others += [step for step in health if step.node != name]
    pending = [
        *move_aside,
        prepare_step(future, edit.templates.without_own_files(needs, future), empty),
        *(step for step in own if step not in inherited),
        *what_is_left(others, addition.shells),
    ]
    introduction = (
        f"{name} becomes a standby. failoverd copies"
        f" {size(sum(needs.sizes.values()))} from {addition.source.name},\ncreates the replication"
        f" slot {slot_name(name)} on {members[0].name}, and starts PostgreSQL on {name}."
    )
    # An announced standby is confirmed again only if there is news for the operator.
    asks = not addition.request.is_announced or bool(warnings or addition.missing)
    _confirm_plan(addition, introduction, [*pending, *edit.steps], [*inherited, *later], asks=asks)
    if move_aside and not addition.request.may_move_aside(listed(empty.default_clusters)):
        raise SetupError("Nothing was done.")
    session.unfinished.keep(name, _PREPARING)
    session.record.add_all([(step, addition.host.target) for step in inherited])
    session.plan.carry_out_together(pending, addition.shells)
    end_login_pause(pending, session.local, edit.cluster)
    session.write_configuration(edit)
    session.unfinished.keep(name, _COPYING)
    _copy(addition, is_running=False)
    if later:
        _install_after_start(addition, edit.cluster)
    elif not future.server.unit:
        # The start gate registers the new data directory when a systemd unit first runs it. Without
        # a unit, its step is repeated to do that.
        session.plan.carry_out_together(gate_steps(addition, edit.cluster, future), addition.shells)
        _remind_of_start_script(addition, edit.cluster, future)


def _refuse_unless_daemon_copies(session: Session) -> None:
    if not session.configuration.has_replication_role:
        raise SetupError(
            "copying the data needs a replication role. Unless"
            f' {session.configuration.file} sets replication.user to "", this creates one:'
            " failoverd setup"
        )
    status = session.daemon.require("it copies the primary's data to the new standby")
    if status["paused_by"] is not None:
        raise SetupError(
            "failoverd is paused, so it cannot copy the data. To resume: failoverd resume"
        )
    if status["mode"] == "observe":
        raise SetupError(
            "failoverd only observes this cluster, so it cannot copy the data. Stop any other"
            " failover manager, set `failover: {mode: manual}` or `automatic`, and run: failoverd"
            " reload"
        )


def _check_host(
    addition: Addition,
) -> tuple[requirements.Requirements, requirements.EmptyHost, list[str]]:
    """Check that the new host can run a copy of the source server, and print any warnings.

    Raises SetupError with every problem that was found.
    """
    session, source, host = addition.session, addition.source, addition.request.host
    needs = requirements.read_requirements(source)
    authority = session.configuration.cluster.replication.sslrootcert
    if not needs.is_in_data_dir(authority):
        needs = replace(needs, sql={**needs.sql, "tls_files": [*needs.sql["tls_files"], authority]})
    node = session.configuration.cluster.nodes[source.name]
    upstream = (node.replication_host or node.host, source.server.port)
    empty = requirements.inspect_empty_host(addition.host, needs, upstream)
    is_resumed = "add" in session.unfinished.of(addition.name)
    problems = requirements.problems(needs, empty, is_resumed=is_resumed)
    if authority.startswith(f"{source.server.data_dir}/"):
        problems.append(
            f"The copy needs {authority}, which is inside the data directory. Put it elsewhere on"
            " every host, and change replication.sslrootcert."
        )
    warnings = list(requirements.version_warnings(needs, empty))
    for difference in requirements.collation_differences(needs, empty):
        if addition.request.allows_other_collation:
            warnings.append(f"{difference} Run REINDEX if this node is ever promoted.")
        else:
            fix = "Use the same release of the operating system, or pass --allow-other-collation."
            problems.append(f"{difference} {fix}")
    if problems:
        lines = "".join(f"\n  - {problem}" for problem in problems)
        raise SetupError(f"{host} cannot become a standby, so nothing was changed:{lines}")
    session.plan.detail(f"Checked on {host}: the version, extensions, collations and free space.")
    for warning in warnings:
        click.echo(f"WARNING: {host}: {warning}", err=True)
    return needs, empty, warnings


def _copy(addition: Addition, *, is_running: bool) -> None:
    daemon, name = addition.session.daemon, addition.name
    if not is_running:
        daemon.reload()
        daemon.start_copy(name)
    daemon.follow_copy(name)


def _install_after_start(addition: Addition, cluster: Cluster) -> None:
    """Install the parts of failoverd that can only be set up once the new standby is running.

    These are the state directory of the start gate (the script that prevents an unauthorized start
    as a primary) and the health check responder. Each is installed only if the other nodes have it.
    """
    if not (has_gates(addition) or addition.members[0].host.health_address):
        return
    target, system = addition.host.target, addition.members[0].server.sql["system_identifier"]
    host = addition.session.inspect([target])[target]
    standby = member_on(host, addition.name, cluster, system)
    if isinstance(standby, str):
        raise SetupError(f"{standby}\nTo finish, run the same command again.")
    members = with_measured_addresses([*addition.members, standby])
    plan = [*gate_steps(addition, cluster, standby), *health_steps(addition, cluster, members)]
    addition.session.plan.carry_out_together(what_is_left(plan, addition.shells), addition.shells)
    _remind_of_start_script(addition, cluster, standby)


# Helpers for both adopting and creating a standby.


def _confirm_plan(
    addition: Addition,
    introduction: str,
    plan: Sequence[Step],
    later: Sequence[Step] = (),
    *,
    asks: bool = True,
) -> None:
    notes = [
        f"{node} will be skipped ({why}). When it is back, run: failoverd setup"
        for node, why in addition.missing.items()
    ]
    addition.session.plan.propose(
        plan,
        addition.shells,
        effect=list(_effect(addition)),
        later=later,
        before=[introduction],
        after=notes,
        confirm=None if asks else click.echo,
    )


def _effect(addition: Addition) -> Iterator[str]:
    """Yield the lines that say what applications will notice of the new node."""
    cluster, name = addition.session.configuration.cluster, addition.name
    yield NO_INTERRUPTION
    if balancer_text.is_balanced(cluster, addition.members[0]):
        yield f"They can follow a failover to {name} only once your load balancer lists it."
    elif not cluster.redirect:
        yield f"They can follow a failover to {name} only if their connection strings list it."
    if cluster.synchronous != "unmanaged":
        yield f"Once {name} has caught up, commits may wait for it."


def _remind_of_start_script(addition: Addition, cluster: Cluster, new: Member) -> None:
    if has_gates(addition):
        for reminder in reminders(start_gates(cluster, [new])):
            click.echo(reminder)
