"""Numbers that a script pipes into `setup` keep their meaning, even if no question is needed."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

PROGRAM = """
import click, sys
from failoverd.setup.applications import ask_for_applications
answer = ask_for_applications(has_responders={}, err=False)
print(answer, click.confirm("Continue?"), sys.stdin.isatty(), file=sys.stderr)
"""


def answers(typed, *, has_responders):
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, typed.encode())
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM.format(has_responders)],
            stdin=terminal, stdout=terminal, stderr=subprocess.PIPE, text=True, timeout=30,
            check=True,
        )  # fmt: skip
    finally:
        os.close(keyboard)
        os.close(terminal)
    return done.stderr.split()[-3:]


@pytest.mark.parametrize("has_responders", [False, True])
@pytest.mark.parametrize(
    ("number", "meaning"), [(1, "direct"), (2, "other"), (3, "other"), (4, "balancer")]
)
def test_released_numbers_keep_their_meaning(number, meaning, has_responders):
    assert answers(f"{number}\ny\n", has_responders=has_responders) == [meaning, "True", "True"]


def test_installed_responders_answer_the_question_and_leave_the_next_answer_unread():
    assert answers("y\n", has_responders=True) == ["balancer", "True", "True"]
