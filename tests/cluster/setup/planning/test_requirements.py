"""What `setup` and `add` find out about a real server and about a new host."""

import pytest

from failoverd.demo import postgres
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.planning.requirements import inspect_empty_host, read_requirements
from failoverd.setup.steps.steps import access_rules
from tests.cluster.harness import servers

pytestmark = pytest.mark.long


def member_of(primary):
    server = Server(
        str(primary.data_dir), str(primary.binaries.directory), primary.port,
        str(primary.socket_dir), primary.data_dir.owner(), superuser="postgres",
    )  # fmt: skip
    return Member("pg1", Found(Shell(""), "pg1", (server,)), server)


def inspect(primary, needs):
    return inspect_empty_host(member_of(primary).host, needs, ("127.0.0.1", primary.port))


def append(file, text):
    with file.open("a") as opened:
        opened.write(f"{text}\n")


def test_included_files_are_copied_even_without_entries(primary):
    folder = primary.directory / "elsewhere"
    (folder / "rules.d").mkdir(parents=True)
    append(primary.data_dir / "postgresql.conf", f"include '{folder}/empty.conf' # a comment")
    append(primary.data_dir / "pg_hba.conf", 'include "../elsewhere/outer hba"')
    append(folder / "empty.conf", "")
    append(folder / "outer hba", "include_dir rules.d\nhost all @users,@admins all md5 # @unused")
    for name in ("users", "admins", "unused", "rules.d/inner.conf"):
        append(folder / name, "")
    needs = read_requirements(member_of(primary))
    paths = {file.path for file in needs.files("config") if not needs.is_in_data_dir(file.path)}
    names = ("empty.conf", "outer hba", "users", "admins", "rules.d/inner.conf")
    assert paths == {f"{folder}/{name}" for name in names}
    assert needs.values["included_dir"] == [f"{folder}/rules.d"]


def test_extension_is_searched_along_extension_control_path(primary):
    if primary.binaries.major < 18:
        pytest.skip("extension_control_path needs PostgreSQL 18")
    folder = primary.directory / "share" / "extension"
    folder.mkdir(parents=True)
    append(folder / "own.control", "default_version = '1'")
    append(folder / "own--1.sql", "")
    postgres.sql(primary, f"alter system set extension_control_path = '$system:{folder.parent}'")
    postgres.stop(primary)
    servers.start(primary)
    postgres.sql(primary, "create extension own")
    needs = read_requirements(member_of(primary))
    assert "missing" not in inspect(primary, needs).values
    (folder / "own.control").unlink()
    (missing,) = inspect(primary, needs).values["missing"]
    assert needs.needed_files[missing] == "the extension own"


@pytest.mark.parametrize(
    ("statement", "is_stopped", "is_default"),
    [
        ("analyze; checkpoint", False, True),
        ("analyze; checkpoint", True, True),
        ("create view v as select", False, False),
        ("create table t ()", True, False),
        ("select lo_from_bytea(0, 'data')", True, False),
    ],
)
@pytest.mark.sampled(4)
def test_default_cluster_is_recognized_by_its_objects(primary, statement, is_stopped, is_default):
    needs = read_requirements(member_of(primary))
    postgres.sql(primary, statement, database="template1")
    if is_stopped:
        postgres.stop(primary)
    assert bool(inspect(primary, needs).default_clusters) == is_default


@pytest.mark.parametrize(
    ("line", "is_accepted"), [("hostssl all all all md5", True), ("host all nonsense", False)]
)
def test_only_a_line_that_blocks_a_reload_prevents_new_rules(primary, line, is_accepted):
    file = primary.data_dir / "pg_hba.conf"
    append(file, line)
    before, backup = file.read_text(), primary.data_dir / "pg_hba.conf.old"
    backup.write_text("the operator's own")
    step = access_rules(member_of(primary), ["host all a 192.0.2.1/32 md5"], "monitor", str(file))
    result = Shell("").run(step.act)
    assert (result.status == 0, "192.0.2.1" in file.read_text()) == (is_accepted, is_accepted)
    assert file.read_text().endswith(before)
    assert backup.read_text() == "the operator's own"
