"""Carries out the steps of `failoverd restart --run` and `--reboot` on the database hosts.

It uses the operator's own SSH login, as `failoverd setup` does. The daemon never sees the command,
so its restricted SSH key stays unable to run arbitrary commands.
"""

import contextlib
import shlex
import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn

import click

from failoverd.cli.client import TimedOut, Unreachable, ask
from failoverd.cli.context import Context, fail
from failoverd.cli.rolling_restart_reboot import (
    needed_servers,
    send_reboot,
    why_not_ready,
    why_not_to_reboot,
)
from failoverd.cli.waiting import polls
from failoverd.config.policy import node_settings
from failoverd.core.state.rolling_restart import PROGRAM_LEASE_S, ProgramOutcome, RollingStep
from failoverd.observability.documents import RollingRestartStatus
from failoverd.setup.hosts.shell import Logins, SetupError, Shell, logged_in
from failoverd.setup.record.record import Record
from failoverd.setup.record.record_scope import scope_of
from failoverd.text import listed, visible

REPORT_EVERY_S = PROGRAM_LEASE_S / 3
NOT_IN_PLAN = "this command has not logged in there, because its plan did not need that"
INTERRUPTED = "\nInterrupted. The rolling restart stops here. To resume it, repeat the command."
UNBROKEN_OUTPUT = """
exec 3>&1
status=$(
  exec 4>&1
  {{ ({command}) 2>&1 3>&- 4>&-; echo $? >&4; }} | {{ cat >&3 || cat >/dev/null; }}
)
exit "${{status:-1}}"
"""
"""Runs a command to its end even if the terminal is lost. SIGPIPE would stop it half-way."""


@dataclass(frozen=True, slots=True)
class Program:
    """The shell command given with `restart --run`, and an SSH login to each host that runs it."""

    obj: Context
    text: str
    shells: Mapping[str, Shell]
    reboots: bool
    rebooted: set[str] = field(default_factory=set)

    def take_turn(self, rolling: RollingRestartStatus) -> None:
        """Carry out the current step if the daemon is waiting for that, and report the result."""
        node, step = rolling["remaining"][0], RollingStep(rolling["step"])
        if step is RollingStep.REBOOTING:
            self._reboot(node, rolling)
            return
        if not rolling["awaits_client"]:
            return
        try:
            with self._reporting_progress(rolling):
                is_program = step is RollingStep.PROGRAM
                failure = self._run(node) if is_program else why_not_ready(self.obj, node)
        except KeyboardInterrupt:
            self._report(rolling, ProgramOutcome.FAILED, "it was interrupted")
            if step is RollingStep.PROGRAM:
                click.echo(f"\nThe --run command may still be running on {node}.", nl=False)
            fail(INTERRUPTED)
        self._report_result(rolling, failure)

    def _reboot(self, node: str, rolling: RollingRestartStatus) -> None:
        """Send the reboot once the daemon has journaled it.

        An earlier client may have died in between, so this one sends it too. That harmlessly fails
        on a host that is down or has rebooted.
        """
        if not rolling["boot_id"] or node in self.rebooted:
            return
        # Another cluster may have failed over to this host since the plan was checked.
        if rolling["awaits_client"] and (servers := needed_servers(self.obj, node)) != []:
            if servers is not None:
                self._report_result(rolling, f"its host now also runs {listed(servers)}")
            return
        if not self._report_result(rolling, ""):
            return
        self.rebooted.add(node)
        shell = self.shells.get(node)
        failure = NOT_IN_PLAN if shell is None else send_reboot(shell, rolling["boot_id"])
        if failure and rolling["awaits_client"]:
            self._report_result(rolling, failure)

    def _report_result(self, rolling: RollingRestartStatus, failure: str) -> bool:
        """Report a step's result, even across a restart of the daemon. Return whether it counts."""
        outcome = ProgramOutcome.FAILED if failure else ProgramOutcome.SUCCEEDED
        for is_accepted, _ in polls(
            lambda: self._report(rolling, outcome, failure), PROGRAM_LEASE_S
        ):
            if is_accepted is not None:
                return is_accepted
        return False

    def cancel(self) -> NoReturn:
        """Cancel the rolling restart and exit, because its next steps need this process."""
        where = f"/api/v1/clusters/{self.obj.cluster}/restart-cancel"
        with contextlib.suppress(Unreachable, TimedOut):
            ask(self.obj.daemon, "POST", where, {})
        fail(INTERRUPTED)

    def _run(self, node: str) -> str:
        """Run the `--run` command on a node, and return why it failed, or "" if it succeeded."""
        if node not in self.shells:
            return NOT_IN_PLAN
        variables = {"FAILOVERD_CLUSTER": self.obj.cluster, "FAILOVERD_NODE": node}
        words = ["env", *(f"{name}={value}" for name, value in variables.items()), "sh", "-c"]
        # A power cut would count as the reboot, so the command's changes must be durable first.
        sync = " && sync" if self.reboots else ""
        status = self.shells[node].stream(
            UNBROKEN_OUTPUT.format(command=f"{shlex.join([*words, self.text])} </dev/null{sync}"),
            lambda line: click.echo(f"  {node}: {visible(line)}"),
        )
        return f"exit status {status}" if status else ""

    @contextlib.contextmanager
    def _reporting_progress(self, rolling: RollingRestartStatus) -> Iterator[None]:
        """Regularly tell the daemon that the step is still running, so that it waits."""
        has_ended = threading.Event()

        def report() -> None:
            delay_s = REPORT_EVERY_S
            while not has_ended.wait(delay_s):
                is_delivered = self._report(rolling, ProgramOutcome.RUNNING) is not None
                delay_s = REPORT_EVERY_S if is_delivered else 1.0

        thread = threading.Thread(target=report, daemon=True)
        thread.start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join()

    def _report(
        self, rolling: RollingRestartStatus, outcome: ProgramOutcome, detail: str = ""
    ) -> bool | None:
        """Tell the daemon whether the step is running, has succeeded or has failed.

        Return whether the daemon was waiting for that, or None if it must be sent again.
        """
        body = {**_position(rolling), "outcome": outcome, "detail": detail}
        cluster = f"/api/v1/clusters/{self.obj.cluster}"
        try:
            _, answer = ask(self.obj.daemon, "POST", f"{cluster}/restart-program", body)
            if isinstance(answer, dict) and answer.get("ok"):
                return True
            _, status = ask(self.obj.daemon, "GET", cluster)
        except Unreachable, TimedOut:
            return None
        if not isinstance(status, dict) or "rolling_restart" not in status:
            return None
        current = status["rolling_restart"]
        return None if current and _position(current) == _position(rolling) else False


