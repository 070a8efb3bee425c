"""A real Prometheus that scrapes the daemon and evaluates the shipped alert rules."""

import json
import re
import signal
import subprocess
import sys
import time
from typing import Self
from urllib.parse import urlencode

from tests.lab.harness.hosts.host import UNPRIVILEGED, signal_all
from tests.lab.harness.hosts.monitor import LISTEN_ADDRESS, LISTEN_PORT, Monitor
from tests.support.monitored import RULES

PORT = 9090
CONFIG = f"""
global: {{scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}}
scrape_configs:
  - job_name: failoverd
    static_configs: [{{targets: ["{LISTEN_ADDRESS}:{LISTEN_PORT}"]}}]
rule_files: [/etc/failoverd/failoverd.rules.yml]
"""
ASK = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1], timeout=5).read().decode())"


def hurried(rules: str) -> str:
    """Return the rules with their durations shortened to seconds and nothing else changed."""
    return re.sub(r"\[\d+m\]", "[15s]", re.sub(r"\b(for|interval): \w+", r"\1: 1s", rules))


class Prometheus:
    """A running Prometheus. Use it as a context manager, which kills it on exit."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        monitor.private_file("prometheus.yml", CONFIG)
        monitor.private_file("failoverd.rules.yml", hurried(RULES.read_text()))
        self._process: subprocess.Popen[str] = monitor.spawn(
            [
                "prometheus",
                "--config.file=/etc/failoverd/prometheus.yml",
                "--storage.tsdb.path=/var/lib/failoverd/prometheus",
                f"--web.listen-address=127.0.0.1:{PORT}",
                "--log.level=error",
            ],
            user=UNPRIVILEGED,
        )
        monitor.wait_until(self._scrapes, 30, "Prometheus scrapes failoverd", interval_s=0.3)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        signal_all(self._monitor, "prometheus", signal.SIGKILL)
        self._process.communicate()

    def ask(self, path: str) -> dict:
        """Return the `data` of an API response, or an empty dict if the request fails."""
        try:
            url = f"http://127.0.0.1:{PORT}/api/v1/{path}"
            body = self._monitor.run_in_network([sys.executable, "-I", "-c", ASK, url])
        except AssertionError:
            return {}
        return json.loads(body)["data"]

    def _scrapes(self) -> bool:
        data = self.ask("query?query=failoverd_build_info")
        return bool(data.get("result"))

    def drawn(self, query: str) -> list[dict[str, str]]:
        """Return the labels of each series that the query yields over the last five minutes."""
        now = time.time()
        parameters = {"query": query, "start": now - 300, "end": now, "step": 1}
        return [
            series["metric"]
            for series in self.ask(f"query_range?{urlencode(parameters)}")["result"]
        ]

    def firing(self) -> set[str]:
        """Return the names of the alerts that are firing."""
        return {
            alert["labels"]["alertname"]
            for alert in self.ask("alerts").get("alerts", [])
            if alert["state"] == "firing"
        }


class BootedPrometheus(Prometheus):
    """Evaluates the rules unchanged, in the network namespace of a monitor that runs systemd."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        config = monitor.directory / "prometheus.yml"
        config.write_text(CONFIG.replace("/etc/failoverd/failoverd.rules.yml", str(RULES)))
        command = [
            "prometheus",
            f"--config.file={config}",
            f"--storage.tsdb.path={monitor.directory / 'prometheus'}",
            f"--web.listen-address=127.0.0.1:{PORT}",
            "--log.level=error",
        ]
        self._process = subprocess.Popen(monitor.argv_in_network(command), text=True)
        try:
            monitor.wait_until(self._scrapes, 30, "Prometheus scrapes failoverd", interval_s=0.3)
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def active(self) -> set[str]:
        """Return the names of the alerts whose condition holds, whether or not they fire yet."""
        return {alert["labels"]["alertname"] for alert in self.ask("alerts")["alerts"]}
