"""Prints the messages of `failoverd setup`, and asks its yes-or-no questions."""

import sys
from collections.abc import Callable

import click

from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.install.options import Options


class Dialogue:
    """The conversation with the operator during one run of `failoverd setup`."""

    def __init__(self, options: Options, confirm: Callable[[str], None]) -> None:
        self._confirm = confirm
        self.uses_stderr = options.to_print
        """Whether stdout is reserved for commands to paste."""
        self.asks = not options.yes and sys.stdin.isatty()
        self._has_input_ended = False  # A terminal reports that only once.

    def say(self, text: str) -> None:
        click.echo(text, err=self.uses_stderr)

    def confirm(self, plan: str) -> None:
        """Show a plan, and do not return unless the operator agrees."""
        if self._has_input_ended:
            self.say(plan)
            raise SetupError("The input ended before the plan was confirmed. Nothing was done.")
        self._confirm(plan)

    def ask(self, question: str, *, default: bool) -> bool:
        """Ask a yes-or-no question. The end of input selects the default, and Ctrl-C aborts."""
        if self._has_input_ended:
            self.say(f"{question} {'yes' if default else 'no'}")
            return default
        try:
            return click.confirm(question, default=default, err=self.uses_stderr)
        except click.Abort as abort:
            if not isinstance(abort.__context__, EOFError):
                raise
            self._has_input_ended = True
            self.say("yes" if default else "no")
            return default
