"""`setup --undo` drops the monitoring role from a real server."""

import re
from dataclasses import replace

import pytest

from failoverd.config.grants import verifier
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record_entry import entry_of
from failoverd.setup.record.undo_steps import Result, undo_entry
from failoverd.setup.steps.steps import monitoring_role, synchronous_privileges

pytestmark = pytest.mark.long


def member_of(primary, major):
    server = Server(
        str(primary.data_dir), str(primary.binaries.directory), primary.port,
        str(primary.socket_dir), primary.data_dir.owner(), superuser="postgres",
        sql={"passwords": {}, "version": major * 10000},
    )  # fmt: skip
    return Member("pg1", Found(Shell(""), "pg1", (server,)), server)


@pytest.mark.parametrize("major", [14, 15], ids=["before a major upgrade", "by 0.5.0"])
def test_role_is_dropped_despite_privileges_that_a_later_setup_has_granted(primary, major):
    major = min(major, primary.binaries.major)
    role = monitoring_role(member_of(primary, major), "Mon'itor", verifier("secret"))
    opposite = re.sub(r"revoke [^;]*file_settings[^;]*;", "", role.arguments["opposite"])
    role = replace(role, arguments={**role.arguments, "opposite": opposite})
    later = synchronous_privileges(member_of(primary, primary.binaries.major), "Mon'itor")
    for step in (role, *later):
        result = Shell("").run(step.act)
        assert result.status == 0, result
    undone = undo_entry(entry_of(role, ""), [Shell("")])
    assert undone.result is Result.UNDONE, undone.reason
