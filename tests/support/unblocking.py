"""A scripted cluster on which the advice for a blocked failover can be followed."""

import shlex
import sys
from collections.abc import Callable
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from failoverd import clock
from failoverd.api.commands import COMMANDS
from failoverd.cli import context, waiting
from failoverd.cli.main import cli
from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.evidence import Frozen
from failoverd.core.facts.unreplicated_text import effects_of
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.state.effects import (
    Effect,
    Fence,
    Freeze,
    Promote,
    Retire,
    Salvage,
    Unfence,
    node_of,
)
from failoverd.core.state.events import Replied
from failoverd.core.state.results import FrozenAt
from failoverd.core.state.states import Blocked, Watching
from failoverd.core.wanted_effects import effects_of_state
from failoverd.observability.status_document import status_document
from tests.support import scripted_failover
from tests.support.builders import FAILED, HERE, WORDS, Daemon, cut_off, dead, healthy
from tests.support.failover_stages import NEW_PRIMARY


@dataclass
class ScriptedTime:
    """The command line's clock. While a command sleeps, `poll` moves the cluster on."""

    daemon: Daemon
    poll: Callable[[], object]

    def monotonic(self):
        return self.daemon.now.monotonic

    def sleep(self, _):
        self.poll()


def run_command(daemon, words, poll, *, answer=None):
    """Run a command. `answer` is typed on a terminal."""

    def ask(*request):
        return Cluster(daemon, None, None).asked(*request)

    terminal = SimpleNamespace(isatty=lambda: answer is not None)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(context, "ask", ask)
        patch.setattr(context, "sys", SimpleNamespace(stdin=terminal, exit=sys.exit))
        patch.setattr(clock, "wall", lambda: daemon.now.wall)
        patch.setattr(waiting, "time", ScriptedTime(daemon, poll))
        return CliRunner().invoke(cli, words, input=answer)


@dataclass
class Cluster:
    """Two simulated nodes that carry out effects, and the daemon that watches them."""

    daemon: Daemon
    pg1: object
    pg2: object
    disk: object = None
    """The result of salvaging from the old primary's disk."""

    @property
    def status(self):
        daemon = self.daemon
        return status_document("main", daemon.machine, daemon.now, daemon.policy)

    @property
    def blocked(self):
        return self.status["blocked"]

    def asked(self, _daemon, method, where, body=None, *_):
        """Answer a request from the command line as the API would."""
        daemon = self.daemon
        if method == "GET":
            return 200, {"clusters": [self.status]} if where.endswith("clusters") else self.status
        name = where.rpartition("/")[2]
        body = dict(body)
        rehearsed = "switchover" if body.pop("switchover", False) else "failover"
        command = COMMANDS[name.replace("rehearsal", rehearsed)]("ann", body)
        refused = command_refusal(daemon.machine, command, daemon.policy)
        if name == "rehearsal":
            warnings = effects_of(daemon.machine.memory.inventory)
            return 200, {"refused": refused, "warnings": warnings}
        daemon.told(command)
        return 409 if refused else 200, {"ok": refused is None, "message": refused or "done"}

    def types(self, line):
        """Run a command line, and return its output and exit status."""
        words = shlex.split(line, comments=True)
        if words[:4] == ["sudo", "-u", "postgres", "psql"]:
            self.pg1 = NEW_PRIMARY if "pg_promote" in line else self.pg1
            self.pg2 = cut_off() if "reset primary_slot_name" in line else self.pg2
            return "", 0
        assert words.pop(0) == "failoverd"
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(context, "ask", self.asked)
            patch.setattr(waiting, "time", ScriptedTime(self.daemon, self.goes_on))
            run = CliRunner().invoke(cli, words if words == ["ack"] else [*words, "--yes"])
        return run.output, run.exit_code

    def answers(self, effect: Effect):
        """Return the effect's result. Fencing an unreachable host fails; the rest succeeds."""
        node = node_of(effect)
        match effect:
            case Fence() | Retire() if getattr(self, node)(node, 0).host.look.ok:
                setattr(self, node, dead())
            case Fence() | Retire():
                return FAILED
            case Freeze(node=node, saved=saved):
                return FrozenAt(Frozen(node, Lsn(HERE), Timeline(1), saved), WORDS)
            case Salvage() if self.disk is not None:
                return self.disk
            case Promote():
                setattr(self, node, NEW_PRIMARY)
            case Unfence():
                setattr(self, node, healthy())
        return scripted_failover.answer(effect, self.daemon.now, {})

    def goes_on(self):
        """Run until no effect is pending and two probes have changed nothing."""
        daemon, probes = self.daemon, 0
        for _ in range(60):
            if asked := effects_of_state(daemon.machine, daemon.policy):
                answer = self.answers(asked[0])
                daemon.happens(Replied(daemon.machine.visit, asked[0], answer))
                probes = 0
            elif probes < 2 or not isinstance(daemon.state, (Watching, Blocked)):
                daemon.sees(self.pg1, self.pg2)
                probes += 1
            else:
                return
        raise AssertionError(f"it does not come to an end: {daemon.state}")
