"""Speeds up a simulation process by making frozen dataclasses ordinary ones.

A frozen dataclass sets each field through a function call, which takes a sixth of a run. mypy and
the tests, which use the frozen classes, still check that nothing assigns to them.
"""

from __future__ import annotations

import dataclasses
import sys
from typing import Any

PLACES = ("failoverd.core", "failoverd.record", "failoverd.probe", "failoverd.daemon", "tests.sim")


def unfreeze_dataclasses() -> None:
    """Unfreeze every dataclass that has been imported so far."""
    for kind in _frozen():
        fields = dataclasses.fields(kind)
        plain = dataclasses.make_dataclass(kind.__name__, [_as_declared(f) for f in fields])
        kind.__init__ = plain.__init__
        del kind.__setattr__, kind.__delattr__


def _frozen() -> list[Any]:
    modules = [m for name, m in sys.modules.items() if name.startswith(PLACES)]
    return [
        kind
        for module in modules
        for kind in vars(module).values()
        if isinstance(kind, type)
        and kind.__module__ == module.__name__
        and dataclasses.is_dataclass(kind)
        and "__setattr__" in vars(kind)
        and not hasattr(kind, "__post_init__")
    ]


def _as_declared(field: dataclasses.Field[Any]) -> tuple[str, type, Any]:
    """Return a field specification that keeps the default and drops the type."""
    if field.default_factory is not dataclasses.MISSING:
        return field.name, object, dataclasses.field(default_factory=field.default_factory)
    if field.default is not dataclasses.MISSING:
        return field.name, object, dataclasses.field(default=field.default)
    return field.name, object, dataclasses.field()
