"""Numbers that a script pipes into `setup` keep their meaning, even on a replacement monitor."""

import os
import re
import select
import subprocess
import sys

import pytest

from failoverd.setup.install.applications import QUESTION

PROGRAM = """
import click, sys
from failoverd.setup.install.applications import ask_for_applications
answer = ask_for_applications(has_responders={}, err=False)
print(answer, click.confirm("Continue?"), file=sys.stderr)
"""


def answers(typed, *, has_responders):
    """Type only after the first output, as a script that uses expect or sleep does."""
    keyboard, terminal = os.openpty()
    command = [sys.executable, "-c", PROGRAM.format(has_responders)]
    try:
        with subprocess.Popen(
            command, stdin=terminal, stdout=terminal, stderr=subprocess.PIPE, text=True
        ) as process:
            select.select([keyboard], [], [], 30)
            os.write(keyboard, f"{typed}\x04".encode())
            return process.communicate(timeout=30)[1].split()[-2:]
    finally:
        os.close(keyboard)
        os.close(terminal)


@pytest.mark.parametrize("has_responders", [False, True])
@pytest.mark.parametrize(
    ("number", "meaning"), [(1, "direct"), (2, "other"), (3, "other"), (4, "balancer")]
)
@pytest.mark.long
def test_released_numbers_keep_their_meaning(number, meaning, has_responders):
    assert answers(f"{number}\ny\n", has_responders=has_responders) == [meaning, "True"]


def test_menu_is_in_order():
    assert re.findall(r"(?m)^  (\d)  ", QUESTION) == ["1", "2", "3", "4"]


def test_empty_line_does_not_choose_automatic_failover():
    assert answers("\n3\ny\n", has_responders=True) == ["other", "True"]
