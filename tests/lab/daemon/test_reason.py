"""Any text that an operator gives as a reason is treated as data and breaks no output."""

from __future__ import annotations

from xml.etree import ElementTree as ET

import pytest

from tests.lab.harness import python_tree
from tests.lab.harness.cluster import watched
from tests.lab.harness.host import UNPRIVILEGED
from tests.lab.harness.monitor import CONFIG

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

REASONS = {
    "markup": "<img src=x onerror=document.title='run'> </svg> & `a` \"q\" 'r' $HOME %s {x}",
    "colours": "\x1b[31mplug pulled\x1b[0m \x07",
    "latin-1": b"Stecker gezogen, Gru\xdf".decode(errors="surrogateescape"),
    "lines": "one\n## two\r\n\x85three\u2028four",
    "long": "x" * 20000,
}


SAID = 'said=$("$@" 2>&1); status=$?; printf "%s\\n" "$said" | cat -v; exit $status'


def typed(lab, *words):
    """Run failoverd and pass its output through `cat -v`, so that any encoding can be read."""
    command = ["sh", "-c", SAID, "sh", *python_tree.failoverd_command(), *words]
    env = {**python_tree.ENVIRONMENT, "FAILOVERD_CONFIG": CONFIG}
    return lab.monitor.run(command, user=UNPRIVILEGED, check=False, env=env)


@pytest.mark.campaign
@pytest.mark.parametrize("what", REASONS)
def test_a_reason_is_text(lab, what):
    w = watched(lab, rate=50)
    lab.drop(lab.monitor, w.pg1, 22)
    w.pg1.sigstop_all()
    lab.monitor.wait_for_state("blocked", 40)
    w.pg1.kill9_all()
    vouched = typed(lab, "confirm-fenced", "pg1", "--yes", "--no-wait", "--reason", REASONS[what])
    assert vouched.returncode == 0, vouched.stdout
    w.wait_until_failed_over(40)
    wrong = {}
    for where in (
        "/",
        "/api/v1/clusters",
        "/api/v1/clusters/main/incidents",
        "/metrics",
        "/api/v1/clusters/main/incidents/1",
        "/api/v1/clusters/main/incidents/1?format=markdown&full=1",
        "/api/v1/clusters/main/incidents/1?format=svg",
        "/api/v1/clusters/main/incidents/1/explanation?format=text",
    ):
        status, body = lab.monitor.fetch(where)
        if status != 200:
            wrong[where] = status
        elif where.endswith("svg"):
            try:
                ET.fromstring(body)
            except ET.ParseError as error:
                wrong[where] = str(error)
    for words in (["status"], ["report", "--full"], ["history"], ["explain"], ["check"]):
        done = typed(lab, *words)
        if done.returncode and words != ["check"]:
            wrong[words[0]] = (done.returncode, done.stdout[-200:])
    assert wrong == {}
