"""A redirect target that runs an operator's command, with an optional check."""

import json

import pytest

from failoverd.core.state.results import EffectFailed, Redirected
from failoverd.effects.redirect.redirect import look_at
from tests.support.builders import PG2
from tests.support.fake_targets import WAY, led, world
from tests.support.redirect_command import own


async def test_command_receives_context_in_environment_and_as_json(tmp_path):
    text = f'env >{tmp_path}/env; cat >{tmp_path}/json; echo "moved with $1"'
    result = await led(own(tmp_path, text))
    assert isinstance(result, Redirected)
    assert result.evidence.sentence.endswith("succeeded")
    assert [run.output for run in result.evidence.runs] == ["moved with ***"]
    assert "word" not in repr(result.evidence)
    environment = dict(line.split("=", 1) for line in (tmp_path / "env").read_text().splitlines())
    assert environment["FAILOVERD_PRIMARY"] == "pg2"
    assert environment["FAILOVERD_ACTION"] == "redirect"
    assert environment["FAILOVERD_HOST"] == "192.0.2.12"
    assert environment["FAILOVERD_EPOCH"] == "3"
    assert "VIRTUAL_ENV" not in environment
    document = json.loads((tmp_path / "json").read_text())
    assert document["nodes"]["pg1"] == {"host": "192.0.2.11", "port": 5432}
    assert document["cluster"] == "main"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("echo no; exit 3", "exited with status 3: no"),
        ("exec sleep 600", "did not finish: timed out after 0.3 s and was killed"),
    ],
)
@pytest.mark.long
async def test_failing_or_hanging_command_fails_redirect(tmp_path, text, why):
    result = await led(own(tmp_path, text, timeout_s=0.3 if "sleep" in text else 5.0))
    assert isinstance(result, EffectFailed)
    assert why in result.evidence.sentence


async def test_command_is_probed_only_if_check_is_enabled(tmp_path):
    assert await look_at(WAY, world(own(tmp_path, "exit 0"))) is None
    text = f"[ $FAILOVERD_ACTION = redirect ] && touch {tmp_path}/done; [ -e {tmp_path}/done ]"
    target = own(tmp_path, text, check=True)
    before = await look_at(WAY, world(target))
    assert before is not None
    assert before.look.ok
    assert not before.points_at
    assert isinstance(await led(target), Redirected)
    after = await look_at(WAY, world(target))
    assert after is not None
    assert after.leads_to(PG2)
