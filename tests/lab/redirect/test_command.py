"""A user-defined redirect command is called with the documented input during a real failover."""

import json

import pytest

from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = pytest.mark.lab

PLACE = "/var/lib/failoverd"
SCRIPT = f"""#!/bin/sh
set -eu
told=$(cat)
{{ printf '%s\\n' "$1" "$told"; env | grep ^FAILOVERD_; }} >{PLACE}/telling.$$
mv {PLACE}/telling.$$ {PLACE}/told.$(date +%s%N)
case $FAILOVERD_ACTION in
check) [ "$(cat {PLACE}/led)" = "$FAILOVERD_HOST" ] ;;
redirect)
    # At the first try after a failover it is not to be had.
    if [ "$FAILOVERD_PRIMARY" != pg1 ] && mkdir {PLACE}/refused 2>/dev/null; then
        echo "not yet"
        exit 3
    fi
    echo "$FAILOVERD_HOST" >{PLACE}/led
    echo "leading to $FAILOVERD_PRIMARY" ;;
esac
"""
TARGET = {"command": {"argv": ["/etc/failoverd/redirect", "word"], "check": True}}
ENVIRONMENT = {
    "FAILOVERD_ACTION", "FAILOVERD_TARGET", "FAILOVERD_CLUSTER", "FAILOVERD_PRIMARY",
    "FAILOVERD_HOST", "FAILOVERD_PORT", "FAILOVERD_TIMELINE", "FAILOVERD_SYSTEM_IDENTIFIER",
    "FAILOVERD_EPOCH", "FAILOVERD_ATTEMPT",
}  # fmt: skip
"""The variables documented in docs/redirect.md."""


def calls(lab):
    """Yield the argument, standard input and environment of each call of the command."""
    for file in sorted(lab.monitor.state.glob("told.*")):
        argument, document, *lines = file.read_text().splitlines()
        yield argument, json.loads(document), dict(line.split("=", 1) for line in lines)


def redirected_to(lab):
    file = lab.monitor.state / "led"
    return file.read_text().strip() if file.exists() else ""


@pytest.mark.campaign
def test_command_gets_primary_on_stdin_and_in_environment_and_is_retried(lab):
    def prepare(lab):
        lab.monitor.private_file("redirect", SCRIPT, mode=0o755)

    cluster = QuickCluster.build(
        lab, prepare=prepare, synchronous=False, rate=50, redirect=[TARGET]
    )
    cluster.wait_until(
        lambda: redirected_to(lab) == cluster.pg1.address,
        15,
        "applications are directed to pg1 at startup",
    )
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
    cluster.wait_until(
        lambda: redirected_to(lab) == cluster.pg2.address, 15, "applications are redirected to pg2"
    )
    tries = [
        (document, environment)
        for _, document, environment in calls(lab)
        if document["action"] == "redirect" and document["primary"] == "pg2"
    ]
    assert len(tries) >= 2
    assert tries[0][0]["attempt"] < tries[1][0]["attempt"]
    status = cluster.status()
    for document, environment in tries:
        assert document["host"] == cluster.pg2.address
        assert (document["port"], document["timeline"]) == (5432, 2)
        assert document["cluster"] == "main"
        assert document["epoch"] == status["epoch"]
        assert document["system_identifier"] == status["system_identifier"]
        assert document["nodes"] == {
            server.name: {"host": server.address, "port": 5432}
            for server in (cluster.pg1, cluster.pg2)
        }
        variables = {
            key.removeprefix("FAILOVERD_").lower(): text for key, text in environment.items()
        }
        assert variables == {k: str(v) for k, v in document.items() if not isinstance(v, dict)}
        assert set(environment) == ENVIRONMENT
    assert {argument for argument, _, _ in calls(lab)} == {"word"}
    assert "check" in {document["action"] for _, document, _ in calls(lab)}
    # The daemon's secrets are not passed to the command.
    assert all("PASS" not in key for _, _, environment in calls(lab) for key in environment)
    cluster.wait_until(
        lambda: "leading to pg2" in lab.monitor.failoverd("report", "--full").stdout, 15,
        "its output is in the report",
    )  # fmt: skip
    assert "not yet" in lab.monitor.failoverd("report", "--full").stdout
