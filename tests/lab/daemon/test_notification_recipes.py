"""The manual's recipe for Slack, run with the real jq and curl."""

import json

import pytest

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
