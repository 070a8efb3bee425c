"""The checks know failoverd's own virtual IP, and give no advice that would entrench a fault."""

from failoverd.config import redirect_section
from failoverd.core.facts.cluster import HOST_PROGRAM, Outcome
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.policy import TargetPolicy
from failoverd.core.readiness.rehearsal_results import LoginOutcome, LoginPurpose
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.redirect.virtual_ip import VirtualIp
from failoverd.survey.redirect_rehearsal import virtual_ip_problems
from failoverd.transport.host import HostAnswer
from tests.support.builders import PG1, look
from tests.support.readiness import checks_of, healthy, login_fails, of_host, policy, whole

ADDRESS = "192.0.2.100"


def results(name, change):
    survey = policy(targets={"vip": TargetPolicy(virtual_ip=ADDRESS)}, can_rejoin=True)(healthy())
    return [check for check in checks_of(change(survey), name) if check.fixes]


def test_virtual_ip_is_not_proposed_as_the_nodes_address():
    (check,) = results("node_address", of_host(PG1, address_secondary=True, main_address=ADDRESS))
    assert f"the virtual IP {ADDRESS} has become" in check.sentence
    assert "promote_secondaries=1" in check.fix


def test_login_from_the_virtual_ip_gets_no_access_rule():
    refusal = {"outcome": LoginOutcome.NO_RULE, "seen_from": ADDRESS}
    (check,) = results("rejoin_login", login_fails(PG1, LoginPurpose.STREAM_AS_ROLE, **refusal))
    assert "promote_secondaries=1" in check.fix
    assert ADDRESS not in check.fix


def test_virtual_ip_under_repair_is_described_as_its_probe_saw_it():
    report = TargetReport("vip", look(Outcome.OK, 9), frozenset(), "it must be added again")
    (check,) = results("redirect", whole(targets={"vip": report}))
    assert check.sentence == "vip does not lead to pg1, the primary: it must be added again"
    assert "the daemon retries" in check.fix


def test_address_that_the_host_program_refuses_is_fixed_by_setup():
    target = VirtualIp(redirect_section.VirtualIp(address=f"{ADDRESS}/24", interface="eth0"))
    fields, run = {"reason": ("refused",)}, CommandRun(PG1, "", "", 0.0)
    answer = HostAnswer(Outcome.MISCONFIGURED, 126, fields, run, HOST_PROGRAM)
    (problem,) = virtual_ip_problems(PG1, target, answer)
    assert str(problem.fixes[0]).startswith("failoverd setup ")
