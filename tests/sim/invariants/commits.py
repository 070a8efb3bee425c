"""Checks that no action gives up an acknowledged commit, unless a command accepts that (rule 5k).

It goes only by what the applications were told. A commit counts even if it did not wait for a
receiver, as during a fallback, unless its session or an operator had chosen that.
"""

from collections.abc import Callable

from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Mode
from failoverd.core.state import events
from failoverd.daemon.journaled_machine import StepDone
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Server
from tests.sim.model.world import Acknowledged, World


class CommitChecks:
    def __init__(self, world: World, fail: Callable[[str], None], daemons: list[Daemon]) -> None:
        self.world, self.fail, self.daemons = world, fail, daemons
        self.is_setting_cleared = False
        """Whether an operator has cleared `synchronous_standby_names` by hand, and it still is."""
        self._owed: set[int] = set()
        """The acknowledged commits whose loss no command has accepted."""
        self._stray: set[int] = set()
        """Those that a change by hand has left on another history. They must not be overwritten."""
        self._may_overwrite: set[NodeName] = set()
        """The nodes whose data an operator has given up."""

    @property
    def _is_promised(self) -> bool:
        policies = [d.policy for d in self.daemons]
        is_independent = len(policies) > 1 and self.world.store is None
        manages = all(p.synchronous_managed and p.mode is not Mode.OBSERVE for p in policies)
        return manages and not (is_independent or self.world.lied)

    def acknowledged(self, commit: Acknowledged, server: Server) -> None:
        if commit.synchronous and not commit.is_local:
            self.is_setting_cleared = self.is_setting_cleared and server.sync is None
        is_waived = commit.is_local or (self.is_setting_cleared and not commit.synchronous)
        if self._is_promised and not (is_waived or server.powered_off):
            primaries = (d.machine.memory.primary for d in self.daemons if d.alive)
            is_stray = server.by_hand and server.name not in primaries
            (self._stray if is_stray else self._owed).add(commit.number)

    def asked(self, server: Server, d: Daemon) -> None:
        """Check a standby at the moment when it is asked to promote."""
        incident = d.machine.incident
        is_accepted = incident is not None and (
            incident.accept_loss_bytes is not None or bool(incident.overrule_synchronous)
        )
        self._continues_on(server, "is asked to promote", is_accepted=is_accepted)

    def stepped(self, due: StepDone) -> None:
        """Check a node that becomes the primary, and note which data a command gives up."""
        if isinstance(due.event, events.OperatorRejoins | events.OperatorRebuilds):
            node = due.event.node
            if due.before.jobs.get(node) != due.after.jobs.get(node):
                self._may_overwrite.add(node)
        self._may_overwrite &= due.after.jobs.keys()
        old, new = due.before.memory.primary, due.after.memory.primary
        is_command = isinstance(due.event, events.OperatorAdopts)
        if new is not None and (new != old or is_command) and not due.after.memory.is_presumed:
            server = self.world.server(new)
            if server.by_hand and not (is_command or due.before.memory.timeline):
                # Without a journal, the daemon cannot verify a promotion.
                self._stray |= self._owed.difference(server.wal)
                self._owed -= self._stray
            self._continues_on(server, "is adopted", is_accepted=is_command)

    def overwriting(self, server: Server) -> None:
        """Check a node whose data is about to be rewound or replaced."""
        others = (other.wal for other in self.world.servers() if other is not server)
        here = (self._owed | self._stray).intersection(server.wal)
        only_here = here.difference(*others, self.world.erased)
        if server.name in self._may_overwrite:
            self._owed -= only_here
        elif only_here and self._is_promised:
            self.fail(f"{server.name} is overwritten with the only copy of {sorted(only_here)}")

    def _continues_on(self, server: Server, what: str, *, is_accepted: bool) -> None:
        lacking = self._owed.difference(server.wal, self.world.erased)
        if is_accepted:
            self._owed -= lacking
        elif lacking and self._is_promised:
            self.fail(f"{server.name} {what}, which gives up the commits {sorted(lacking)} unasked")
