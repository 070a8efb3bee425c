"""Run an action that the state machine has requested, such as fencing or promotion.

The code calls such an action an effect. Each type of action has its own function.

Once another daemon is the leader, no more calls are made to any host, even in the middle of an
action.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from failoverd.core.facts.evidence import Evidence
from failoverd.core.state import effects
from failoverd.core.state.results import EffectFailed, Result
from failoverd.effects.attempt import NotDone
from failoverd.effects.confirm_primary import confirm
from failoverd.effects.context import NOT_LEADING, EffectContext
from failoverd.effects.crash_restart import restart
from failoverd.effects.dead_man import arm, disarm
from failoverd.effects.fence import fence
from failoverd.effects.freeze import freeze, read_settings, thaw
from failoverd.effects.guard import keep_down, quarantine, retire, unfence, unguard
from failoverd.effects.keeper import freeze_keeper
from failoverd.effects.maintain_slots import maintain_slots
from failoverd.effects.measure_loss import measure, measure_divergence
from failoverd.effects.prepare_primary import prepare_primary, set_synchronous
from failoverd.effects.primary_record import write_record
from failoverd.effects.promote import promote
from failoverd.effects.redirect.redirect import close_target, redirect
from failoverd.effects.refresh import refresh
from failoverd.effects.rejoin import checkpoint, rejoin
from failoverd.effects.repoint import repoint
from failoverd.effects.retain_wal import retain_wal
from failoverd.effects.rolling_restart import stop_and_start
from failoverd.effects.salvage import salvage
from failoverd.effects.salvage_slots import salvage_slots
from failoverd.effects.stand_by import stand_by
from failoverd.effects.start_gate import set_gate


async def perform(effect: effects.Effect, context: EffectContext) -> Result:
    """Run an action, and return its result or failure.

    If this daemon is not the leader, return a failure without running the action.
    """
    if not context.may_act():
        return EffectFailed("not_leading", Evidence(NOT_LEADING))
    try:
        return await PERFORMED_BY[type(effect)](effect, context)
    except NotDone as ended:
        return ended.result
    except Exception as error:
        # Treat a bug like any other failed step, so that monitoring of all clusters continues.
        logging.getLogger(__name__).exception("unexpected error in %s", type(effect).__name__)
        sentence = f"internal error in failoverd ({type(error).__name__}); see its log"
        return EffectFailed("failed", Evidence(sentence))


async def _rejoin_or_stand_by(effect: effects.Rejoin, context: EffectContext) -> Result:
    return await (stand_by if effect.without_primary else rejoin)(effect, context)


PERFORMED_BY: Mapping[type[effects.Effect], Callable[[Any, EffectContext], Awaitable[Result]]] = {
    effects.Fence: fence,
    effects.ReadSettings: read_settings,
    effects.Freeze: freeze,
    effects.FreezeKeeper: freeze_keeper,
    effects.Thaw: thaw,
    effects.Salvage: salvage,
    effects.SalvageSlots: salvage_slots,
    effects.MeasureLoss: measure,
    effects.Promote: promote,
    effects.Confirm: confirm,
    effects.Redirect: redirect,
    effects.CloseTarget: close_target,
    effects.Unguard: unguard,
    effects.Unfence: unfence,
    effects.Quarantine: quarantine,
    effects.KeepDown: keep_down,
    effects.Rejoin: _rejoin_or_stand_by,
    effects.Checkpoint: checkpoint,
    effects.Repoint: repoint,
    effects.Retire: retire,
    effects.PreparePrimary: prepare_primary,
    effects.ArmDeadMan: arm,
    effects.DisarmDeadMan: disarm,
    effects.MeasureDivergence: measure_divergence,
    effects.SetSynchronous: set_synchronous,
    effects.MaintainSlots: maintain_slots,
    effects.RetainWal: retain_wal,
    effects.SetGate: set_gate,
    effects.WriteRecord: write_record,
    effects.Refresh: refresh,
    effects.Restart: restart,
    effects.StopAndStart: stop_and_start,
}
