"""Each kind of redirect target is handled wherever a missing case would be skipped in silence."""

import ast
import inspect

import pytest

from failoverd.config.redirect_section import Target
from failoverd.daemon import maintained_settings
from failoverd.effects.context import RedirectTarget
from failoverd.survey import redirect_rehearsal, redirect_verification


def nodes_of(module, kind):
    return [n for n in ast.walk(ast.parse(inspect.getsource(module))) if isinstance(n, kind)]


CONFIGURED_KINDS = Target.model_fields.keys() - {"name", "site"}


@pytest.mark.parametrize("module", [redirect_rehearsal, redirect_verification])
def test_survey_has_a_case_for_every_kind(module):
    classes = RedirectTarget.__subclasses__()
    kinds = {kind.__name__ for kind in classes if kind.__module__.startswith("failoverd.")}
    assert len(kinds) == len(CONFIGURED_KINDS)
    assert kinds <= {ast.unparse(case.cls) for case in nodes_of(module, ast.MatchClass)}


def test_maintained_settings_read_every_kind():
    read = {ast.unparse(node) for node in nodes_of(maintained_settings, ast.Attribute)}
    assert {f"target.{kind}" for kind in CONFIGURED_KINDS} <= read
