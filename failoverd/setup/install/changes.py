"""Works out which steps the hosts still need, and who runs them. Changes nothing."""

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from failoverd.config.encryption import Stage, awaits_conversion, requires_tls, stored_stage
from failoverd.config.models import Cluster
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.execution.run_steps import what_is_left
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install.access import password_file
from failoverd.setup.install.choices import Choices
from failoverd.setup.install.discovery import configured_name
from failoverd.setup.install.own_host import daemon_user, final_steps
from failoverd.setup.install.run import Run
from failoverd.setup.planning import encryption
from failoverd.setup.planning.plan import Secrets, host_keys_step, steps_of, with_recorded_rules
from failoverd.setup.steps import standby_slots, steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step


@dataclass(frozen=True, slots=True)
class Changes:
    """The steps that a cluster needs, sorted by who runs them."""

    shells: Mapping[str, Shell]
    done: Sequence[Step]
    """The steps that the database hosts have already."""
    pending: Sequence[Step]
    """The steps that setup runs."""
    by_hand: Sequence[Step]
    """The steps for the operator to paste."""
    obstacles: Sequence[str] = ()
    """The reasons why failoverd's connections cannot be verified yet."""
    marker: Sequence[Step] = ()
    """The step that ends the conversion, if it is due. It runs last, once the logins are tried."""


def plan_changes(run: Run, choices: Choices) -> Changes:
    """Check the hosts for each step that the choices call for. Raises SetupError."""
    shells = {"": run.local, **{member.name: member.host.machine for member in choices.servers}}
    name, cluster = choices.draft.name, choices.cluster
    to_add = [configured_name(host, cluster) for host in choices.draft.newcomers]
    obstacles = list(encryption.conversion_obstacles(cluster, choices.servers, to_add))
    stage = stored_stage(name, cluster, load_text(choices.draft.text).daemon)
    encrypts = encryption.should_encrypt(cluster, stage, obstacles)
    faults = [*encryption.server_obstacles(choices.servers)] if requires_tls(cluster, stage) else []
    if faults and not choices.draft.exists:
        subject = "failoverd could not verify these servers, so nothing was changed:"
        raise SetupError("\n  - ".join([subject, *faults]))
    needed = _needed_steps(run, choices, encrypts=encrypts)
    missing = what_is_left(needed, shells)
    by_hand = [
        step
        for step in missing
        if step.node or step.kind is Kind.REREAD_SECRETS
        if run.options.to_print or (step.needs_root and shells[step.node].user != "root")
        if not choices.templates.owns(step)
    ]
    done = [step for step in needed if step.node and step not in missing]
    pending = [step for step in missing if step not in by_hand]
    # Setup may be unable to read the daemon's state, so it also marks a cluster that looks new.
    looks_new = stage is Stage.NEW and requires_tls(cluster, stage)
    is_due = looks_new or awaits_conversion(cluster, stage)
    is_ready = is_due and not obstacles and not run.options.to_print
    marker = [encryption.marker_step(name, cluster)] if is_ready else []
    earlier = choices.access.rotation.without_own(pending)
    pending += final_steps(choices.draft, run.local, earlier, starts=not by_hand)
    return Changes(shells, done, pending, by_hand, obstacles if is_due else faults, marker)


def _needed_steps(run: Run, choices: Choices, *, encrypts: bool) -> Sequence[Step]:
    """Return all steps in their order, whether or not the hosts have them."""
    draft, servers, templates = choices.draft, choices.servers, choices.templates
    access, secrets = choices.access, choices.access.secrets
    needed = [
        *_access_steps(choices.cluster, run.local, servers, secrets),
        *steps_of(choices.cluster, servers, secrets, encrypts=encrypts),
        *choices.safeguards.steps,
    ]
    needed += standby_slots.slot_steps(servers) if standby_slots.needs_slots(draft.cluster) else []
    needed = templates.unmet(needed, draft.cluster, servers, draft.newcomers)
    needed = templates.around(access.replacement.added_to(needed, secrets.public_key), servers)
    if len(servers) < len(draft.cluster.nodes):
        needed = [with_recorded_rules(step, run.record.rules_on(step.node)) for step in needed]
    return access.rotation.added_to(needed)


def _access_steps(
    cluster: Cluster, local: Shell, servers: Sequence[Member], secrets: Secrets
) -> list[Step]:
    """Return the steps that create failoverd's credentials and its known_hosts."""
    plan: list[Step] = []
    password, replication = password_file(cluster), cluster.replication.password_file
    daemon = daemon_user(local)
    for file, content, title in (
        (cluster.ssh.key, secrets.private_key, "failoverd's own SSH key"),
        (password, f"{secrets.password}\n", "the monitoring role's password"),
        (replication, f"{secrets.replication_password}\n", "the replication role's password"),
    ):
        if file is not None and local.run(f"test -s {shlex.quote(str(file))}").status != 0:
            what = f"{file}: {title}"
            step = steps.new_file("", what, str(file), content, mode="400", owner=daemon)
            plan.append(step.routine("credentials"))
    plan.append(host_keys_step(str(cluster.ssh.host_keys), servers))
    return plan
