"""Apply the settings that slot synchronization needs, and drop slots that may have a gap."""

from failoverd.config.conninfo import NotUnderstood, parse_conninfo
from failoverd.core.facts.logical_slots import HOLD_SLOT, SYNCHRONIZES_SINCE
from failoverd.core.state.effects import MaintainSlots
from failoverd.core.state.results import SlotsMaintained
from failoverd.effects.attempt import Attempt
from failoverd.effects.conninfo import write_conninfo
from failoverd.effects.context import EffectContext
from failoverd.effects.repoint import CONNINFO, follow, own_setting
from failoverd.text import listed


async def maintain_slots(effect: MaintainSlots, context: EffectContext) -> SlotsMaintained:
    """Make the requested changes on one node. Safe to repeat."""
    attempt = Attempt(context, effect.node, "not_set", effect.epoch)

    async def act(verb: str, slots: tuple[str, ...]) -> tuple[str, ...]:
        answer = await attempt.act_now(verb, context.limits.freeze_s, slots=" ".join(slots))
        return attempt.done(answer).fields.get("dropped", ())

    if effect.drop:
        sentence = f"{effect.node} has no logical slot that could skip changes"
        if dropped := listed(await act("drop_logical_slots", effect.drop), ""):
            sentence = f"Dropped logical slots on {effect.node} that could skip changes: {dropped}"
        return SlotsMaintained(attempt.evidence(sentence))
    if effect.advances:
        await act("advance_slots", ())
        sentence = f"Analyzed pg_am on {effect.node}, so that its slots' copies can become usable"
        return SlotsMaintained(attempt.evidence(sentence))
    if effect.stream_from:
        await _complete_connection(attempt, effect.stream_from)
    await act("synchronize_slots", effect.awaited or ())
    if effect.create:
        await act("slots", effect.create)
    sentence = f"{effect.node} is set up to synchronize failover slots"
    if effect.node == context.memory.primary:
        names = ", ".join(effect.awaited or ())
        sentence = f"{effect.node} now has synchronized_standby_slots = '{names}'"
    return SlotsMaintained(attempt.evidence(sentence))


async def disable_slots(attempt: Attempt, slots: tuple[str, ...]) -> None:
    """Keep a standby's slots from serving consumers once it is promoted.

    A synchronized slot cannot be dropped before the promotion, so its consumers are made to wait
    instead. A failure must not stop the failover, and the slots are dropped afterwards in any case.
    """
    context, verb = attempt.context, "drop_logical_slots"
    if context.memory.version >= SYNCHRONIZES_SINCE:
        verb, slots = "synchronize_slots", (HOLD_SLOT,)
    await attempt.act_now(verb, context.limits.freeze_s, slots=" ".join(slots))


async def _complete_connection(attempt: Attempt, slot: str) -> None:
    """Make a standby stream from this physical slot, with a database in `primary_conninfo`."""
    current = attempt.done(await attempt.ask("upstream", attempt.context.limits.freeze_s))
    try:
        options = parse_conninfo(own_setting(CONNINFO, None, current))
    except NotUnderstood as error:
        raise attempt.not_done(str(error)) from None
    if current.field("frozen") == "yes" or not options:
        raise attempt.not_done(f"{attempt.name} has no primary_conninfo in its configuration files")
    role = attempt.node.replication
    dbname = "postgres" if role is None else role.database
    await follow(attempt, write_conninfo({"dbname": dbname, **options}), slot, None)
