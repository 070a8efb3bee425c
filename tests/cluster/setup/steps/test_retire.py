"""`remove` stops the node's server, and no other process."""

import subprocess

import pytest

from failoverd.demo import postgres
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step

pytestmark = pytest.mark.long


def retire(server, prologue="", **more):
    arguments = {
        "data_dir": str(server.data_dir), "bin_dir": str(server.binaries.directory),
        "owner": server.data_dir.owner(), "unit": "", "debian_cluster": "", "detaches": "",
        **more,
    }  # fmt: skip
    result = Shell("").run(prologue + Step(server.name, "stop", Kind.RETIRE, arguments).act)
    assert result.status == 0, result


def leave_stale_pid_file(server, pid):
    """Crash the server, and give its PID to another process, as a boot may do."""
    postgres.kill(server)
    file = server.data_dir / "postmaster.pid"
    file.write_text(f"{pid}\n" + file.read_text().partition("\n")[2])


def test_running_server_is_stopped(primary):
    retire(primary)
    assert not (primary.data_dir / "postmaster.pid").exists()


@pytest.mark.parametrize("program", ["cat", "stat"])
def test_server_whose_process_cannot_be_inspected_is_stopped(primary, program):
    body = f'case "$*" in */proc/*) return 1 ;; esac; command {program} "$@"'
    retire(primary, f"{program}() {{ {body}; }}\n")
    assert not (primary.data_dir / "postmaster.pid").exists()


def test_other_program_with_the_stale_pid_is_not_signaled(primary):
    owner = primary.data_dir.stat().st_uid
    with subprocess.Popen(["sleep", "60"], user=owner, cwd=primary.data_dir.parent) as other:
        try:
            leave_stale_pid_file(primary, other.pid)
            retire(primary)
            assert other.poll() is None
        finally:
            other.kill()


def test_other_server_with_the_stale_pid_is_not_stopped(primary, standby):
    leave_stale_pid_file(primary, postgres.postmaster_pid(standby))
    retire(primary)
    assert postgres.sql(standby, "select 1") == "1"


@pytest.mark.parametrize(
    ("value", "stays"), [('ANY 1 ("pg1", "failoverd_keeper_0123abcd")', False), ("mine", True)]
)
def test_removed_standby_loses_only_failoverds_synchronous_standbys(standby, value, stays):
    postgres.sql(standby, f"alter system set synchronous_standby_names = '{value}'")
    retire(standby, detaches="yes", releases="yes")
    assert (value in (standby.data_dir / "postgresql.auto.conf").read_text()) == stays
