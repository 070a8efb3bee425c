"""The short plan names routine steps once, and hides no other step."""

from __future__ import annotations

from failoverd.setup.plan_text import summarize_plan
from failoverd.setup.step_kinds import Kind
from failoverd.setup.steps import Step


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
