"""Speeds up a simulation process by making frozen dataclasses ordinary ones.

A frozen dataclass sets each field through a function call, which takes a sixth of a run. mypy and
the tests, which use the frozen classes, still check that nothing assigns to them.
`dataclasses.replace` inspects every field on every call, so it gives way to generated functions.
"""

import dataclasses
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

PLACES = (
    "failoverd.core",
    "failoverd.record",
    "failoverd.probe",
    "failoverd.daemon",
    "tests.sim",
    "tests.explore",
)


def unfreeze_dataclasses() -> None:
    """Unfreeze every dataclass that has been imported so far."""
    for kind in _frozen():
        fields = dataclasses.fields(kind)
        plain = dataclasses.make_dataclass(kind.__name__, [_as_declared(f) for f in fields])
        kind.__init__ = plain.__init__
        del kind.__setattr__, kind.__delattr__
    for module in _modules():
        if vars(module).get("replace") is dataclasses.replace:
            vars(module)["replace"] = _replace


_COPIERS: dict[type, Callable[..., Any]] = {}


def _replace(value: Any, /, **changes: Any) -> Any:
    kind = type(value)
    copier = _COPIERS.get(kind) or _COPIERS.setdefault(kind, _copier(kind))
    return copier(value, **changes)


def _copier(kind: type) -> Callable[..., Any]:
    """Generate a function that passes each field, changed or not, to the class's constructor."""
    fields = dataclasses.fields(kind)
    if not fields or any(field.kw_only or not field.init for field in fields):
        return dataclasses.replace
    options = ", ".join(f"{field.name}=_same" for field in fields)
    values = ", ".join(f"_old.{f.name} if {f.name} is _same else {f.name}" for f in fields)
    source = f"lambda _old, /, *, {options}: _kind({values})"
    copier: Callable[..., Any] = eval(source, {"_kind": kind, "_same": object()})
    return copier


def _modules() -> list[ModuleType]:
    return [module for name, module in sys.modules.items() if name.startswith(PLACES)]


def _frozen() -> list[Any]:
    return [
        kind
        for module in _modules()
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
