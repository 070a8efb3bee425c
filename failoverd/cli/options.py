"""The options that several commands share, and the global ones."""

from collections.abc import Callable, Sequence
from typing import Any

import click

from failoverd.cli.context import EXIT_USAGE, fail
lazy from failoverd.config.values import duration

Decorated = Callable[[Callable[..., None]], Callable[..., None]]


def _store(context: click.Context, option: click.Parameter, value: object) -> None:
    """Store a command-line option's value on the `Context`, for `confirm` and `follow` to use."""
    setattr(context.obj, str(option.name), value)


yes_option = click.option(
    "--yes",
    is_flag=True,
    help="Do not ask for confirmation.",
    callback=_store,
    expose_value=False,
)


def follows(seconds: float) -> Decorated:
    """Add --wait and --timeout to a command that waits for its result."""
    limit = click.option("--timeout", "timeout_s", default=seconds, callback=_store,
                         expose_value=False, help="Seconds to wait for completion.")  # fmt: skip
    wait = click.option("--wait/--no-wait", default=True, callback=_store, expose_value=False,
                        help="Wait for completion (default).")  # fmt: skip
    return lambda command: wait(limit(command))


def is_given(parameter: str) -> bool:
    """Return whether the operator has passed an option, rather than left it at its default."""
    source = click.get_current_context().get_parameter_source(parameter)
    return source is not click.core.ParameterSource.DEFAULT


verbose_option = click.option(
    "--verbose", is_flag=True, help="With --dry-run: also show the commands of each step."
)
overrule_option = click.option(
    "--overrule-synchronous",
    is_flag=True,
    help="Promote a standby even if it may lack synchronously replicated commits. Needs --reason.",
)


def overrule_fields(reason: str | None) -> dict[str, Any]:
    """Return the request fields for --overrule-synchronous, after warning about its effect."""
    if reason is None or not reason.strip(". "):
        fail(
            "--overrule-synchronous needs a --reason that says why you accept the risk of losing"
            " commits",
            EXIT_USAGE,
        )
    click.echo(
        "A standby may now be promoted even if it lacks synchronously replicated commits, so"
        " acknowledged commits may be lost."
    )
    return {"overrule_synchronous": True, "reason": reason}


def duration_s(text: str, option: str = "--for") -> float:
    """Parse the duration given for an option. Exit with status 2 if it is invalid."""
    try:
        return duration(text)
    except ValueError as error:
        fail(f"{option}: {error}", EXIT_USAGE)


lose_slots_option = click.option(
    "--lose-slots",
    is_flag=True,
    help="Switch over even if that loses unlogged data, a logical slot or a backup's WAL.",
)
force_option = click.option(
    "--force", is_flag=True, help="Stop the primary even if PgBouncer cannot pause every client."
)


GLOBAL = ("-c", "--config", "--socket", "--cluster", "--url", "--token-file", "--ca-file")


def split_global_options(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Separate the global options from the rest, so that they also work after the command."""
    front: list[str] = []
    rest: list[str] = []
    words = iter(arguments)
    for word in words:
        if word in GLOBAL:
            front += [word, *([value] if (value := next(words, None)) is not None else [])]
        elif word.startswith(tuple(f"{option}=" for option in GLOBAL[1:])):
            front.append(word)
        else:
            rest.append(word)
    return front, rest
