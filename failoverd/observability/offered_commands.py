"""Remember the commands that the next steps have offered, and say which have become needless.

An operator takes a while to type a step, and failoverd may reach the step's goal first. The daemon
then refuses the command, as it would on any healthy cluster. Only the offer tells the two cases
apart, so that the command line can report success for a step, and a refusal otherwise.
"""

from dataclasses import dataclass, field

from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.facts.values import Instant
from failoverd.core.reporting.next_steps import WayOut
from failoverd.core.state import events
from failoverd.core.state.machine import Machine
from failoverd.observability.documents import OfferedCommand

OFFER_S = 300.0
"""For how long a command counts as a step after it was last offered."""


@dataclass(slots=True)
class OfferedCommands:
    _offers: dict[str, tuple[events.Command, Instant]] = field(default_factory=dict)
    """The event of each command line, and when it was last offered."""

    def remember(self, way: WayOut, now: Instant) -> None:
        recent = {line: offer for line, offer in self._offers.items() if now - offer[1] < OFFER_S}
        self._offers = recent | {s.command: (s.event, now) for s in way.steps if s.event}

    def document(self, machine: Machine, now: Instant) -> list[OfferedCommand]:
        recent = (command for command, at in self._offers.values() if now - at < OFFER_S)
        return list(filter(None, (_described(command, machine) for command in recent)))


def _described(command: events.Command, machine: Machine) -> OfferedCommand | None:
    """Return the command as the API receives it, or None if no progress makes it needless."""
    is_settled = not (machine.in_procedure or machine.several_write)
    primary = machine.memory.primary if is_settled and machine.diagnosis in (None, *FINE) else None
    serves = f"{primary} is the primary" if primary else ""
    fields: dict[str, str | bool | None]
    match command:
        case events.OperatorFailover(to=node):
            verb, fields, why = "failover", {"to": node}, serves if node == primary else ""
        case events.OperatorVouches(node=node, site=site):
            verb, fields = "fenced", {"site": site} if site else {"node": node}
            why = serves if node != primary else ""
        case events.OperatorUnfences(node=node):
            verb, fields, why = "unfence", {"node": node}, serves if node == primary else ""
        case events.OperatorAdopts(node=node):
            verb, fields, why = "adopt", {"node": node}, serves if node == primary else ""
        case events.OperatorRejoins(node=node):
            verb, fields, server = "rejoin", {"node": node}, machine.view.server(node)
            streams = server is not None and server.streams and node not in machine.jobs
            why = serves if node == primary or streams else ""
        case events.OperatorFences(node=node):
            verb, fields = "fence", {"node": node}
            why = serves and f"{node} is a standby" if machine.view.report(node).is_standby else ""
        case events.OperatorResume():
            verb, fields, why = "resume", {}, "" if machine.paused_by else "the pause has ended"
        case events.OperatorMaintains(node=node):
            verb, fields = "maintenance", {"on": False, "node": node}
            why = "" if node in machine.memory.maintenance else f"{node} has left maintenance"
        case _:
            return None
    return {"verb": verb, "fields": fields, "needless_because": why}
