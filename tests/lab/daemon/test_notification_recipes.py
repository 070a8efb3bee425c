"""The manual's recipes for Slack and Alertmanager, run with the real jq, curl and amtool."""

from __future__ import annotations

import json
import subprocess

import pytest
import yaml

from tests.support import monitored
from tests.support.notifications import SAID, hook, next_of, telling
from tests.support.written import block

pytestmark = pytest.mark.lab


async def test_slack_script_posts_the_notification_as_text(tmp_path):
    script, settings = tmp_path / "failoverd-slack", tmp_path / "slack"
    paths = {"/etc/failoverd/slack": str(settings)}
    script.write_text(block("monitoring.md", "hooks.slack.com", __file__, **paths))
    script.chmod(0o755)
    destination = {"command": {"argv": [str(script)]}}
    async with hook([]) as (url, requests), telling([destination], tmp_path) as notifications:
        settings.write_text(f'url = "{url}"\nnoproxy = "*"\n')
        notifications.note({**SAID, "sentence": 'pg1 is "down".', "advice": "failoverd status"})
        _, headers, body = await next_of(requests)
    assert headers["Content-Type"] == "application/json"
    assert json.loads(body) == {"text": 'main: pg1 is "down". failoverd status'}


def test_alertmanager_route_sends_exactly_the_critical_alerts_to_the_person_on_call(tmp_path):
    route = yaml.safe_load(block("monitoring.md", "receiver: on-call", __file__))
    file = tmp_path / "alertmanager.yml"
    file.write_text(
        yaml.safe_dump({**route, "receivers": [{"name": "default"}, {"name": "on-call"}]})
    )
    for rule in monitored.alerts():
        severity = rule["labels"]["severity"]
        labels = [f"alertname={rule['alert']}", f"severity={severity}"]
        command = ["amtool", "config", "routes", "test", f"--config.file={file}", *labels]
        receiver = subprocess.check_output(command, text=True).strip()
        assert receiver == ("on-call" if severity == "critical" else "default"), rule["alert"]
