"""Checks that every pending setup step can succeed, before the first one changes anything."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from failoverd.setup.hosts import SetupError, Shell
from failoverd.setup.steps import Step
from failoverd.text import visible

_SEPARATOR = "\x1e"


def run_each(shell: Shell, scripts: Sequence[str]) -> list[tuple[int, str]]:
    """Run independent scripts in one call, and return the exit status and output of each.

    Raises SetupError if the connection ends before all of them have run.
    """
    result = shell.run("".join(f"(\n{script}) 2>&1\necho {_SEPARATOR}$?\n" for script in scripts))
    parts = f"\n{result.output}".split(_SEPARATOR)
    statuses = [part.partition("\n")[0] for part in parts[1:]]
    if len(statuses) != len(scripts) or not all(map(str.isdecimal, statuses)):
        raise SetupError(
            f"cannot run commands on {shell.called or 'this machine'}: {result.complaint}"
        )
    outputs = [part.partition("\n")[2].strip() for part in parts[:-1]]
    return list(zip(map(int, statuses), outputs, strict=True))


def refuse_impossible(pending: Sequence[Step], shells: Mapping[str, Shell]) -> None:
    """Raise SetupError with every problem, on any host, that would make a pending step fail."""
    problems: dict[tuple[str, str], str] = {}
    for step, problem in _problems(pending, shells):
        problems.setdefault((step.node or "this machine", problem), step.title.splitlines()[0])
    if problems:
        lines = [
            f"  - On {where}: {problem}\n    It is needed for: {title.rstrip(':')}"
            for (where, problem), title in problems.items()
        ]
        raise SetupError(
            "\n".join(["setup could not finish, so it changed nothing:", *lines])
            + "\nFix this, then run the same command again."
        )


def _problems(pending: Sequence[Step], shells: Mapping[str, Shell]) -> Iterator[tuple[Step, str]]:
    for node in dict.fromkeys(step.node for step in pending):
        steps = [step for step in pending if step.node == node]
        results = run_each(shells[node], [step.precondition for step in steps])
        for step, (status, output) in zip(steps, results, strict=True):
            if status != 0:
                for line in output.splitlines() or [f"its check exited with status {status}"]:
                    yield step, visible(line.strip())
