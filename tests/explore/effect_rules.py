"""Checks that the daemon requests an action (effect) only in a state that allows it.

Both the explorer and the simulator use these checks.
"""

from failoverd.core.facts.evidence import PROOF_LIFETIME_S
from failoverd.core.state.effects import CloseTarget, Effect, Promote, Redirect, Unfence
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Confirming, Electing, Fencing, Promoting, Salvaging


def effect_violation(m: Machine, effect: Effect, now: float) -> str | None:
    """Return the reason why the machine must not request this effect now, or None."""
    match effect:
        case Promote(proof=proof, candidate=name):
            if proof.epoch != m.epoch:
                return f"{name} is asked to promote by a proof of epoch {proof.epoch}"
            if now - proof.proved_at > PROOF_LIFETIME_S + 0.1:
                return f"{name} is asked to promote by a proof that is too old"
        case Redirect(primary=name, target=target) if target:
            return _wrongly_led(m, name)
        case CloseTarget(target=target) if not (isinstance(m.state, Fencing) or m.is_held):
            return f"{target} is closed outside of a fence or a hold"
        case Unfence(node=name):
            others = [r.name for r in m.view.others(name) if r.writable]
            if m.promotion_requested:
                asked = sorted(m.promotion_requested)
                return f"{name} is unfenced although {asked} was asked to promote"
            if others:
                return f"{name} is unfenced beside {others}"
        case _:
            pass
    return None


def _wrongly_led(m: Machine, name: str) -> str | None:
    if name != m.memory.primary:
        return f"applications are sent to {name}, and {m.memory.primary} is the primary"
    if isinstance(m.state, Electing | Salvaging | Promoting | Confirming):
        return f"applications are sent to {name} in the middle of a failover"
    if m.promotion_requested and m.promotion_requested != {name}:
        asked = sorted(m.promotion_requested)
        return f"applications are sent back to {name} although {asked} was asked"
    return None
