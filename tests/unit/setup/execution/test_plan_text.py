"""The short plan names routine steps once, and hides no other step."""

from dataclasses import replace

from failoverd.setup.execution.plan_text import (
    describe_plan,
    describe_removals,
    summarize_plan,
    summarize_removals,
)
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record_entry import entry_of
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step, access_rules
from tests.support.inspected_hosts import pair, steps_for


def test_routine_steps_are_grouped_by_their_hosts_and_others_are_shown_in_full():
    key = Step("pg2", "the key from 192.0.2.9", Kind.AUTHORIZED_KEY, summary="a key")
    plan = [
        Step("", "/etc/a: a password", Kind.FILE, summary="credentials"),
        Step("", "/etc/b: a password", Kind.FILE, summary="credentials"),
        Step("pg1", "the key from 192.0.2.1", Kind.AUTHORIZED_KEY, summary="a key"),
        Step("pg1", "at the top:\nhost all", Kind.ACCESS_RULES, summary="rules"),
        Step("pg2", "at the top:\nhost all", Kind.ACCESS_RULES, summary="rules"),
        key,
        key.removal("revoke the old key\nof 192.0.2.9"),
    ]
    assert list(summarize_plan(plan))[1:] == [
        "  - this machine: credentials",
        "  - pg1 and pg2: a key, rules",
        "  - pg2: revoke the old key\n      of 192.0.2.9",
    ]


def test_short_plans_for_seven_nodes_have_at_most_eight_lines():
    plan = [*steps_for(pair()), Step("pg2", "revoke the old key", Kind.SQL, reversible=False)]
    plan += [replace(s, node=f"pg{n}") for n in range(3, 8) for s in plan if s.node == "pg2"]
    entries = [entry_of(step, step.node) for step in plan if step.reversible]
    for items in (summarize_plan(plan), summarize_removals(entries)):
        lines = "\n".join(items).splitlines()
        assert len(lines) <= 8
        assert [line for line in lines if len(line) > 100 or "/" in line] == []


def test_login_is_shown_only_if_it_differs_from_the_nodes_name():
    shells = {"pg1": Shell("me@db"), "pg2": Shell("pg2")}
    text = "".join(describe_plan(steps_for(pair()), shells))
    assert ("on pg1 (me@db):" in text, "on pg2:" in text) == (True, True)


def test_removals_tell_blocks_of_rules_apart_and_stop_the_service():
    plan = [access_rules(pair()[0], ["a rule"], block) for block in ("192.0.2.1", "192.0.2.5")]
    plan.append(Step("", "enable and start failoverd.service", Kind.SERVICE))
    _, first, second, service, _ = describe_removals([entry_of(step, "") for step in plan])
    assert first != second
    assert service == "  - this machine: stop and disable failoverd.service"
