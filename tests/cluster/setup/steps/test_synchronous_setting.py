"""`setup --undo` clears failoverd's `synchronous_standby_names` on a real server."""

import pytest

from failoverd.demo import postgres
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.steps.synchronous import SETTING, clearing_step, synchronous_steps
from tests.cluster.harness import servers

pytestmark = pytest.mark.long

VALUE = 'ANY 1 ("pg2", "failoverd_keeper_0123abcd")'


def member_of(primary):
    server = Server(
        str(primary.data_dir), str(primary.binaries.directory), primary.port,
        str(primary.socket_dir), primary.data_dir.owner(), superuser="postgres",
        sql={"synchronous": VALUE},
    )  # fmt: skip
    return Member("pg1", Found(Shell(""), "pg1", (server,)), server)


@pytest.mark.parametrize("has_own_value", [False, True])
def test_commits_stop_waiting_and_an_empty_value_stays_only_to_mask_another(primary, has_own_value):
    if has_own_value:
        with (primary.data_dir / "postgresql.conf").open("a") as file:
            file.write(f"{SETTING} = 'this_very_node'\n")
    postgres.sql(primary, f"alter system set {SETTING} = '{VALUE}'")
    postgres.sql(primary, "select pg_reload_conf()")
    servers.wait_until(lambda: postgres.sql(primary, f"show {SETTING}") == VALUE, "it applies")
    member = member_of(primary)
    result = Shell("").run(clearing_step(member, VALUE, is_managed=False).take_back)
    assert result.status == 0, result
    postgres.sql(primary, "create table committed ()")
    assert (SETTING in (primary.data_dir / "postgresql.auto.conf").read_text()) == has_own_value


@pytest.mark.campaign
def test_steps_fail_if_the_server_ignores_the_reload(primary):
    postgres.sql(primary, f"alter system set {SETTING} = '{VALUE}'; select pg_reload_conf()")
    servers.wait_until(lambda: postgres.sql(primary, f"show {SETTING}") == VALUE, "it applies")
    with (primary.data_dir / "postgresql.conf").open("a") as file:
        file.write("not valid at all\n")
    (removal,) = synchronous_steps([member_of(primary)], ["pg2"])
    clearing = clearing_step(member_of(primary), VALUE, is_managed=False)
    for result in map(Shell("").run, (removal.act, clearing.take_back)):
        assert (result.status, "has not applied the setting" in result.complaint) == (1, True)
