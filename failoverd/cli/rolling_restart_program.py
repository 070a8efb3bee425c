"""Runs the shell command given with `failoverd restart --run` on the database hosts.

It uses the operator's own SSH login, as `failoverd setup` does. The daemon never sees the command,
so its restricted SSH key stays unable to run arbitrary commands.
"""

from __future__ import annotations

import contextlib
import shlex
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

import click

from failoverd.cli.client import TimedOut, Unreachable, ask
from failoverd.cli.context import POLL_S, Context, fail
from failoverd.config.policy import node_settings
from failoverd.core.state.rolling_restart import PROGRAM_LEASE_S, ProgramOutcome
from failoverd.setup.hosts import Logins, SetupError, Shell, logged_in
from failoverd.setup.record import Record
from failoverd.setup.record_scope import scope_of
from failoverd.text import visible

REPORT_EVERY_S = PROGRAM_LEASE_S / 3
INTERRUPTED = "\nInterrupted. The rolling restart stops here. To resume it, repeat the command."


@dataclass(frozen=True, slots=True)
class Program:
    """The shell command given with `restart --run`, and an SSH login to each host that runs it."""

    obj: Context
    text: str
    shells: Mapping[str, Shell]

    def run_on(self, node: str, restart_id: int) -> None:
        """Run the operator's command on a node's host, and report the result to the daemon.

        The command's output is printed as it arrives.
        """
        failure = "it was interrupted"
        try:
            with self._reporting_progress(node, restart_id):
                failure = self._run(node)
        except KeyboardInterrupt:
            self._report(node, restart_id, ProgramOutcome.FAILED, failure)
            fail(INTERRUPTED)
        outcome = ProgramOutcome.FAILED if failure else ProgramOutcome.SUCCEEDED
        deadline = time.monotonic() + PROGRAM_LEASE_S  # noqa: TID251 - CLI timing
        while not self._report(node, restart_id, outcome, failure):
            if time.monotonic() >= deadline:  # noqa: TID251
                return
            time.sleep(POLL_S)

    def cancel(self) -> NoReturn:
        """Cancel the rolling restart and exit, because `--run` commands need this process."""
        where = f"/api/v1/clusters/{self.obj.cluster}/restart-cancel"
        with contextlib.suppress(Unreachable, TimedOut):
            ask(self.obj.daemon, "POST", where, {})
        fail(INTERRUPTED)

    def _run(self, node: str) -> str:
        """Run the `--run` command on a node, and return why it failed, or "" if it succeeded."""
        if node not in self.shells:
            return (
                "the command was not run, because this node was not in the restart plan that you"
                " confirmed (it needed no restart at that time)"
            )
        variables = {"FAILOVERD_CLUSTER": self.obj.cluster, "FAILOVERD_NODE": node}
        words = ["env", *(f"{name}={value}" for name, value in variables.items()), "sh", "-c"]
        status = self.shells[node].stream(
            f"exec {shlex.join([*words, self.text])} </dev/null",
            lambda line: click.echo(f"  {node}: {visible(line)}"),
        )
        return f"exit status {status}" if status else ""

    @contextlib.contextmanager
    def _reporting_progress(self, node: str, restart_id: int) -> Iterator[None]:
        """Regularly tell the daemon that the `--run` command is still running, so that it waits."""
        has_ended = threading.Event()

        def report() -> None:
            delay_s = REPORT_EVERY_S
            while not has_ended.wait(delay_s):
                is_delivered = self._report(node, restart_id, ProgramOutcome.RUNNING)
                delay_s = REPORT_EVERY_S if is_delivered else 1.0

        thread = threading.Thread(target=report, daemon=True)
        thread.start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join()

    def _report(
        self, node: str, restart_id: int, outcome: ProgramOutcome, detail: str = ""
    ) -> bool:
        """Tell the daemon whether the `--run` command is running, has succeeded or has failed.

        Return False if the report did not arrive and must be sent again.
        """
        body = {"id": restart_id, "node": node, "outcome": outcome, "detail": detail}
        cluster = f"/api/v1/clusters/{self.obj.cluster}"
        try:
            _, answer = ask(self.obj.daemon, "POST", f"{cluster}/restart-program", body)
            if isinstance(answer, dict) and answer.get("ok"):
                return True
            _, status = ask(self.obj.daemon, "GET", cluster)
        except (Unreachable, TimedOut):
            return False
        if not isinstance(status, dict) or "rolling_restart" not in status:
            return False
        rolling = status["rolling_restart"]
        return rolling is None or rolling["id"] != restart_id or not rolling["awaits_program"]


@contextlib.contextmanager
def logged_in_to(
    obj: Context, nodes: Sequence[str], text: str, user: str | None
) -> Iterator[Program]:
    """Log in to the host of every node, and exit with status 1 if one of the logins fails."""
    with contextlib.ExitStack() as stack:
        try:
            logins = stack.enter_context(logged_in())
            targets = ssh_targets(obj, user)
            shells = {node: log_in(logins, targets[node]) for node in nodes}
        except SetupError as error:
            fail(f"refused: {error}\nTo log in as another user, add: --ssh-user USER")
        for node, shell in shells.items():
            click.echo(f"The --run command runs as {shell.user} on {node}.")
        yield Program(obj, text, shells)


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
