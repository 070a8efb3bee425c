"""Collect the daemon's notifications in a file."""

import json

from tests.lab.harness.lab import Lab

NOTIFY = [{"command": {"argv": ["/bin/sh", "-c", "{ cat; echo; } >>/var/lib/failoverd/notices"]}}]


def notified(lab: Lab, kind: str = "") -> list[str]:
    """Return the sentences of the delivered notifications: all, or those of one kind."""
    file = lab.monitor.state / "notices"
    notices = map(json.loads, file.read_text().splitlines() if file.exists() else [])
    return [notice["sentence"] for notice in notices if kind in ("", notice["kind"])]
