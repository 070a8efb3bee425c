"""Builders for a daemon with an armed dead-man switch."""

from dataclasses import replace

from failoverd.core.facts.dead_man import HostClockReading, ServerRun
from failoverd.core.facts.values import Instant
from failoverd.core.policy import DeadManPolicy
from failoverd.core.state.effects import ArmDeadMan
from failoverd.core.state.results import DeadManArmed
from tests.support.builders import PAIR, PG2, TRIO, WORDS, healthy, sender, watching

ON = DeadManPolicy(5.0)
BOTH = replace(PAIR, dead_man=ON)
THREE = replace(TRIO, dead_man=ON)
STARTED = "1700000000"
LIFE = ServerRun("boot", 10, STARTED)
READING = HostClockReading("boot", 1000.0, Instant(100.0), Instant(100.1))


def well(*standbys, **more):
    return healthy(senders=tuple(sender(node) for node in standbys or (PG2,)), **more)


def armed_by(name="first", life=LIFE):
    return DeadManArmed(name, life, READING, WORDS)


def watched(policy=BOTH, *standbys):
    return watching(policy, primary=well(*standbys))


def armed(policy=BOTH, *standbys):
    return watched(policy, *standbys).answered(ArmDeadMan, armed_by())
