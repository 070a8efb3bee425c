"""Checks that every pending setup step can succeed, before the first one changes anything."""

from collections.abc import Callable, Iterator, Mapping, Sequence

from failoverd.setup.hosts.shell import SetupError, Shell, in_parallel
from failoverd.setup.steps.steps import Step
from failoverd.text import visible

_SEPARATOR = "\x1e"


def run_on_hosts(
    plan: Sequence[Step],
    shells: Mapping[str, Shell],
    script_of: Callable[[Step], str],
    *,
    until_failure: bool = False,
) -> list[tuple[Step, int, str]]:
    """Run a script for each step, on all hosts in parallel and with one call for each host.

    Return the steps whose script ran, grouped by host, each with the exit status and the output.
    """

    def run(node: str) -> list[tuple[Step, int, str]]:
        steps = [step for step in plan if step.node == node]
        results = _run_each(shells[node], list(map(script_of, steps)), until_failure=until_failure)
        return [(step, *result) for step, result in zip(steps, results, strict=False)]

    nodes = list(dict.fromkeys(step.node for step in plan))
    return [result for results in in_parallel(run, nodes) for result in results]


def _run_each(
    shell: Shell, scripts: Sequence[str], *, until_failure: bool
) -> list[tuple[int, str]]:
    """Run scripts in one call, and return the exit status and output of each.

    With `until_failure`, the scripts after a failed one do not run. Raises SetupError if the
    connection ends early.
    """
    stop = '[ "$status" = 0 ] || exit\n' if until_failure else ""
    ending = f"status=$?\necho {_SEPARATOR}$status\n{stop}"
    result = shell.run("".join(f"(\n{script}) 2>&1\n{ending}" for script in scripts))
    parts = f"\n{result.output}".split(_SEPARATOR)
    statuses = [part.partition("\n")[0] for part in parts[1:]]
    has_stopped = until_failure and statuses[-1:] not in ([], ["0"])
    if (len(statuses) != len(scripts) and not has_stopped) or not all(map(str.isdecimal, statuses)):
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
            "\n".join(["setup would not be able to finish, so it changed nothing:", *lines])
            + "\nFix this, then run the same command again."
        )


def _problems(pending: Sequence[Step], shells: Mapping[str, Shell]) -> Iterator[tuple[Step, str]]:
    for step, status, output in run_on_hosts(pending, shells, lambda step: step.precondition):
        if status != 0:
            problems = output or f"the check for this step exited with status {status}"
            yield from ((step, visible(line.strip())) for line in problems.splitlines())
