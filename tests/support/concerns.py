"""Collect the decisions on warnings, which are constants of the readiness modules."""

import importlib
import pkgutil

from failoverd.core import readiness
from failoverd.core.readiness.concerns import Concern


def declared_concerns() -> list[Concern]:
    modules = pkgutil.walk_packages(readiness.__path__, f"{readiness.__name__}.")
    values = (v for module in modules for v in vars(importlib.import_module(module.name)).values())
    return list(dict.fromkeys(value for value in values if isinstance(value, Concern)))
