"""The host program copes with what PostgreSQL 19 has added or changed."""

import json
import re
import socket
import subprocess

import pytest

from failoverd.core.readiness.comparison.setting_rules import why_set_refuses
from failoverd.demo import postgres
from failoverd.demo.postgres import Binaries
from failoverd.host_program.status_query import STATUS
from failoverd.probe.node import MESSAGE_AGE
from failoverd.setup.scripts import read_scripts
from tests.cluster.harness import servers
from tests.cluster.harness.comparison import (
    append,
    comparison_of,
    description_of,
    restart,
    unexpected,
)
from tests.lab.harness.hosts.majors import KEPT

TREE = KEPT / "postgresql-19"
HOME = "usr/lib/postgresql/19"

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not TREE.is_dir(), reason="`make versions` fetches PostgreSQL 19"),
]


@pytest.fixture(scope="module")
def binaries():
    """Provide scripts that run the programs of Debian's root directory with its own libraries."""
    loader = next(TREE.glob("usr/lib/*-linux-gnu/ld-linux*"))
    with servers.short_directory() as place:
        for directory in (f"{HOME}/bin", "loaders"):
            (place / directory).mkdir(parents=True)
        for directory in (f"{HOME}/lib", "usr/share"):
            (place / directory).symlink_to(TREE / directory)
        for program in (TREE / HOME / "bin").iterdir():
            named_loader = place / "loaders" / program.name  # A process has its loader's name.
            named_loader.symlink_to(loader)
            script = place / HOME / "bin" / program.name
            script.write_text(
                f"#!/bin/sh\nexec {named_loader} --library-path {loader.parent}"
                f' --argv0 {script} {program} "$@"\n'
            )
            script.chmod(0o755)
        yield Binaries(place / HOME / "bin", "19.0")


@pytest.fixture
def installation(installations, binaries):
    return installations(binaries)


def skip_to_fourth_segment(primary):
    """Leave one segment of multixact offsets, as vacuum would, and return its path."""
    postgres.stop(primary, "fast")
    reset = [primary.binaries.directory / "pg_resetwal", "-m", "100001,100000", primary.data_dir]
    subprocess.run([*primary.become, *reset], check=True, capture_output=True)
    offsets = primary.data_dir / "pg_multixact/offsets"
    segment = (offsets / "0000").rename(offsets / "0003")  # 32,768 entries each
    segment.write_bytes(bytes(32 * 8192))
    servers.start(primary)
    postgres.sql(primary, "update pg_database set datminmxid = '100000'")
    return segment


async def test_segment_of_multixact_offsets_is_looked_for_under_its_name(primary):
    segment = skip_to_fourth_segment(primary)
    key = "system_files:pg_multixact/offsets"
    assert not (await description_of(primary)).trials[key].error

    segment.unlink()
    assert "offsets/0003" in (await description_of(primary)).trials[key].error


async def test_trial_start_accepts_relative_paths_in_pg_hosts_conf(primary, standby):
    servers.install_certificate(standby)
    (standby.data_dir / "pg_hosts.conf").write_text("* server.crt server.key\n")
    append(standby, "postgresql.auto.conf", "ssl = on\nssl_sni = true")
    restart(standby)
    answer = await servers.host_client(standby).call("rehearse")
    assert answer.done, answer.run.output
    assert not answer.field("start_problem")


async def test_identical_servers_are_compared_in_full(primary, standby):
    comparison = await comparison_of(primary, standby)
    assert unexpected(comparison).keys() <= {"hosts_file"}
    assert comparison.not_compared == ()


@pytest.fixture
def connecting(primary, standby):
    """Provide a restarted standby whose upstream accepts the connection, and never answers."""
    postgres.sql(primary, "create table sent ()")  # This leaves the start of the segment.
    has_table = "select to_regclass('sent') is not null"
    servers.wait_until(lambda: postgres.sql(standby, has_table) == "t", "the replay")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        conninfo = f"host=127.0.0.1 port={silent.getsockname()[1]}"
        append(standby, "postgresql.auto.conf", f"primary_conninfo = '{conninfo}'")
        restart(standby)
        status = "select status from pg_stat_wal_receiver"
        servers.wait_until(lambda: postgres.sql(standby, status) == "connecting", "an attempt")
        yield standby


def test_attempt_to_connect_is_no_message_from_the_primary(connecting):
    assert postgres.sql(connecting, MESSAGE_AGE) == ""


def test_standby_that_tries_to_connect_has_not_streamed_since_its_start(connecting):
    query = f"select position_unknown, timeline from ({STATUS}) status"
    assert postgres.sql(connecting, query) == "t|"


def test_setup_sees_no_upstream_while_a_standby_tries_to_connect(connecting):
    question = re.search(r'(?ms)^QUESTION="(.*?)"$', read_scripts("hosts/inspect_host.sh"))[1]
    assert json.loads(postgres.sql(connecting, question))["upstream"] is None


def test_set_knows_that_no_logical_slot_needs_wal_level(primary):
    postgres.sql(primary, "select pg_create_logical_replication_slot('kept', 'test_decoding')")
    script = read_scripts("settings/set_settings.sh")
    queries = re.search(r'(?s)"(select \'running=.*?)" \| sql', script)[1]
    assert "logical_slot=" not in postgres.sql(primary, queries)


def test_set_refuses_the_path_of_pg_hosts_conf():
    assert "each node has its own value" in why_set_refuses("hosts_file")
