"""New advice is wired in, documented, and names commands that exist."""

import ast
import inspect
import re
from pathlib import Path

import pytest

from failoverd.cli.main import cli
from failoverd.cli.options import GLOBAL
from failoverd.core.reporting.next_steps import Action
from failoverd.observability.problems import further
from failoverd.observability.problems.problem import Kind

ROOT = Path(__file__).parents[2]
ADVISERS = ("failoverd/core/reporting", "failoverd/observability")
COMMAND = re.compile(
    r"(?:^|: |`)failoverd ([a-z-]+)((?: (?:--[a-z-]+|\{\}|on|off|[A-Z]+|\w*\d\w*))*)(?:$|`|\{\})",
    re.MULTILINE,
)
"""A command ends its line or is in backticks, unlike a sentence whose subject is failoverd."""


def texts_in(node, field=lambda _: "{}"):
    """Yield each string literal below a node, with `{}` for the fields of an f-string."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(p.value if isinstance(p, ast.Constant) else field(p) for p in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from texts_in(child, field)


@pytest.mark.long
def test_advised_commands_and_options_exist():
    advised = [
        (path.name, name, arguments)
        for folder in ADVISERS
        for path in sorted((ROOT / folder).rglob("*.py"))
        for text in texts_in(ast.parse(path.read_text()))
        for name, arguments in COMMAND.findall(text)
    ]
    assert advised
    for file, name, arguments in advised:
        assert name in cli.commands, f"{file}: failoverd {name}"
        options = {option for parameter in cli.commands[name].params for option in parameter.opts}
        options.update(GLOBAL)
        assert set(re.findall(r"--[a-z-]+", arguments)) <= options, f"{file}: {name}{arguments}"


def test_commands_in_problems_end_with_the_cluster_option():
    """`check` and `status` need none, because they cover every cluster."""

    def marked(field):
        return "{}@" if ast.unparse(field.value) == "CLUSTER_OPTION" else "{}"

    commands = [
        (path.name, command)
        for path in sorted(Path(further.__file__).parent.glob("*.py"))
        for text in texts_in(ast.parse(path.read_text()), marked)
        for command, name in re.findall(r"(?:: |`)(failoverd ([a-z-]+)[^`\n]*)", text)
        if name in cli.commands.keys() - {"check", "status"}
    ]
    assert commands
    lacking = [(file, command) for file, command in commands if not command.endswith("@")]
    assert lacking == [], "end each command with {CLUSTER_OPTION}"


def test_every_function_that_finds_problems_is_a_row():
    finders = {
        name
        for name, function in inspect.getmembers(further, inspect.isgeneratorfunction)
        if "VerdictFacts" in str(inspect.signature(function))
    }
    assert finders == {find.__name__ for *_, find in further.ROWS}, "put @row(...) above each"


@pytest.mark.parametrize(("page", "values"), [("monitoring.md", Kind), ("http-api.md", Action)])
def test_manual_lists_every_kind_of_problem_and_step(page, values):
    lines = (ROOT / "docs" / page).read_text().splitlines()
    first_cells = "".join(line.split("|")[1] for line in lines if line.startswith("| `"))
    assert [value for value in values if f"`{value}`" not in first_cells] == []
