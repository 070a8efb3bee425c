"""The steps that bring the writes back, as data that the status, page and notifications render."""

import enum
from dataclasses import dataclass

from failoverd.core.facts.values import NodeName
from failoverd.core.state.events import Command


class Action(enum.StrEnum):
    """What an operator does in one step. The values are public."""

    COMMAND = "command"
    """Run a failoverd command on failoverd's host."""
    KEEP_OFF = "keep_off"
    """Make sure that the node's server is off and stays off, which failoverd cannot verify."""
    START_SERVER = "start_server"
    """Start the node's server, whose host is up."""
    PROMOTE = "promote"
    """Promote the node's server by hand."""
    BRING_BACK = "bring_back"
    """Bring back the node's host or disk."""
    REPAIR_ACCESS = "repair_access"
    """Repair failoverd's login or network path to the node, or its own host if there is none."""
    REPAIR_SERVER = "repair_server"
    """Change something on the node's server or host, as the summary and the command say."""
    CONFIGURE = "configure"
    """Change failoverd's configuration as the summary says, and reload it."""


@dataclass(frozen=True, slots=True)
class NextStep:
    action: Action
    summary: str
    """One short imperative sentence, without the command."""
    node: NodeName | None = None
    """The node that the step is about."""
    command: str = ""
    """A shell command that can be pasted, or "" if the step has none."""
    run_on: NodeName | None = None
    """The node on whose host the command runs as root, or None for failoverd's host."""
    risk: str = ""
    """A sentence on what the step can lose, or "" if it loses nothing."""
    event: Command | None = None
    """What a failoverd command sends to the daemon."""
    detail: str = ""
    """What would make the summary too long, such as an error or an alternative, or ""."""
    preface: str = ""
    """What may make this step and the later ones needless, or "". It is printed before them."""


@dataclass(frozen=True, slots=True)
class WayOut:
    """What keeps the writes down, and every step that an operator must take, in order.

    There are no steps while writes work, or while failoverd is bringing them back by itself.
    """

    obstacle: str = ""
    """A short clause, such as "pg2 is stopped", that names what really blocks."""
    steps: tuple[NextStep, ...] = ()

    @property
    def command(self) -> str:
        """Return the first command, with the host that it runs on as a comment, or ""."""
        step = next((step for step in self.steps if step.command), None)
        return "" if step is None else _shell_line(step)

    @property
    def advice(self) -> str:
        """Return the steps up to that command on one line, for the journal and older clients."""
        sentences: list[str] = []
        for step in self.steps:
            sentences += filter(None, [step.preface])
            if step.command:
                return " ".join([*sentences, f"{step.summary[:-1]}: {_shell_line(step)}"])
            sentences += filter(None, (step.summary, step.detail))
        return " ".join(sentences)

    @property
    def advice_with_risks(self) -> str:
        """Return `advice`, followed by a shell comment on what its steps can lose."""
        risks: list[str] = []
        for step in self.steps:
            risks += filter(None, [step.risk])
            if step.command:
                break
        return f"{self.advice}   # {' '.join(risks)}" if risks else self.advice


def _shell_line(step: NextStep) -> str:
    return f"{step.command}   # on {step.run_on}" if step.run_on else step.command
