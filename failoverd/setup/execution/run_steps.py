"""Runs setup steps on the hosts, and records each step so that it can be undone."""

import shlex
from collections.abc import Iterator, Mapping, Sequence

from failoverd.changes import begin_change
from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings
from failoverd.setup.hosts.shell import Answer, SetupError, Shell
from failoverd.setup.record.record import Record
from failoverd.setup.steps.preconditions import refuse_impossible, run_on_hosts
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import DONE, TO_DO, Step

_CONNECTION_LOST = 255
"""The exit status of ssh after which a step may or may not have been applied."""


def what_is_left(plan: Sequence[Step], shells: Mapping[str, Shell]) -> list[Step]:
    """Check the hosts, and return the setup steps that have not been applied yet.

    Nothing is changed. Raises SetupError if the state of a step cannot be determined.
    """
    pending = []
    for step, status, reason in run_on_hosts(plan, shells, lambda step: step.look):
        if status not in (DONE, TO_DO):
            where = step.node or "this machine"
            raise SetupError(
                f"cannot check a step on {where}: {step.title}: {reason} (exit status {status})"
            )
        if status == TO_DO:
            pending.append(step)
    return sorted(pending, key=plan.index)


def carry_out(plan: Sequence[Step], shells: Mapping[str, Shell], record: Record) -> Iterator[Step]:
    """Run the setup steps in order, and yield each when it is done.

    The preconditions of all steps are checked before the first one runs. Each step is recorded
    before it runs, so that a power cut leaves no change that cannot be undone. Raises SetupError on
    a failure.
    """
    refuse_impossible([*plan, record.step], shells)
    for step in plan:
        begin_change()
        earlier = record.made
        record.add(step, shells[step.node].called)
        result = shells[step.node].run(step.act)
        if result.status != 0:
            if result.status != _CONNECTION_LOST and record.made != earlier:
                record.save(earlier)
            raise _failure(step, result)
        yield step


def carry_out_together(
    plan: Sequence[Step], shells: Mapping[str, Shell], record: Record
) -> Iterator[Step]:
    """Run the setup steps on all hosts in parallel, and yield those that succeed.

    Each host's steps are sent in one SSH call. They are recorded before they run, so that an
    interruption leaves no change that cannot be undone. Raises SetupError on a failure.
    """
    if plan:
        begin_change()
    record.add_all([(step, shells[step.node].called) for step in plan])
    results = run_on_hosts(plan, shells, lambda step: step.act, until_failure=True)
    yield from (step for step, status, _ in results if status == 0)
    for step, status, output in results:
        if status != 0:
            raise _failure(step, Answer(status, output, ""))


def end_login_pause(done: Sequence[Step], local: Shell, cluster: Cluster) -> None:
    """Make the daemon log in at once to the hosts that have just been given its key.

    After refused logins it pauses, unless known_hosts has been written since.
    """
    for node in {step.node for step in done if step.kind is Kind.AUTHORIZED_KEY}:
        local.run(f"touch -c {shlex.quote(str(node_settings(cluster, node).ssh.host_keys))}")


def _failure(step: Step, result: Answer) -> SetupError:
    return SetupError(
        f"failed on {step.node or 'this machine'}: {step.title}\n  {result.complaint}\n"
        "The earlier steps remain applied. Fix the error, then run the same command again."
    )
