"""Declares how each effect is described, ordered and awaited. No trait has a default.

A new effect needs a row here, a recorder in effect_results.py, a function in effects/perform.py and
a rehearsal. A test fails until it has all four.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.core.state import effects


class Queue(enum.StrEnum):
    """A group of effects that run in order on each node or redirect target.

    This prevents, for example, that a thaw overtakes the freeze before it.
    """

    NONE = ""
    SETTINGS = "settings"
    DEAD_MAN = "dead-man switch"
    SYNCHRONOUS = "synchronous standbys"
    GATE = "start gate"
    SERVER = "server"
    REJOIN = "rejoin"
    TARGET = "target"


class Awaited(enum.Enum):
    """Whether the result of an effect can cause a state transition."""

    BY_STATE = enum.auto()
    """The result counts in the visit that requested the effect."""
    UNTIL_ELECTION = enum.auto()
    """The effect may start during fencing, and its result still counts during the election."""
    BY_JOB = enum.auto()
    """The result updates only the background job that requested the effect."""


class Starts(enum.Enum):
    """How an effect starts a server.

    That determines its timeout. An effect that starts a server also waits for a pending power-off.
    """

    NEVER = enum.auto()
    IN_BACKGROUND = enum.auto()
    AND_WAITS = enum.auto()
    AFTER_STOP = enum.auto()


@dataclass(frozen=True, slots=True)
class EffectTraits:
    description: str
    """What the effect does, worded to follow "could not" in an error message."""
    queue: Queue
    awaited: Awaited
    starts: Starts


TRAITS: Mapping[type[effects.Effect], EffectTraits] = {
    effects.Fence: EffectTraits(
        "make sure that {node} is stopped",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.ReadSettings: EffectTraits(
        "read the settings of {node}",
        Queue.SETTINGS, Awaited.UNTIL_ELECTION, Starts.NEVER),
    effects.Freeze: EffectTraits(
        "disconnect {node} from the old primary",
        Queue.SETTINGS, Awaited.UNTIL_ELECTION, Starts.NEVER),
    effects.FreezeKeeper: EffectTraits(
        "disconnect the keeper from {node}",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.Thaw: EffectTraits(
        "restore the replication settings of {node}",
        Queue.SETTINGS, Awaited.BY_STATE, Starts.NEVER),
    effects.Salvage: EffectTraits(
        "copy the missing WAL to {node}",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.SalvageSlots: EffectTraits(
        "copy the logical slots to {node}",
        Queue.SERVER, Awaited.BY_STATE, Starts.AFTER_STOP),
    effects.MeasureLoss: EffectTraits(
        "measure the data loss on {node}",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.Promote: EffectTraits(
        "promote {node}",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.Confirm: EffectTraits(
        "verify that {node} accepts writes",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.Redirect: EffectTraits(
        "redirect applications to {node}",
        Queue.TARGET, Awaited.BY_STATE, Starts.NEVER),
    effects.CloseTarget: EffectTraits(
        "block application traffic to {node}",
        Queue.TARGET, Awaited.BY_STATE, Starts.NEVER),
    effects.Unguard: EffectTraits(
        "allow {node} to start as a primary again",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.Unfence: EffectTraits(
        "restart {node}",
        Queue.NONE, Awaited.BY_STATE, Starts.AND_WAITS),
    effects.Quarantine: EffectTraits(
        "stop {node}",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.Repoint: EffectTraits(
        "point {node} at the primary",
        Queue.SETTINGS, Awaited.BY_STATE, Starts.NEVER),
    effects.PreparePrimary: EffectTraits(
        "prepare {node} as the new primary",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.Retire: EffectTraits(
        "stop {node}",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.SetSynchronous: EffectTraits(
        "change the synchronous standbys of {node}",
        Queue.SYNCHRONOUS, Awaited.BY_STATE, Starts.NEVER),
    effects.MaintainSlots: EffectTraits(
        "maintain the logical slots of {node}",
        Queue.SETTINGS, Awaited.BY_JOB, Starts.NEVER),
    effects.RetainWal: EffectTraits(
        "make {node} retain WAL for the consumers of the primary's slots",
        Queue.NONE, Awaited.BY_JOB, Starts.NEVER),
    effects.ArmDeadMan: EffectTraits(
        "arm the dead-man switch on {node}",
        Queue.DEAD_MAN, Awaited.BY_STATE, Starts.NEVER),
    effects.DisarmDeadMan: EffectTraits(
        "disarm the dead-man switch on {node}",
        Queue.DEAD_MAN, Awaited.BY_STATE, Starts.NEVER),
    effects.KeepDown: EffectTraits(
        "keep the PostgreSQL service on {node} stopped",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.MeasureDivergence: EffectTraits(
        "count the commits that only {node} has",
        Queue.NONE, Awaited.BY_JOB, Starts.NEVER),
    effects.Rejoin: EffectTraits(
        "rejoin {node} as a standby",
        Queue.REJOIN, Awaited.BY_STATE, Starts.IN_BACKGROUND),
    effects.Checkpoint: EffectTraits(
        "run a checkpoint on {node}",
        Queue.NONE, Awaited.BY_STATE, Starts.NEVER),
    effects.SetGate: EffectTraits(
        "open or close the start gate of {node}",
        Queue.GATE, Awaited.BY_JOB, Starts.NEVER),
    effects.WriteRecord: EffectTraits(
        "note on its host that {node} is the primary",
        Queue.DEAD_MAN, Awaited.BY_JOB, Starts.NEVER),
    effects.Refresh: EffectTraits(
        "update a setting, the password file or the WAL segment of {node}",
        Queue.NONE, Awaited.BY_JOB, Starts.NEVER),
    effects.Restart: EffectTraits(
        "start {node}",
        Queue.SERVER, Awaited.BY_JOB, Starts.AND_WAITS),
    effects.StopAndStart: EffectTraits(
        "restart {node}",
        Queue.SERVER, Awaited.BY_STATE, Starts.AFTER_STOP),
}  # fmt: skip


def traits_of(effect: effects.Effect) -> EffectTraits:
    return TRAITS[type(effect)]


def effect_queue(effect: effects.Effect) -> str | None:
    """Return the name of the queue in which this effect must wait, or None if it needs none."""
    queue = traits_of(effect).queue
    if isinstance(effect, (effects.Redirect, effects.CloseTarget)):
        return f"{queue} {effect.target}"
    return None if queue is Queue.NONE else f"{queue} of {effects.node_of(effect)}"