def _position(rolling: RollingRestartStatus) -> dict[str, object]:
    node = next(iter(rolling["remaining"]), None)
    return {"id": rolling["id"], "step": rolling["step"], "node": node}


@contextlib.contextmanager
def logged_in_to(
    obj: Context, nodes: Sequence[str], text: str, user: str | None, *, reboots: bool
) -> Iterator[Program]:
    """Log in to the host of every node. Exit with 1 if that fails, or one must not be rebooted."""
    rolling = obj.status()["rolling_restart"]
    may_be_down = rolling["remaining"][:1] if rolling and rolling["step"] == "rebooting" else ()
    shells: dict[str, Shell] = {}
    with contextlib.ExitStack() as stack:
        try:
            logins = stack.enter_context(logged_in())
            targets = ssh_targets(obj, user)
            for node in nodes:
                with contextlib.suppress(*([SetupError] if node in may_be_down else [])):
                    shells[node] = log_in(logins, targets[node])
                    stack.enter_context(shells[node].kept_open())
            for node in nodes if reboots else ():
                if node not in may_be_down and (why := why_not_to_reboot(obj, node, shells[node])):
                    fail(f"refused: {why}")
        except SetupError as error:
            fail(f"refused: {error}\nTo log in as another user, add: --ssh-user USER")
        if text and shells:
            nodes_of: dict[str, list[str]] = {}
            for node, shell in shells.items():
                nodes_of.setdefault(shell.user, []).append(node)
            users = listed(f"as {user} on {listed(names)}" for user, names in nodes_of.items())
            click.echo(f"The --run command runs {users}.")
        yield Program(obj, text, shells, reboots)


def log_in(logins: Logins, target: str) -> Shell:
    """Return a shell at an SSH destination, or on this machine if `target` is empty."""
    if target:
        return logins.to(target, directly=False)
    shell = Shell("")
    shell.become_root()
    return shell


def ssh_targets(obj: Context, user: str | None) -> dict[str, str]:
    """Return the SSH destination of each node, or "" for a node on this machine.

    It is the one that `failoverd setup` has recorded, or else the node's address.
    """
    nodes = obj.status()["nodes"]
    targets = {name: node["address"].rpartition(":")[0] for name, node in nodes.items()}
    with contextlib.suppress(SetupError):
        file = Path(obj.config)
        record = Record(Shell(""), str(file.parent), scope_of(file, obj.cluster))
        targets = {name: record.target_of(name) or address for name, address in targets.items()}
    if user is not None:
        targets = {name: f"{user}@{target.rpartition('@')[2]}" for name, target in targets.items()}
    return targets | dict.fromkeys(_local_nodes(obj), "")


def _local_nodes(obj: Context) -> list[str]:
    """Return the nodes with `transport: local`, or none if the daemon runs on another machine."""
    configuration = obj.local_configuration()
    if configuration is None or (cluster := configuration.clusters.get(obj.cluster)) is None:
        return []
    return [name for name in cluster.nodes if node_settings(cluster, name).transport == "local"]
