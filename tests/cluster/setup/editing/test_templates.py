"""Setup makes a real server load the rules that a template has written."""

import pytest

from failoverd.demo import postgres
from failoverd.setup.editing.missing_lines import HBA
from failoverd.setup.editing.templates import Templates
from failoverd.setup.execution.run_steps import what_is_left
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.steps.step_kinds import Kind
from tests.cluster.harness import servers

pytestmark = pytest.mark.long


@pytest.mark.parametrize("changed", ["pg_hba.conf", "users"])
def test_change_of_any_file_with_rules_needs_a_reload(primary, changed):
    hba, shell = primary.data_dir / "pg_hba.conf", Shell("")
    server = Server(
        str(primary.data_dir), str(primary.binaries.directory), primary.port,
        str(primary.socket_dir), primary.data_dir.owner(), superuser="postgres",
        sql={"hba_file": str(hba), "system_identifier": "7"},
    )  # fmt: skip
    member = Member("pg1", Found(shell, "pg1", (server,)), server)

    def reloads():
        steps = [s for s in Templates([HBA]).host_steps([member]) if s.kind is Kind.RELOAD]
        return what_is_left(steps, {"pg1": shell})

    def load():
        (step,) = reloads()
        assert shell.run(step.act).status == 0
        servers.wait_until(lambda: not reloads(), "the server has loaded the rules")

    (primary.data_dir / "users").write_text("copier\n")
    hba.write_text(f"{hba.read_text()}host all @users 192.0.2.11/32 md5\n")
    load()
    with (primary.data_dir / changed).open("a") as file:
        file.write("# changed\n")
    load()
    assert postgres.sql(primary, "select count(error) from pg_hba_file_rules") == "0"
