"""Runs a `failoverd` command against a simulated daemon, through the real CLI and API parser."""

import contextlib
import io
import shlex
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import click

from failoverd.api.commands import COMMANDS
from failoverd.cli.context import Context
from failoverd.cli.main import cli
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.state.events import Command
from failoverd.observability.cluster_health import ClusterHealth
from failoverd.observability.documents import Status
from failoverd.observability.status_document import status_document
from tests.sim.model.daemon import Daemon

CLUSTER = "main"
BY = "operator"


def leader(daemons: list[Daemon]) -> Daemon | None:
    return next((d for d in daemons if d.alive), None)


def read_status(d: Daemon) -> Status:
    assert d.life is not None
    health = ClusterHealth(d.policy, ongoing=d.life.ongoing)
    return status_document(CLUSTER, d.machine, d.now(), d.policy, health=health)


class Accepted(Exception):  # noqa: N818  # It is no error.
    """Ends the CLI once the daemon has accepted its command, because the rest only prints."""

    def __init__(self, command: Command) -> None:
        self.command = command


class SimulatedContext(Context):
    """The CLI's connection, which leads to a simulated daemon instead of a socket."""

    def __init__(self, d: Daemon, submit: Callable[[Command], str | None]) -> None:
        super().__init__("/nonexistent/config.yaml", "/nonexistent/socket", CLUSTER)
        self.cluster, self._simulated, self._submit = CLUSTER, d, submit

    def poll(self) -> Status:
        return read_status(self._simulated)

    def act(self, verb: str, body: dict[str, Any], accepted: str = "", **_: object) -> bool:
        """Count a step as refused even if it only repeats a state, unless it was once needed."""
        return super().act(verb, body, accepted)

    def ask(
        self,
        method: str,
        where: str,
        body: dict[str, Any] | None = None,
        timeout_s: float = 10.0,
        **_: object,
    ) -> tuple[int, Any]:
        d, verb = self._simulated, where.rsplit("/", 1)[1]
        if method == "GET":
            return 200, {"clusters": [self.poll()]} if verb == "clusters" else self.poll()
        if verb == "rehearsal":
            order = COMMANDS["failover"](BY, body or {})
            return 200, {"refused": command_refusal(d.machine, order, d.policy)}
        command = COMMANDS[verb](BY, body or {})
        if (refusal := self._submit(command)) is None:
            raise Accepted(command)
        return 409, {"ok": False, "message": refusal}


def type_command(d: Daemon, line: str, *, dry_run: bool = False) -> Command | str | None:
    """Return the command that the daemon accepted, or else the refusal.

    The operator answers every question with yes, and replaces the placeholder of a reason. With
    `dry_run`, the daemon only says whether it would accept the command, and no time passes. The
    result is then None if the CLI would wait before it gives an answer. It is also None if the
    command succeeds because it has become needless.
    """
    _, name, *words = shlex.split(line, comments=True)
    command = cli.commands.get(name)
    if command is None:
        return f"there is no command {name}"
    words = ["I have checked" if word == "..." else word for word in words]
    words += ["--yes"] if any(option.name == "yes" for option in command.params) else []
    kernel, output = d.world.kernel, io.StringIO()

    def sleep(seconds: float) -> None:
        if dry_run:
            raise BlockingIOError
        kernel.run_until(kernel.now + seconds)

    def submit(order: Command) -> str | None:
        return command_refusal(d.machine, order, d.policy) if dry_run else d.submit(order)

    time = SimpleNamespace(monotonic=lambda: kernel.now, sleep=sleep)
    clock = SimpleNamespace(now=d.now, wall=lambda: d.now().wall)
    with contextlib.ExitStack() as stack:
        stack.enter_context(contextlib.redirect_stdout(io.StringIO()))
        stack.enter_context(contextlib.redirect_stderr(output))
        stack.enter_context(patch("failoverd.api.commands.clock", clock))
        stack.enter_context(patch("failoverd.cli.waiting.time", time))
        if dry_run:  # The refusal of a step must not pass for a wait.
            stack.enter_context(patch("failoverd.cli.own_attempts.PROBED_WITHIN_S", 0.0))
        try:
            # Use the CLI's own settings, because click caches the first help option it creates.
            settings = {**cli.context_settings, "obj": SimulatedContext(d, submit)}
            command.main(words, name, standalone_mode=False, **settings)
        except Accepted as accepted:
            return accepted.command
        except BlockingIOError:
            return None
        except click.ClickException as error:
            return error.format_message()
        except SystemExit as ended:
            if ended.code == 0:
                return None
    return output.getvalue().strip() or "the command sent nothing to the daemon"
