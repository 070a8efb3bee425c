"""Passing options to a fence agent, parsed by the standard fence-agents library."""

from pathlib import Path

import pytest

from failoverd.config.models import Agent
from failoverd.core.facts.values import NodeName
from failoverd.transport.fence_agent import act
from tests.cluster.harness.servers import monotonic

pytestmark = pytest.mark.long

LIBRARY = Path("/usr/share/fence/fencing.py")
AGENT = """#!/usr/bin/python3
import sys
sys.path.append("/usr/share/fence")
import fencing
options = fencing.process_input(["ipaddr", "login", "passwd", "no_password"])
print([options["--username"], options["--password"]])
"""


@pytest.mark.skipif(not LIBRARY.exists(), reason="no fence agents here")
@pytest.mark.parametrize("word", ["plain", '"quoted"', "with blanks  ", '"', '""', 'a="b" '])
async def test_option_values_reach_the_agent_unchanged(tmp_path, monkeypatch, word):
    program = tmp_path / "agent"
    program.write_text(AGENT)
    program.chmod(0o755)
    monkeypatch.setenv("WORD", f"secret {word}")
    secrets = {"password": {"env": "WORD"}}
    agent = Agent(path=str(program), options={"username": word}, secrets=secrets)
    run = await act(agent, "status", NodeName("pg1"), monotonic)
    assert run.exit_status == 0, run.output
    assert run.output == str([word, "***"])


async def test_missing_secret_file_is_reported_and_the_agent_is_not_run(tmp_path):
    secrets = {"password": {"file": str(tmp_path / "gone")}}
    agent = Agent(path="/bin/true", secrets=secrets)
    run = await act(agent, "off", NodeName("pg1"), monotonic)
    assert run.exit_status is None
    assert f"the fence agent could not be run: {tmp_path}/gone cannot be read" in run.output
