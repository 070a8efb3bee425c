"""`priority: 0` is accepted with a warning, because it means "never" in other tools."""

import pytest
from click.testing import CliRunner

from failoverd.cli import context
from failoverd.cli.main import cli
from failoverd.config.load import load
from failoverd.config.pitfalls import pitfalls
from failoverd.config.policy import to_policy

TEXT = """\
clusters:
  main:
    nodes:
      pg1: {host: 127.0.0.2}
      pg2:
        host: 127.0.0.3
        priority: %s
"""


def written(tmp_path, priority):
    file = tmp_path / "config.yaml"
    file.write_text(TEXT % priority)
    return file, load(file, check_files=False)


def test_zero_priority_warns_with_its_line_and_keeps_its_meaning(tmp_path):
    file, configuration = written(tmp_path, 0)
    (warning,) = pitfalls(configuration, file)
    assert warning.startswith(f"{file}:7:")
    assert "write `never`" in warning
    assert not to_policy(configuration.clusters["main"]).nodes["pg2"].never


@pytest.mark.parametrize("priority", [1, "never"])
def test_other_priorities_do_not_warn(tmp_path, priority):
    file, configuration = written(tmp_path, priority)
    assert pitfalls(configuration, file) == []


def test_reload_prints_the_warning(tmp_path, monkeypatch):
    file, _ = written(tmp_path, 0)
    monkeypatch.setattr(context, "ask", lambda *_: (200, {"ok": True, "clusters": []}))
    run = CliRunner().invoke(cli, ["-c", str(file), "--socket", str(tmp_path / "s"), "reload"])
    assert run.exit_code == 0
    assert f"WARNING: {file}:7:" in run.stderr
