"""A team whose templates own config.yaml and pg_hba.conf, and who change them only as told."""

import json
from collections.abc import Sequence
from typing import Any

import yaml

from tests.lab.harness.hosts.host import Host
from tests.lab.harness.hosts.monitor import CONFIG
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.operators.newcomer import DEBIANS_HBA

REJECT = "host all all all reject"


def run_json(monitor: Host, command: str, status: int = 0) -> dict[str, Any]:
    """Run a failoverd command with --yes and --json. Its messages are returned as `text`."""
    result = monitor.failoverd(*command.split(), "--yes", "--json", check=False, timeout_s=280)
    with (monitor.directory.parent / "operator.txt").open("a") as log:
        log.write(f"$ failoverd {command}\n{result.stderr}{result.stdout}\n")
    assert result.returncode == status, result.stderr
    return {**json.loads(result.stdout), "text": result.stderr}


class Team:
    """Renders the same rules for every host, in a style of its own and without any reload."""

    def __init__(self, monitor: Host, hba_file: str) -> None:
        self.monitor, self.hba_file = monitor, hba_file
        self.configuration: dict[str, Any] = {}
        self.own_rules = DEBIANS_HBA
        self.rules: list[str] = []
        self._written: dict[tuple[Host, str], str] = {}

    def is_refused(self, command: str) -> list[dict[str, Any]]:
        """Return the lines for which a command asks, after checking that it changed nothing."""
        report = run_json(self.monitor, command, 1)
        assert report["changed"] is False, report["text"]
        assert "lines" in report, report["text"]
        for entry in report["lines"]:
            for line in (entry["place"], *entry["add"], *entry["remove"]):
                assert line in report["text"]
        self.assert_untouched()
        return report["lines"]

    def runs(self, command: str) -> dict[str, Any]:
        report = run_json(self.monitor, command)
        self.assert_untouched()
        return report

    def undoes(self) -> None:
        self.monitor.failoverd("setup", "--undo", "--yes", timeout_s=200)
        self.assert_untouched()

    def adopt(self, lines: Sequence[dict[str, Any]], servers: Sequence[DatabaseHost]) -> None:
        """Put the lines into the templates, and render those."""
        for entry in lines:
            if entry["file"] == "pg_hba.conf":
                add, remove = (
                    [line.replace('"', "") for line in entry[k]] for k in ("add", "remove")
                )
                kept = [rule for rule in self.rules if rule not in (*add, *remove)]
                self.rules = [*reversed(add), *kept]
                continue
            section = self.configuration
            for key in filter(None, entry["place"].split(".")):
                section = section[key]
            section.update(yaml.safe_load("\n".join(entry["add"])) or {})
            for line in entry["remove"]:
                del section[line.removesuffix(":")]
        self.render(servers)

    def render(self, servers: Sequence[DatabaseHost]) -> None:
        if self.configuration:
            self._write(self.monitor, CONFIG, f"# Managed\n{yaml.safe_dump(self.configuration)}")
        rules = "".join("\t  ".join(rule.split()) + "  # failover\n" for rule in self.rules)
        for server in servers:
            text = f"# Managed for {server.name}\n{self.own_rules}{rules}{REJECT}\n"
            self._write(server, self.hba_file, text)

    def _write(self, host: Host, path: str, text: str) -> None:
        host.run(["sh", "-c", 'cat >"$0" && sync "$0"', path], input=text)
        self._written[host, path] = text

    def assert_untouched(self) -> None:
        for (host, path), text in self._written.items():
            assert host.run(["cat", path]).stdout == text, f"{path} on {host.name} was changed"
