"""A refusal that suggests another command, which is printed only if it would be accepted."""

from failoverd.core.commands.command_line import as_command
from failoverd.core.state import events

SEE_STATUS = "For the next step: failoverd status"


class Suggestion(str):
    """The full text of a refusal, with the parts that `command_refusal` needs to check it."""

    __slots__ = ("command", "without_command")
    command: events.Command
    without_command: str


def suggesting(
    problem: str, purpose: str, command: events.Command, otherwise: str = SEE_STATUS
) -> str:
    """Return a refusal that ends with the command, or with `otherwise` if that is refused too."""
    refusal = Suggestion(f"{problem}. {purpose}: {as_command(command)}")
    refusal.command = command
    refusal.without_command = f"{problem}. {otherwise}" if otherwise else problem
    return refusal
