"""How the replies and errors of a promotion request are interpreted."""

import pytest

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, Look, Outcome
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import Epoch, Instant, Lsn
from failoverd.core.policy import StepLimits
from failoverd.core.state.effects import Promote
from failoverd.core.state.results import EffectFailed, Promoted, StillAlive
from failoverd.effects import promote
from failoverd.effects.attempt import Attempt, NotDone
from failoverd.effects.context import EffectContext, Node
from failoverd.transport.budget import HostBudget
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
        row = {"in_recovery": self.role == "standby", "left": 0, "at": "0/1"}
        return SqlAnswer(Look(Outcome.OK, self.monotonic(), self.at), row)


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
        archive = promote._ArchiveWait(effect, attempt)
        return await promote._ask_until_promoted(effect, attempt, session, archive)
    except NotDone as ended:
        return ended.result


async def test_recovery_ending_just_before_request_counts_as_promoted():
    assert isinstance(await asked(Session(OVER, "primary")), Promoted)


@pytest.mark.long
async def test_not_in_recovery_error_from_standby_is_a_failure():
    assert isinstance(await asked(Session(OVER, "standby")), EffectFailed)


async def test_other_error_leaves_promotion_outcome_unknown():
    result = await asked(Session(("OutOfMemoryError: out of memory", "53200"), "primary"))
    assert isinstance(result, EffectFailed)
    assert result.reason == "no_answer"


MAY_NOT = "InsufficientPrivilegeError: permission denied for function pg_promote", "42501"


class ScriptedHost:
    """A host that answers `status`, and returns scripted answers to `pg_ctl promote`."""

    def __init__(self, *answers):
        self.answers = list(answers)
        self.acts, self.budget = [], HostBudget()

    async def call(self, verb, arguments, *, timeout_s, data=None):
        assert timeout_s
        if verb == "status":
            return host_answer(node_facts())
        self.acts.append(verb)
        return self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]


def host_answer(fields, outcome=Outcome.OK, exit_status=0):
    values = {name: (value,) for name, value in fields.items()}
    return HostAnswer(outcome, exit_status, values, CommandRun(PG2, "", "", 0.1, exit_status))


def node_facts():
    return {
        "epoch_owned": "no", "recorded_timeline": "0", "start_gate": "none",
        "boot_id": "b", "uptime": "12.50", "user": "postgres", "directory_identity": "8:1",
        "system_identifier": "7", "control_state": "in archive recovery", "control_timeline": "1",
        "checkpoint_lsn": "0/1", "postmaster_pid": "10", "postmaster_started": "1",
        "listener": "yes", "guard": "none", "guard_epoch": "", "epoch": "0",
    }  # fmt: skip


ASKED = host_answer({"verdict": "asked"})
REFUSED = host_answer({"verdict": "not_promoted", "reason": "it is not frozen"}, exit_status=11)
PG_CTL_FAILED = host_answer({"verdict": "maybe_asked", "reason": "pg_ctl: no end"}, exit_status=11)
LOST = host_answer({}, Outcome.LOST, None)


async def test_lost_reply_from_host_leaves_promotion_outcome_unknown():
    for answer in (LOST, PG_CTL_FAILED):
        result = await asked(Session(MAY_NOT, "standby"), ScriptedHost(answer))
        assert isinstance(result, EffectFailed)
        assert result.reason == "no_answer"


@pytest.mark.long
async def test_later_refusal_by_host_leaves_promotion_pending():
    result = await asked(Session(MAY_NOT, "standby"), ScriptedHost(ASKED, REFUSED))
    assert isinstance(result, EffectFailed)
    assert result.reason == "pending"


async def test_initial_refusal_by_host_is_reported_as_refused():
    result = await asked(Session(MAY_NOT, "standby"), ScriptedHost(REFUSED))
    assert isinstance(result, EffectFailed)
    assert result.reason == "refused"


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


async def test_expired_request_is_repeated_only_after_probing_other_nodes(monkeypatch):
    """The old primary may have been started while this daemon was stalled."""
    session = HeldUp()

    async def serves(attempt):
        assert attempt.name == PG1
        session.order.append("look")
        return session.order.count("look") > 1

    monkeypatch.setattr(Attempt, "answers_as_primary", serves)
    result = await asked(session, beside=(PG1,))
    assert isinstance(result, StillAlive)
    assert "pg1 is accepting writes" in result.evidence.sentence
    # The expiry is read from the server's clock before the probes, not after them.
    assert session.order == ["clock", "look", "ask", "clock", "look"]


async def test_other_nodes_are_probed_again_before_promoting_through_host(monkeypatch):
    probed = []

    async def serves(attempt):
        probed.append(attempt.name)
        return len(probed) > 1

    monkeypatch.setattr(Attempt, "answers_as_primary", serves)
    host = ScriptedHost(ASKED)
    result = await asked(Session(MAY_NOT, "standby"), host, beside=(PG1,))
    assert isinstance(result, StillAlive)
    assert host.acts == []
