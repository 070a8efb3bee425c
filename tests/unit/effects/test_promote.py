"""How the replies and errors of a promotion request are interpreted."""

from __future__ import annotations

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, CommandRun, Epoch, Instant, Look, Lsn, Outcome
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Promote
from failoverd.core.state.results import EffectFailed, Promoted, StillAlive
from failoverd.effects import promote
from failoverd.effects.context import Attempt, EffectContext, Node, NotDone
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import SqlAddress, SqlAnswer
from tests.support.builders import PG1, PG2, proof

OVER = "ObjectNotInPrerequisiteStateError: recovery is not in progress", "55000"


class Session:
    """A session whose promotion request fails with the given error."""

    def __init__(self, says, role):
        self.says, self.role, self.at = says, role, 100.0

    def monotonic(self):
        self.at += 0.01
        return Instant(self.at)

    async def again(self, statement, *, timeout_s):
        return await self.row(statement, timeout_s=timeout_s)

    async def row(self, statement, *_, timeout_s):
        assert timeout_s
        if statement == promote.GUARDED:
            began_at, (says, code) = self.monotonic(), self.says
            return SqlAnswer(Look(Outcome.MISCONFIGURED, began_at, self.at, says, code))
        known = {"in_recovery": self.role == "standby", "left": 0, "at": "0/1"}
        return SqlAnswer(Look(Outcome.OK, self.monotonic(), self.at), known)


async def asked(session, on_host=None, beside=()):
    address = SqlAddress("127.0.0.1", 1, "failoverd", "postgres", lambda: None)
    node = Node(PG2, on_host, address, {})
    others = {name: Node(name, None, address, {}) for name in beside}
    world = EffectContext(
        {PG2: node, **others}, Memory(), ClusterView({}), StepLimits(promote_s=0.5),
        session.monotonic, session.monotonic, 1.0,
    )  # fmt: skip
    effect = Promote(PG2, proof(100.0), Lsn(0), Epoch(1))
    try:
        attempt = Attempt(world, PG2, "no_answer", effect.epoch)
        return await promote._ask_until_promoted(effect, attempt, session)
    except NotDone as ended:
        return ended.result


async def test_recovery_that_ends_between_the_guard_and_the_request_is_a_promotion():
    assert isinstance(await asked(Session(OVER, "primary")), Promoted)


async def test_a_server_that_says_so_and_is_in_recovery_all_the_same_was_not_promoted():
    assert isinstance(await asked(Session(OVER, "standby")), EffectFailed)


async def test_any_other_error_leaves_unknown_what_became_of_the_request():
    done = await asked(Session(("OutOfMemoryError: out of memory", "53200"), "primary"))
    assert isinstance(done, EffectFailed)
    assert done.reason == "no_answer"


MAY_NOT = "InsufficientPrivilegeError: permission denied for function pg_promote", "42501"


class OnItsHost:
    """A host that answers `status`, and returns scripted answers to `pg_ctl promote`."""

    def __init__(self, *answers):
        self.answers = list(answers)
        self.acts = []

    async def call(self, verb, arguments, *, timeout_s, data=None):
        assert timeout_s
        if verb == "status":
            return said(node_facts())
        self.acts.append(verb)
        return self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]


def said(fields, outcome=Outcome.OK, exit_status=0):
    told = {name: (value,) for name, value in fields.items()}
    return HostAnswer(outcome, exit_status, told, CommandRun(PG2, "", "", 0.1, exit_status))


def node_facts():
    return {
        "boot_id": "b", "uptime": "12.50", "user": "postgres", "directory_identity": "8:1",
        "system_identifier": "7", "control_state": "in archive recovery", "control_timeline": "1",
        "checkpoint_lsn": "0/1", "postmaster_pid": "10", "postmaster_started": "1",
        "listener": "yes", "guard": "none", "guard_epoch": "", "epoch": "0",
    }  # fmt: skip


ASKED = said({"verdict": "asked"})
REFUSED = said({"verdict": "not_promoted", "reason": "it is not frozen"}, exit_status=11)
PG_CTL_FAILED = said({"verdict": "maybe_asked", "reason": "pg_ctl: no end"}, exit_status=11)
LOST = said({}, Outcome.LOST, None)


async def test_a_request_by_the_host_whose_answer_is_lost_may_have_been_made():
    for answer in (LOST, PG_CTL_FAILED):
        done = await asked(Session(MAY_NOT, "standby"), OnItsHost(answer))
        assert isinstance(done, EffectFailed)
        assert done.reason == "no_answer"


async def test_a_host_that_refuses_once_it_has_been_asked_does_not_take_that_back():
    done = await asked(Session(MAY_NOT, "standby"), OnItsHost(ASKED, REFUSED))
    assert isinstance(done, EffectFailed)
    assert done.reason == "pending"


async def test_what_a_host_refuses_at_first_was_not_asked():
    done = await asked(Session(MAY_NOT, "standby"), OnItsHost(REFUSED))
    assert isinstance(done, EffectFailed)
    assert done.reason == "refused"


class HeldUp(Session):
    """A session whose first promotion request arrives expired, and whose later ones succeed."""

    def __init__(self):
        super().__init__(("", ""), "standby")
        self.order = []
        self.asked = 0

    async def row(self, statement, *arguments, timeout_s):
        if statement == promote.EXPIRES:
            self.order.append("clock")
            return SqlAnswer(Look(Outcome.OK, self.monotonic(), self.at), {"at": self.at + 2})
        if statement == promote.GUARDED:
            self.order.append("ask")
            self.asked += 1
            late = self.asked == 1
            answer = {"in_recovery": True, "asked": None if late else "", "late": late}
            return SqlAnswer(Look(Outcome.OK, self.monotonic(), self.at), answer)
        return await super().row(statement, *arguments, timeout_s=timeout_s)


async def test_what_was_held_up_is_asked_again_only_once_everybody_was_looked_at_again(monkeypatch):
    """The old primary may have been started while this daemon was stalled."""
    session = HeldUp()

    async def serves(attempt):
        assert attempt.name == PG1
        session.order.append("look")
        return session.order.count("look") > 1

    monkeypatch.setattr(Attempt, "answers_as_primary", serves)
    done = await asked(session, beside=(PG1,))
    assert isinstance(done, StillAlive)
    assert "pg1 takes writes" in done.evidence.sentence
    # The expiry is read from the server's clock before the probes, not after them.
    assert session.order == ["clock", "look", "ask", "clock", "look"]


async def test_before_it_is_asked_by_its_host_everybody_is_looked_at_again(monkeypatch):
    looks = []

    async def serves(attempt):
        looks.append(attempt.name)
        return len(looks) > 1

    monkeypatch.setattr(Attempt, "answers_as_primary", serves)
    host = OnItsHost(ASKED)
    done = await asked(Session(MAY_NOT, "standby"), host, beside=(PG1,))
    assert isinstance(done, StillAlive)
    assert host.acts == []
