"""Open or close a node's start gate."""

from failoverd.core.facts.cluster import GateState
from failoverd.core.state.effects import SetGate
from failoverd.core.state.results import GateSet
from failoverd.effects.attempt import Attempt
from failoverd.effects.context import EffectContext


async def set_gate(effect: SetGate, context: EffectContext) -> GateSet:
    """Open or close a node's start gate, and store that durably on its host."""
    attempt = Attempt(context, effect.node, "gate_not_set", effect.epoch)
    state = GateState.CLOSED if effect.closed else GateState.OPEN
    mode = "open_this_boot" if effect.this_boot else state
    arguments = {"mode": mode, **({"method": "hold"} if effect.closes_responder else {})}
    answer = attempt.done(await attempt.act_now("gate", context.limits.freeze_s, **arguments))
    if answer.field("verdict") != state:
        raise attempt.not_done("the node's start gate is no longer installed")
    sentence = f"The start gate of {effect.node} is {state}"
    return GateSet(attempt.evidence(sentence))
