"""The shipped alerting files in a real Prometheus and Alertmanager, with a webhook receiver.

Everything listens on loopback. Time passes `SPEED` times faster: every duration in the two files
is divided by that, and recordings are replayed that much faster.
"""

import contextlib
import functools
import json
import re
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import yaml

from tests.lab.harness.checks.metrics_recording import Recording
from tests.support.monitored import ALERTMANAGER, MATCHER, RULES, SELECTOR
from tests.support.waiting import NotYetError, wait_until

SPEED = 10
SCRAPE_S = 10
"""The scrape interval that docs/monitoring.md recommends."""
BEFORE_S, AFTER_S = 60, 11 * 60
"""How long a replay runs before an event and after it. Some alerts resolve after ten minutes."""
DURATION = re.compile(r"(for: |interval: |wait: |offset |\[|(?<=m):)(\d+)([smh])\b")


def accelerated(text: str) -> str:
    """Return the file with each duration divided by `SPEED`."""

    def divide(match: re.Match[str]) -> str:
        seconds = int(match[2]) * {"s": 1, "m": 60, "h": 3600}[match[3]]
        return f"{match[1]}{seconds * 1000 // SPEED}ms"

    return DURATION.sub(divide, text)


def _free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


def call(url: str, document: object = None) -> Any:
    """Get the URL, or post the document to it, and return the JSON reply if there is one."""
    body = None if document is None else json.dumps(document).encode()
    request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            request, timeout=10
        ) as reply:
            return json.loads(reply.read() or "null")
    except OSError as error:
        raise NotYetError(str(error)) from error


@contextlib.contextmanager
def _serving(program: str, directory: Path, config: object, *options: str) -> Iterator[str]:
    """Run the program with that configuration, and yield its address."""
    file, address = directory / f"{program}.yml", _free_address()
    file.write_text(yaml.safe_dump(config))
    command = [program, f"--config.file={file}", f"--web.listen-address={address}", *options]
    with subprocess.Popen([*command, "--log.level=warn"]) as process:
        try:
            yield address
        finally:
            process.kill()


@contextlib.contextmanager
def alertmanager(directory: Path, webhook: str = "") -> Iterator[str]:
    """Run Alertmanager, and yield its address. Each receiver posts to `webhook`, if given."""
    config = yaml.safe_load(accelerated(ALERTMANAGER.read_text()))
    for receiver in config["receivers"] if webhook else ():
        receiver["webhook_configs"] = [{"url": webhook}]
    options = f"--storage.path={directory / 'alertmanager'}", "--cluster.listen-address="
    with _serving("prometheus-alertmanager", directory, config, *options) as address:
        wait_until(lambda: call(f"http://{address}/api/v2/status"), 30, "Alertmanager answers")
        yield address


@dataclass(frozen=True)
class Delivery:
    after_s: float
    """The seconds of replayed time since the event began."""
    receiver: str
    alert: str
    severity: str
    is_firing: bool
    summaries: tuple[str, ...]
    team: str | None
    """A label of the scraped target."""


def _reduced(recording: Recording, cluster: str) -> Recording:
    """Return the recording with only the series that the rules use, and that cluster name.

    A scrape must be answered within a second, also on a busy machine.
    """
    patterns = ["process_start_time_seconds "]
    for name, matchers in set(SELECTOR.findall(RULES.read_text())):
        values = [value for _, relation, value in MATCHER.findall(matchers) if relation == "="]
        required = "".join(f'(?=.*="{value}")' for value in values)
        patterns.append(rf"{name}\b{required}")
    is_used = functools.cache(re.compile("|".join(patterns)).match)

    def reduce(metrics: str) -> str:
        text = "".join(filter(is_used, metrics.splitlines(keepends=True)))
        return text.replace('cluster="main"', f'cluster="{cluster}"')

    return replace(
        recording, scrapes=[(at, text and reduce(text)) for at, text in recording.scrapes]
    )


