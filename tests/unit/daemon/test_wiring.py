"""The daemon's parts get their callbacks as constructor arguments.

A callback that is assigned later hides a dependency from the import rules, and its default hides
that the assignment was forgotten.
"""

import ast
from pathlib import Path

import pytest

import failoverd

PACKAGE = Path(failoverd.__file__).parent


def assigned_callbacks(*sources: str) -> list[str]:
    """Return the statements that set another object's attribute to a function.

    Either the value is a lambda, or some class declares an attribute of that name as a Callable.
    """
    nodes = [node for source in sources for node in ast.walk(ast.parse(source))]
    declared = {
        ast.unparse(node.target).removeprefix("self.")
        for node in nodes
        if isinstance(node, ast.AnnAssign) and ast.unparse(node.annotation).startswith("Callable")
    }
    return [
        ast.unparse(node)
        for node in nodes
        if isinstance(node, ast.Assign)
        for target in node.targets
        for part in getattr(target, "elts", [target])
        if isinstance(part, ast.Attribute) and ast.unparse(part.value) != "self"
        if part.attr in declared or isinstance(node.value, ast.Lambda)
    ]


@pytest.mark.long
def test_no_callback_is_assigned_from_outside():
    folders = PACKAGE / "daemon", PACKAGE / "observability", PACKAGE / "journal"
    sources = (path.read_text() for folder in folders for path in folder.rglob("*.py"))
    assert assigned_callbacks(*sources) == []


@pytest.mark.parametrize("statement", ["self.part.on_end = other.end", "part.new = lambda: 1"])
def test_assigned_callback_is_detected(statement):
    declaration = "self.on_end: Callable[[], None] = print"
    assert assigned_callbacks(declaration, statement) == [statement]
