"""Reads what failoverd reports about connections from the application's side."""

import json
from typing import Any

from tests.lab.harness.hosts.monitor import CLUSTER
from tests.lab.harness.hosts.server import APPLICATION_PASSWORD, APPLICATION_ROLE, DATABASE
from tests.lab.harness.lab import Lab

CHECKS = ("end_to_end", "redirect_to_node", "application", "application_login")


def application(lab: Lab, host: str, database: str = DATABASE, more: str = "") -> dict[str, Any]:
    """Return an `application` section for the lab's application role."""
    lab.monitor.private_file("application", APPLICATION_PASSWORD + "\n")
    return {
        "connection": f"host={host} dbname={database} user={APPLICATION_ROLE} {more}",
        "password": {"file": "/etc/failoverd/application"},
        "query": "select count(*) from ledger",
    }


def complaints(lab: Lab) -> dict[tuple[str, str], str]:
    """Run `failoverd check`, and return the failed end-to-end checks by name and node."""
    output = lab.monitor.failoverd("check", "--json", check=False, timeout_s=100).stdout
    checks = json.loads(output)["clusters"][CLUSTER]["checks"]
    assert any(check["check"] in CHECKS for check in checks), checks
    return {
        (check["check"], check["node"]): f"{check['verdict']}: {check['sentence']} {check['fix']}"
        for check in checks
        if check["check"] in CHECKS and check["verdict"] != "pass"
    }


def wait_for_result(lab: Lab, target: str | None, result: str, primary: str) -> str:
    """Wait for a target's result, or the application's if `target` is None. Return its text."""

    def sentence() -> str:
        status = lab.monitor.status()
        if status.get("primary") != primary:
            return ""
        results = status["end_to_end"]
        current = results["application"] if target is None else results["targets"][target]
        return current["sentence"] if current["result"] == result else ""

    return lab.monitor.wait_until(sentence, 60, f"{target} is {result}", interval_s=0.2)


def wait_for_report(lab: Lab, text: str) -> str:
    """Wait until the last incident's full report contains the text, and return the report."""

    def report() -> str:
        number = lab.monitor.status()["last_incident"]["id"]
        content = (lab.monitor.state / "reports" / f"{CLUSTER}-{number}.md").read_text()
        return content if text in content else ""

    return lab.monitor.wait_until(report, 30, f"the report says {text!r}", interval_s=0.2)
