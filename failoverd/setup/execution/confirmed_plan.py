"""Ensures that `setup`, `add`, `remove` and `setup --undo` make no change that they did not list.

These commands change a host only through a `ConfirmedPlan`, which remembers what it has shown. If
it is asked for any other change, it first shows that one too, and asks again.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

import click

from failoverd.setup.editing.missing_lines import Lines
from failoverd.setup.editing.templates import NO_TEMPLATES, Templates
from failoverd.setup.execution.plan_text import (
    describe_plan,
    describe_removals,
    summarize_plan,
    summarize_removals,
    wrapped,
)
from failoverd.setup.execution.run_steps import carry_out, carry_out_together
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record import Record
from failoverd.setup.record.record_entry import Entry
from failoverd.setup.record.undo_steps import Result, Undone, label, undo_entry
from failoverd.setup.steps.preconditions import refuse_impossible
from failoverd.setup.steps.steps import Step


class ConfirmedPlan:
    """The changes to which the operator has agreed, and the means of making them."""

    def __init__(
        self,
        confirm: Callable[[str], None],
        record: Record,
        *,
        verbose: bool = True,
        templates: Templates = NO_TEMPLATES,
    ) -> None:
        self.confirm = confirm
        """A callback that shows a text, and does not return if the operator declines."""
        self._record, self._verbose, self._templates = record, verbose, templates
        self._listed: set[tuple[str, ...]] = set()

    def propose(  # noqa: PLR0913
        self,
        steps: Sequence[Step],
        shells: Mapping[str, Shell],
        *,
        effect: Sequence[str] = (),
        later: Sequence[Step] = (),
        to_undo: Sequence[Entry] = (),
        before: Sequence[str] = (),
        after: Sequence[str] = (),
        obsolete: Sequence[Lines] = (),
        confirm: Callable[[str], None] | None = None,
    ) -> None:
        """Show the changes that have not been listed yet, and have the operator confirm them.

        Raises SetupError if one of `steps` could not succeed. The steps in `later` cannot be
        checked yet. `before` and `after` are lines about what the daemon does, or what is skipped.
        `effect` opens the plan, and says what applications will notice. `obsolete` is what a
        template no longer needs. `confirm` replaces the plan's own callback for these changes.
        """
        self._templates.refuse_edits([*steps, *later], obsolete)
        after = [*after, *map(str, obsolete)]
        if any(step.reversible for step in steps):
            steps = [*steps, self._record.step]
        new = [step for step in (*steps, *later) if _key(step) not in self._listed]
        removals = [entry for entry in to_undo if (label(entry),) not in self._listed]
        if not (new or removals or before or after):
            return
        lines = ["", *map(wrapped, effect), *before] if effect or not before else [*before]
        if self._listed and (self._verbose or not effect):
            lines.append("These changes come in addition to the plan above.")
        if new:
            refuse_impossible([step for step in new if step not in later], shells)
            lines += (
                describe_plan(new, shells)
                if self._verbose
                else summarize_plan(new, is_addition=bool(self._listed))
            )
        lines += describe_removals(removals) if self._verbose else summarize_removals(removals)
        (confirm or self.confirm)("\n".join([*lines, *after]))
        self._listed |= {*map(_key, new), *((label(entry),) for entry in removals)}

    def carry_out(self, steps: Sequence[Step], shells: Mapping[str, Shell]) -> Iterator[Step]:
        """Run the steps in order, and yield each when it is done. Raises SetupError."""
        self.propose(steps, shells)
        return carry_out(steps, shells, self._record)

    def carry_out_together(self, steps: Sequence[Step], shells: Mapping[str, Shell]) -> None:
        """Run the steps on all hosts at once. Raises SetupError."""
        self.propose(steps, shells)
        for step in carry_out_together(steps, shells, self._record):
            self.detail(step.report)

    def detail(self, text: str) -> None:
        """Print a step that went as planned, if --verbose was given."""
        if self._verbose:
            click.echo(text)

    def report(self, undone: Undone) -> None:
        """Print the result of a removal. One that went as planned is shown only with --verbose."""
        if self._verbose or undone.result is not Result.UNDONE:
            click.echo(undone)

    def undo(self, entry: Entry, shells: Sequence[Shell], keep_role: str = "") -> Undone:
        """Undo a recorded change, trying each of the given hosts until one succeeds."""
        self.propose((), {}, to_undo=[entry])
        return undo_entry(entry, shells, keep_role)


def _key(step: Step) -> tuple[str, ...]:
    return step.node, step.description
