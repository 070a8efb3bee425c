"""Reads the descriptions of configuration keys from the docstrings below their fields.

pydantic's `use_attribute_docstrings` would do that on import, which delays the daemon's start.
"""

import ast
import inspect
import itertools
import sys
from functools import cache

from failoverd.config.section import Section


def key_descriptions(section: type[Section]) -> dict[str, str]:
    """Return the description of each key of a section, including the inherited ones."""
    descriptions: dict[str, str] = {}
    for base in reversed(section.__mro__):
        body = _class_bodies(base.__module__)[base.__name__] if issubclass(base, Section) else []
        for statements in itertools.pairwise(body):
            match statements:
                case ast.AnnAssign(target=ast.Name(id=key)), ast.Expr(ast.Constant(str(text))):
                    descriptions[key] = inspect.cleandoc(text)
                case _:
                    pass
    return descriptions


@cache
def _class_bodies(module: str) -> dict[str, list[ast.stmt]]:
    tree = ast.parse(inspect.getsource(sys.modules[module]))
    return {node.name: node.body for node in tree.body if isinstance(node, ast.ClassDef)}
