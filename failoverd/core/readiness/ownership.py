"""Choose the fix that suits the owner of a file: `failoverd setup`, or a team's template.

A check sees one missing piece, but whatever removed it has usually removed others. `failoverd
setup` restores them all, or prints all the lines that a template lacks.
"""

from collections.abc import Iterable

from failoverd.core.facts.cluster import Outcome
from failoverd.core.readiness.fixes import RESTORE, Fix, here
from failoverd.core.readiness.survey import Survey

_DOWN = frozenset({Outcome.REFUSED, Outcome.TIMED_OUT, Outcome.HOST_UNREACHABLE})
_FOR_TEMPLATE = here("failoverd setup", "this prints every line that your template lacks")
_LATER = here("failoverd setup", "run this once every server is up, to restore anything else")


def owners_fixes(fixes: Iterable[Fix], survey: Survey) -> tuple[Fix, ...]:
    return tuple(dict.fromkeys(chosen for fix in fixes for chosen in _instead(fix, survey)))


def _instead(fix: Fix, survey: Survey) -> list[Fix]:
    own = survey.found.own
    is_templated = bool(fix.hba_rule) and own.has_templated_rules
    users = "".join(fix.hba_rule.split()[2:3]).replace('"', "").split(",")
    is_setups = bool(own.setup_roles) and (fix.is_setups or own.setup_roles.issuperset(users))
    if is_templated:
        fix = here(
            f"make the pg_hba.conf template of {fix.node} apply this rule: {fix.hba_rule}",
            "the first matching rule wins",
        )
    if not is_setups:
        return [fix]
    if any(look.outcome in _DOWN for look in survey.found.server_looks.values()):
        return [fix, _LATER]  # Setup needs every server.
    return [_FOR_TEMPLATE if is_templated else RESTORE]
