"""Any text that an operator gives as a reason is treated as data and breaks no output."""

from xml.etree import ElementTree as ET

import pytest

from tests.lab.harness import python_tree
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.monitor import CONFIG

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

MARKUP = "<img src=x onerror=document.title='run'> </svg> & `a` \"q\" 'r' $HOME %s {x}"
COLORS = "\x1b[31mplug pulled\x1b[0m \x07"
LATIN_1 = b"Stecker gezogen, Gru\xdf".decode(errors="surrogateescape")
LINES = "one\n## two\r\n\x85three\u2028four"
REASON = f"{MARKUP} {COLORS} {LATIN_1} {LINES} {'x' * 20000}"

ESCAPE_OUTPUT = 'said=$("$@" 2>&1); status=$?; printf "%s\\n" "$said" | cat -v; exit $status'


def run_escaped(lab, *words):
    """Run failoverd and pass its output through `cat -v`, so that any encoding can be read."""
    command = ["sh", "-c", ESCAPE_OUTPUT, "sh", *python_tree.failoverd_command(), *words]
    env = {**python_tree.ENVIRONMENT, "FAILOVERD_CONFIG": CONFIG}
    return lab.monitor.run(command, user=UNPRIVILEGED, check=False, env=env)


@pytest.mark.campaign
def test_unusual_reason_breaks_no_output(lab):
    cluster = QuickCluster.build(lab, rate=50, dead_man=False)
    lab.drop(lab.monitor, cluster.pg1, 22)
    cluster.pg1.sigstop_all()
    lab.monitor.wait_for_state("blocked", 40)
    cluster.pg1.kill9_all()
    confirmed = run_escaped(lab, "confirm-fenced", "pg1", "--yes", "--no-wait", "--reason", REASON)
    assert confirmed.returncode == 0, confirmed.stdout
    cluster.wait_until_failed_over(40)
    failures = {}
    for path in (
        "/",
        "/api/v1/clusters",
        "/api/v1/clusters/main/incidents",
        "/metrics",
        "/api/v1/clusters/main/incidents/1",
        "/api/v1/clusters/main/incidents/1?format=markdown&full=1",
        "/api/v1/clusters/main/incidents/1?format=svg",
        "/api/v1/clusters/main/incidents/1/explanation?format=text",
    ):
        status, body = lab.monitor.fetch(path)
        if status != 200:
            failures[path] = status
        elif path.endswith("svg"):
            try:
                ET.fromstring(body)
            except ET.ParseError as error:
                failures[path] = str(error)
    for words in (["status"], ["report", "--full"], ["history"], ["explain"], ["check"]):
        result = run_escaped(lab, *words)
        if result.returncode and words != ["check"]:
            failures[words[0]] = (result.returncode, result.stdout[-200:])
    assert failures == {}
