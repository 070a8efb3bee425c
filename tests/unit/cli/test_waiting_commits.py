"""`reload` and `status` tell from the configuration that commits wait or will wait."""

import socket

import pytest
from click.testing import CliRunner

from failoverd.cli.main import cli
from failoverd.cli.waiting_commits import reload_warning
from failoverd.config.load import load
from tests.support.builders import PG1, healthy
from tests.support.config_files import SHORT, write
from tests.support.strict_pair import StrictPair


@pytest.mark.parametrize(
    ("mode", "has_standby", "warns"),
    [("strict", False, True), ("strict", True, False), ("managed", False, False)],
)
def test_removing_the_keeper_warns_if_it_is_the_last_receiver(mode, has_standby, warns, tmp_path):
    configuration = load(write(tmp_path, f"{SHORT}    synchronous: {mode}\n"), check_files=False)
    status = StrictPair().runs().runs(has_standby=has_standby).status
    assert bool(reload_warning(status, configuration)) is warns


@pytest.mark.long
@pytest.mark.parametrize(("is_hung", "verb"), [(False, "start"), (True, "restart")])
def test_status_without_a_daemon_names_the_safe_way_out_first(
    is_hung, verb, tmp_path_factory, monkeypatch
):
    async def hanging_primaries(*_):
        return {"main": healthy()(PG1, 0.0)}

    monkeypatch.setattr("failoverd.cli.waiting_commits.hanging_primaries", hanging_primaries)
    monkeypatch.setattr("failoverd.cli.waiting_commits.DAEMON_S", 0.05)
    monkeypatch.setattr("failoverd.cli.context.Context.statuses", lambda *_, **__: [])
    folder = tmp_path_factory.mktemp("hang")
    daemon = f"daemon: {{control_socket: {folder}/s}}\n"
    file = write(folder, f"{SHORT}    synchronous: strict\n{daemon}")
    with socket.socket(socket.AF_UNIX) as listener:
        if is_hung:
            listener.bind(f"{folder}/s")
            listener.listen()
        result = CliRunner().invoke(cli, ["-c", str(file), "--socket", f"{folder}/s", "status"])
    safe, _, lossy = result.stdout.splitlines()[0].partition("can lose: ")
    assert f"systemctl {verb} failoverd" in safe
    assert lossy.startswith("psql ")
