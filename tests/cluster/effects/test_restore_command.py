"""`setup` and the daemon remove Barman's option --partial from restore_command."""

import subprocess

import pytest

from failoverd.core.facts.derived import Derived
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import Refresh
from failoverd.core.state.results import Refreshed
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from failoverd.host_program.status_query import CATALOGS
from failoverd.setup.steps.restore_command import restore_command_steps
from failoverd.setup.steps.steps import DONE, TO_DO, server_arguments
from failoverd.text import sql_literal
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import wait_until
from tests.cluster.harness.waiting_commits import sql_probe
from tests.support.inspected_hosts import pair

pytestmark = pytest.mark.campaign

PARTIAL = "barman-wal-restore -P 'a\\b' main %f %p || barman get-wal --partial main %f >%p"
CORRECTED = "barman-wal-restore 'a\\b' main %f %p || barman get-wal main %f >%p"


def wait_for_command(server, command):
    wait_until(lambda: postgres.sql(server, "show restore_command;") == command, "it is reloaded")


@pytest.fixture
def restoring(primary):
    change = f"alter system set restore_command = {sql_literal(PARTIAL)}; select pg_reload_conf();"
    postgres.sql(primary, change)
    wait_for_command(primary, PARTIAL)
    return primary


async def test_daemon_finds_and_removes_the_option(restoring):
    as_anybody = f"create role ann; set role ann; select fetches_partial_wal from ({CATALOGS}) c;"
    assert postgres.sql(restoring, as_anybody) == "t"
    effect = Refresh(NodeName(restoring.name), Epoch(7), Derived.RESTORE_COMMAND, 0)
    async with sql_probe(restoring) as poll:
        assert (await poll()).fetches_partial_wal
        for _ in range(2):
            assert isinstance(await perform(effect, effect_context(restoring)), Refreshed)
            wait_for_command(restoring, CORRECTED)
        assert not (await poll()).fetches_partial_wal


def test_setup_removes_the_option(restoring):
    member = pair({"restores_from_barman": True})[0]
    (step,) = restore_command_steps(member)
    local = {
        "owner": restoring.data_dir.owner(), "bin_dir": str(restoring.binaries.directory),
        "socket_dir": str(restoring.socket_dir), "port": str(restoring.port),
        "data_dir": str(restoring.data_dir),
    }  # fmt: skip
    assert local.keys() <= server_arguments(member).keys()
    step.arguments.update(local)

    def run(script):
        return subprocess.run(["sh"], input=script, text=True, check=False).returncode

    assert [run(step.look), run(step.act), run(step.look)] == [TO_DO, 0, DONE]
    wait_for_command(restoring, CORRECTED)
