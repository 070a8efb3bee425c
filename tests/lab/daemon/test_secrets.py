"""No secret appears in failoverd's output, its report files or any command line."""

import json
from urllib.parse import quote

import pytest

from tests.lab.harness.clusters.quick import FIRST_FAILOVER
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.server import (
    APPLICATION_PASSWORD,
    MONITOR_PASSWORD,
    MONITOR_ROLE,
    REPLICATION_PASSWORD,
)

pytestmark = pytest.mark.lab

HOOK_SECRET, HOOK_TOKEN = "the hook's own word", "token-in-the-path-0f3a"
TELL = """#!/bin/sh
cat >>/var/lib/failoverd/told
echo >>/var/lib/failoverd/told
"""
NUMBER = str(FIRST_FAILOVER)
INCIDENT = f"/api/v1/clusters/main/incidents/{NUMBER}"
PATHS = (
    "/", "/metrics", "/readyz", "/healthz", "/api/v1/clusters", "/api/v1/clusters/main",
    "/api/v1/clusters/main/incidents", INCIDENT,
    f"{INCIDENT}?format=markdown&full=1",
    f"{INCIDENT}?format=svg", "/primary/pg1",
)  # fmt: skip
COMMANDS = (
    ("status",), ("status", "--json"), ("history",), ("report", NUMBER, "--full"),
    ("report", NUMBER, "--json"), ("report", NUMBER, "--svg"), ("check",), ("check", "--direct"),
    ("switchover", "--dry-run", "--verbose"), ("failover", "--dry-run", "--verbose"),
    ("schema",), ("reload",), ("pause",), ("resume",),
    ("grants", "--password-file", "/etc/failoverd/password"),
)  # fmt: skip


def secrets(lab):
    """Return every secret of the lab, in each encoding in which it could leak."""
    key = (lab.monitor.etc / "id_ed25519").read_text().splitlines()[1:-1]
    words = (MONITOR_PASSWORD, REPLICATION_PASSWORD, APPLICATION_PASSWORD, HOOK_SECRET, HOOK_TOKEN)
    forms = [
        form
        for word in words
        for form in (word, quote(word), json.dumps(word)[1:-1], word.replace("'", "''"),
                     word.replace("'", "\\'"))
    ]  # fmt: skip
    return {*forms, *key}


def found_in(wanted, outputs):
    """Return the place and first four characters of each leak, but never the whole secret."""
    return [(where, word[:4]) for where, text in outputs.items() for word in wanted if word in text]


def arguments(lab):
    """Return the command lines that any user on these hosts could read."""
    return {
        f"argv of {host.name}": "\n".join(process.command for process in host.processes())
        for host in (lab.monitor, *lab.servers)
    }


def files_for_people(lab):
    """Return all files in the state directory except the journal, which is the daemon's own."""
    return {
        str(file.relative_to(lab.monitor.state)): file.read_text(errors="replace")
        for file in lab.monitor.state.rglob("*")
        if file.is_file() and not file.name.startswith("journal.sqlite3")
    }


@pytest.mark.campaign
@pytest.mark.timeout(300)  # The test runs every failoverd command.
def test_no_secret_is_in_any_output(lab):
    lab.monitor.private_file("hook-secret", HOOK_SECRET + "\n")
    lab.monitor.private_file("hook", f"http://127.0.0.1:9/{HOOK_TOKEN}\n")
    lab.monitor.private_file("tell", TELL, mode=0o700)
    notify = [
        {
            "webhook": {
                "url_secret": {"file": "/etc/failoverd/hook"},
                "secret": {"file": "/etc/failoverd/hook-secret"},
            }
        },
        {"command": {"argv": ["/etc/failoverd/tell"]}},
    ]
    cluster = planned(lab, daemon={"notify": notify, "log": {"format": "json", "level": "debug"}})
    wanted = secrets(lab)
    outputs = arguments(lab)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    outputs = {f"{where} in the failover": text for where, text in arguments(lab).items()} | outputs
    wait_until_all_stream(cluster)
    lab.monitor.failoverd("ack")
    for words in COMMANDS:
        result = lab.monitor.failoverd(*words, check=False)
        outputs[" ".join(words)] = result.stdout + result.stderr
    for path in PATHS:
        outputs[path] = lab.monitor.fetch(path)[1]
    cluster.wait_until((lab.monitor.state / "told").exists, 15, "the notify command has run")
    # A wrong password makes the server return an authentication error.
    cluster.pg2.sql(f"alter role {MONITOR_ROLE} password 'other'")
    lab.monitor.failoverd("reload")
    cluster.wait_until(
        lambda: cluster.status().get("diagnosis") == "misconfigured", 30, "it is misconfigured"
    )
    outputs["status at last"] = lab.monitor.failoverd("status", "--json").stdout
    outputs |= files_for_people(lab)
    outputs["log"] = "\n".join(daemon.log_text for daemon in lab.monitor.daemons)
    assert "could not notify webhook" in outputs["log"]
    kinds = [json.loads(line)["kind"] for line in outputs["told"].splitlines() if line]
    assert kinds[:2] == ["begun", "succeeded"]
    assert len(outputs["/"]) > 1000
    assert (lab.monitor.directory / "run/control.sock.secrets").stat().st_mode & 0o077 == 0
    assert f"main-{NUMBER}.md" in "".join(outputs)
    assert found_in(wanted, outputs) == []
    assert found_in(wanted, {"a leak": f"password={MONITOR_PASSWORD}"}) != []
