"""`setup --undo` drops the monitoring role from a real server."""

import re
from dataclasses import replace

import pytest

from failoverd.config.grants import verifier
from failoverd.demo import postgres
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record import Record
from failoverd.setup.steps.steps import monitoring_role, synchronous_privileges
from tests.compatibility import setup_record
from tests.support.releases import run_previous_release

pytestmark = pytest.mark.long


def member_of(primary):
    server = Server(
        str(primary.data_dir), str(primary.binaries.directory), primary.port,
        str(primary.socket_dir), primary.data_dir.owner(), superuser="postgres",
        sql={"passwords": {}, "version": primary.binaries.major * 10000},
    )  # fmt: skip
    return Member("pg1", Found(Shell(""), "pg1", (server,)), server)


@pytest.mark.parametrize("is_downgraded", [False, True])
def test_role_is_dropped_despite_privileges_that_a_later_setup_has_granted(
    primary, tmp_path, is_downgraded
):
    member, shell = member_of(primary), Shell("")
    role = monitoring_role(member, "Mon'itor", verifier("secret"))
    opposite = re.sub(r"select 'revoke .*\\gexec\n", "", role.arguments["opposite"])
    assert "file_settings" not in opposite
    role = replace(role, arguments={**role.arguments, "opposite": opposite})
    Record(shell, str(tmp_path)).add(role, "")

    for step in (role, *synchronous_privileges(member, "Mon'itor")):
        result = shell.run(step.act)
        assert result.status == 0, result
    record = Record(shell, str(tmp_path))
    record.save(record.made)

    if is_downgraded:
        run_previous_release(setup_record, "undo", tmp_path)
    else:
        setup_record.undo(tmp_path)
    assert postgres.sql(primary, "select count(*) from pg_roles where rolname ~ '^Mon';") == "0"