class _Replay(ThreadingHTTPServer):
    """Serves each recording as a daemon of its own, and receives the notifications."""

    request_queue_size = 100

    def __init__(self, recordings: Mapping[str, Recording]) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.recordings = {name: _reduced(recordings[name], name) for name in recordings}
        self.deliveries: dict[str, list[Delivery]] = {name: [] for name in recordings}
        self.started_at: float | None = None

    def handle_error(self, *_: object) -> None:
        """Print one line, because tracebacks would make a busy machine miss the next scrape too."""
        print(f"A request failed after {self.seconds:.0f} s: {sys.exc_info()[1]!r}")  # noqa: T201

    @property
    def seconds(self) -> float:
        elapsed_s = 0.0 if self.started_at is None else time.monotonic() - self.started_at
        return elapsed_s * SPEED - BEFORE_S


class _Handler(BaseHTTPRequestHandler):
    server: _Replay
    protocol_version = "HTTP/1.1"  # Prometheus keeps its connections.
    wbufsize = -1

    def do_GET(self) -> None:
        name = self.path.removeprefix("/")
        metrics = self.server.recordings[name].at(self.server.seconds)
        self._reply(200 if metrics else 503, metrics or "")

    def do_POST(self) -> None:
        document = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        labels, alerts = document["commonLabels"], document["alerts"]
        delivery = Delivery(
            round(self.server.seconds),
            document["receiver"],
            labels["alertname"],
            labels["severity"],
            document["status"] == "firing",
            tuple(alert["annotations"]["summary"] for alert in alerts),
            labels.get("team"),
        )
        for instance in {alert["labels"]["instance"] for alert in alerts}:
            self.server.deliveries[instance.removeprefix("monitor-")].append(delivery)
        self._reply(200, "")

    def _reply(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        pass


def _prometheus_config(rules: Path, replay: _Replay, alertmanager_address: str) -> dict[str, Any]:
    daemons = [
        {
            "targets": [f"127.0.0.1:{replay.server_port}"],
            "labels": {"instance": f"monitor-{name}", "team": "db", "__metrics_path__": f"/{name}"},
        }
        for name in replay.recordings
    ]
    return {
        "global": {"scrape_interval": f"{SCRAPE_S * 1000 // SPEED}ms"},
        "scrape_configs": [{"job_name": "failoverd", "static_configs": daemons}],
        "rule_files": [str(rules)],
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": [alertmanager_address]}]}]},
    }


def deliveries(recordings: Mapping[str, Recording], directory: Path) -> dict[str, list[Delivery]]:
    """Replay all recordings at once, and return the notifications that each one has caused."""
    rules = directory / RULES.name
    rules.write_text(accelerated(RULES.read_text()))
    options = (
        f"--storage.tsdb.path={directory / 'prometheus'}",
        f"--rules.alert.resend-delay={60 // SPEED}s",
    )
    with contextlib.ExitStack() as stack:
        replay = stack.enter_context(_Replay(recordings))
        threading.Thread(target=replay.serve_forever).start()
        stack.callback(replay.shutdown)
        manager = stack.enter_context(
            alertmanager(directory, f"http://127.0.0.1:{replay.server_port}/")
        )
        config = _prometheus_config(rules, replay, manager)
        address = stack.enter_context(_serving("prometheus", directory, config, *options))

        def is_connected() -> bool:
            scraped = call(f"http://{address}/api/v1/query?query=failoverd_build_info")["data"]
            managers = call(f"http://{address}/api/v1/alertmanagers")["data"]
            return len(scraped["result"]) == len(recordings) and managers["activeAlertmanagers"]

        wait_until(is_connected, 60, "Prometheus scrapes and has an Alertmanager", interval_s=0.5)
        replay.started_at = time.monotonic()
        end_s = max(recording.length_s for recording in recordings.values()) + AFTER_S
        wait_until(lambda: replay.seconds > end_s, end_s, "the replay ends", interval_s=1)
        return replay.deliveries
