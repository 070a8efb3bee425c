"""Check what the settings that were removed from the configuration have left behind."""

from failoverd.core.readiness.concerns import caution, hazard
from failoverd.core.readiness.fixes import Fix, here
from failoverd.core.readiness.leftovers import UNUSED, Leftover, delete_records, leftover_of
from failoverd.core.readiness.maintained_setting import SettingKind
from failoverd.core.readiness.survey import Check, OfCluster, Row, Survey, not_known, warns

TRAP = hazard("removed_settings", "A removed setting is not undone.")
KEPT_WAL = caution("removed_settings", "The WAL of a removed keeper only takes space.")


def removed_settings(survey: Survey) -> Check | None:
    """No [setting that was removed](reconfiguring.md) has left anything behind."""
    leftovers = [
        leftover
        for setting in survey.found.own.removed_settings
        if (leftover := leftover_of(setting, survey.view, survey.memory, survey.policy))
    ]
    known = [leftover for leftover in leftovers if leftover.is_known]
    # The keeper's WAL is still of use if the operator restores the file, so traps come first.
    if traps := [leftover for leftover in known if leftover.is_trap]:
        restore = "If the removal is a mistake, restore the configuration file and reload it"
        return warns(TRAP, f"{_joined(traps)}. {restore}", *_fixes(traps))
    if known:
        return warns(KEPT_WAL, _joined(known), *_fixes(known))
    return not_known(_joined(leftovers)) if leftovers else None


def _joined(leftovers: list[Leftover]) -> str:
    return "; ".join(leftover.sentence for leftover in leftovers)


def _fixes(leftovers: list[Leftover]) -> list[Fix]:
    fixes = [fix for leftover in leftovers for fix in leftover.fixes]
    if unseen := [leftover for leftover in leftovers if not leftover.is_observable]:
        fixes.append(delete_records(unseen, UNUSED))
    if any(leftover.setting.kind is SettingKind.HEALTH_CHECKS for leftover in leftovers):
        fixes.append(here("failoverd reload", "the ports answer until then"))
    return fixes


ROWS: tuple[Row, ...] = (OfCluster(removed_settings),)
