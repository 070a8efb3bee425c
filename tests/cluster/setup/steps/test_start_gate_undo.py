"""The undo of the start gate removes the dead-man switch's markers from a real server."""

import pytest

from failoverd.config.models import Postgres
from failoverd.demo import postgres
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record_entry import entry_of
from failoverd.setup.record.undo_steps import undo_script
from failoverd.setup.steps.start_gate import StartGate
from tests.cluster.harness.start_gate import install_gate

pytestmark = pytest.mark.long


def test_undo_drops_the_markers_and_no_other_slot(primary):
    program, _, state_dir = install_gate(primary).command
    server = Server(
        str(primary.data_dir), str(primary.binaries.directory), primary.port,
        str(primary.socket_dir), primary.data_dir.owner(), superuser="postgres",
    )  # fmt: skip
    member = Member("pg1", Found(Shell(""), "pg1", (server,), program), server)
    step = StartGate(member, Postgres(host_state_dir=state_dir)).step()
    for slot in ("failoverd_armed_1a", "vault"):
        postgres.sql(primary, f"select pg_create_physical_replication_slot('{slot}');")
    result = Shell("").run(undo_script(entry_of(step, "")))
    assert result.status == 0, result
    assert postgres.sql(primary, "select slot_name from pg_replication_slots;") == "vault"
