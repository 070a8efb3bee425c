"""`failoverd set`, and the refusals of `failoverd restart`, on real servers with a daemon."""

import contextlib
import fcntl
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from click.testing import CliRunner

from failoverd.cli.context import Context
from failoverd.cli.main import cli
from failoverd.demo import postgres
from failoverd.demo.narration import Daemon
from failoverd.demo.pair import Pair
from failoverd.host_program.program import source
from tests.cluster.harness import servers
from tests.cluster.harness.demo_pair import demo_daemon
from tests.support.waiting import wait_until
from tests.support.written import ROOT, block

pytestmark = pytest.mark.long


@dataclass(frozen=True)
class Site:
    daemon: Daemon
    pair: Pair
    config: Path

    def run(self, *words, stdin=None):
        options = ["-c", str(self.config)]
        return CliRunner().invoke(cli, [*options, *words], input=stdin, catch_exceptions=False)

    def set(self, *words, stdin=None):
        result = self.run("set", "--yes", *words, stdin=stdin)
        assert result.exit_code == 0, result.output
        return result.output

    def refusal(self, *words):
        before = self.entries()
        result = self.run(*words, "--yes")
        assert (result.exit_code, self.entries()) == (1, before), result.output
        return result.output

    def entries(self):
        return [set(filter(None, auto_conf(s).read_text().split("\n"))) for s in self.pair.servers]

    def wait_for_value(self, name, value):
        def values():
            query = f"select '<' || current_setting('{name}', true) || '>'"
            return {postgres.sql(server, query) for server in self.pair.servers}

        wait_until(lambda: values() == {f"<{value}>"}, 20, f"{name} is set", evidence=values)

    def wait_until_up(self, node, *, is_up=True):
        wait_until(lambda: self.daemon.status()["nodes"][node]["up"] is is_up, 30, "it is seen")


def auto_conf(server):
    return server.data_dir / "postgresql.auto.conf"


@pytest.fixture(scope="module")
def shared_site():
    with demo_daemon() as (daemon, pair, config):
        postgres.sql(pair.primary, "alter system reset synchronous_standby_names")
        postgres.sql(pair.primary, "select pg_reload_conf()")
        yield Site(daemon, pair, config)


@pytest.fixture
def site(shared_site):
    saved = [(server, auto_conf(server).read_bytes()) for server in shared_site.pair.servers]
    yield shared_site
    for server, text in saved:
        auto_conf(server).write_bytes(text)
        postgres.sql(server, "select pg_reload_conf()")


def test_commands_of_the_manual_set_and_reset(site):
    setting, resetting = block("rolling-restart.md", "failoverd set", __file__).splitlines()
    output = site.set(*shlex.split(setting)[2:])
    assert output.startswith("Applications stay connected to the primary")
    assert "\npg1 and pg2:\n  work_mem: 4MB -> 64MB\n" in output
    assert "pg1 is the primary" in output.splitlines()[-1]
    assert "restart" not in output
    site.wait_for_value("work_mem", "64MB")
    site.wait_for_value("search_path", '"$user", shop, public')
    site.set(*shlex.split(resetting)[2:])
    site.wait_for_value("work_mem", "4MB")


@pytest.mark.campaign
def test_repeat_changes_only_a_server_that_lacks_the_value(site):
    def changed(*options):
        result = site.run("set", "--yes", "--json", "work_mem=7MB", "--reset", "a.b", *options)
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)["changed"]

    before = site.entries()
    assert (changed("--dry-run"), site.entries()) == (True, before)
    assert [changed(), changed(), changed("--dry-run")] == [True, False, False]
    # The file has the value, but the server has not read it.
    postgres.sql(site.pair.standby, "alter system set work_mem = '9MB'")
    postgres.sql(site.pair.standby, "select pg_reload_conf()")
    wait_until(lambda: postgres.sql(site.pair.standby, "show work_mem") == "9MB", 20, "it is set")
    postgres.sql(site.pair.standby, "alter system set work_mem = '7MB'")
    assert "Changed pg2." in site.set("work_mem=7MB")
    site.wait_for_value("work_mem", "7MB")


@pytest.mark.campaign
def test_values_are_text_and_survive_alter_system(site):
    text = "it's \\n \\ $(id) `id` \"é\" # = %s'"
    postgres.sql(site.pair.standby, """alter system set "TimeZone" = 'Asia/Tokyo'""")
    site.set("work_mem=5MB")
    output = site.set(
        f"work.mem={text}", "--reset", "timezone", "--secret", "a.key", stdin="s3cr3t\n"
    )
    for server in site.pair.servers:
        postgres.sql(server, "alter system set temp_buffers = '9MB'; select pg_reload_conf()")
        assert "Tokyo" not in auto_conf(server).read_text()
    for name, value in {"temp_buffers": "9MB", "work.mem": text, "work_mem": "5MB"}.items():
        site.wait_for_value(name, value)
    site.wait_for_value("a.key", "s3cr3t")
    assert "s3cr3t" not in output + site.daemon.log.read_text()


@pytest.mark.campaign
def test_server_does_not_log_a_secret(site):
    names, before = ("restore_command", "archive_command", "a.token"), site.entries()
    options = [word for name in names for word in ("--secret", name)]
    site.set(*options, stdin="KEY=hunter2 false\n" * len(names))
    site.wait_for_value("restore_command", "KEY=hunter2 false")
    site.wait_for_value("a.token", "KEY=hunter2 false")
    assert {auto_conf(server).read_text().count("hunter2") for server in site.pair.servers} == {3}
    site.set(*(word for name in names for word in ("--reset", name)))
    assert site.entries() == before
    logs = "".join(server.log.read_text() for server in site.pair.servers)
    assert re.findall(".*hunter2.*", logs) == []


def in_campaign(*values):
    return pytest.param(*values, marks=pytest.mark.campaign)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("work_mem=64mb", 'invalid value for parameter "work_mem": "64mb"; Valid units'),
        ("shared_preload_libraries=no_such", "would not start: could not access file"),
        ("Primary_Conninfo=host=x", "failoverd manages"),
        ("--reset synchronous_standby_names", "failoverd manages"),
        ("listen_addresses=192.0.2.1", "its own value"),
        ("include=other.conf", "not a setting"),
        ("'a b=1'", "consists of letters"),
        ("'a.b=x\nfsync=off'", "line break"),
        ("\"search_path='a, b'\"", "omit the single quotes"),
        in_campaign("--reset work_men", "there is no setting work_men"),
        in_campaign("work_men=1", 'unrecognized configuration parameter "work_men"'),
        in_campaign("block_size=1", "cannot be changed"),
        in_campaign("log_destination=nowhere", "invalid value"),
        in_campaign("ssl=on", "would not start"),
        in_campaign("wal_level=minimal", "would not start"),
        in_campaign("session_preload_libraries=no_such", "no session could start"),
        in_campaign("local_preload_libraries=auto_explain", "no session could start"),
        in_campaign("default_table_access_method=no_such", "invalid value"),
        in_campaign(
            "shared_preload_libraries=auto_explain auto_explain.log_format=x", "invalid value"
        ),
        in_campaign(
            "max_wal_senders=0", "on pg1, max_wal_senders would be 0, but the server uses 1"
        ),
        in_campaign("max_connections=60 max_wal_senders=8", "no order of restarts"),
    ],
)
@pytest.mark.campaign
def test_harmful_change_is_refused(site, words, reason):
    assert reason in site.refusal("set", *shlex.split(words))


@pytest.mark.skipif(
    Path("/proc/sys/vm/overcommit_memory").read_text() == "1\n", reason="any size is granted"
)
def test_more_shared_memory_than_the_host_has_is_refused(site):
    assert "MB of shared memory, but the host has" in site.refusal("set", "shared_buffers=7TB")


@pytest.mark.campaign
def test_library_settings_are_accepted_and_their_text_is_hidden(site):
    output = site.set("--dry-run", "session_preload_libraries=auto_explain", "app.token=s3cr3t")
    assert ("app.token: (none) -> (hidden)" in output, "s3cr3t" in output) == (True, False)
    assert site.entries()[0].isdisjoint({"app.token = 's3cr3t'"})
    assert "s3cr3t" not in site.run("set", "--secret", "work_mem", stdin="s3cr3t\n").output


def test_host_program_has_none_of_the_functions_of_set():
    """The daemon's key could run them, and they would replace those of `set`."""
    function = re.compile(r"^(\w+)\(\)", re.MULTILINE)
    own = function.findall((ROOT / "failoverd/setup/settings/set_settings.sh").read_text())
    assert "verb_write_settings" in own
    assert set(own) & set(function.findall(source())) == set()


@contextlib.contextmanager
def busy(server):
    """Hold the lock that one of failoverd's actions on the server would hold."""
    descriptor = os.open(server.data_dir, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


@pytest.mark.campaign
def test_node_that_cannot_write_undoes_the_change_on_the_others(site):
    site.set("work_mem=5MB")
    with busy(site.pair.standby):
        output = site.refusal("set", "work_mem=6MB", "temp_buffers=9MB")
    assert "pg2: postgresql.auto.conf cannot be written\nNothing was changed." in output


@pytest.mark.parametrize("number", [in_campaign(signal.SIGINT), signal.SIGKILL])
@pytest.mark.campaign
def test_interrupted_command_leaves_every_node_as_it_was(site, number):
    before = site.entries()
    words = ["-m", "failoverd", "-c", site.config, "set", "--yes", "work_mem=6MB"]
    with busy(site.pair.standby):
        command = subprocess.Popen(["env", "--default-signal=INT", sys.executable, *words])
        wait_until(lambda: site.entries() != before, 60, "pg1 has written the change")
        command.send_signal(number)
    assert command.wait(60) != 0
    for server in site.pair.servers:
        # The host holds this lock until it has finished.
        subprocess.run(["flock", server.data_dir / "global", "true"], check=True, timeout=60)
    assert site.entries() == before


@pytest.mark.campaign
def test_lowering_max_connections_offers_to_restart_the_primary_first(site):
    output = site.set("max_connections=40")
    assert output.startswith("Applications stay connected until the rolling restart")
    assert "max_connections: 50 -> 40 (needs a restart)" in output
    assert "1. Restart the primary pg1 in place (for max_connections" in output
    assert output.endswith("To apply the change: failoverd restart --if-pending\n")


@pytest.mark.campaign
def test_restart_refuses_to_switch_over_to_a_node_without_the_change(site):
    postgres.sql(site.pair.primary, "alter system set shared_buffers = '40MB'")
    lacking = "pg2 would become the primary without pg1's pending change of shared_buffers"
    assert lacking in site.refusal("restart", "--if-pending")
    postgres.sql(site.pair.standby, "alter system set shared_buffers = 5120")
    assert lacking not in site.run("restart", "--if-pending", "--dry-run").output


def test_restart_refuses_to_stop_a_server_that_would_not_start(site):
    postgres.sql(site.pair.standby, "alter system set shared_preload_libraries = no_such")
    refusal = site.refusal("restart", "pg2")
    assert "pg2 cannot be restarted: it would not start again" in refusal
    assert "For the fix: failoverd check" in refusal


@pytest.mark.campaign
def test_stopped_standby_gets_the_change_unless_it_could_not_start_with_it(site):
    postgres.stop(site.pair.standby)
    try:
        site.wait_until_up("pg2", is_up=False)
        assert "pg2 (not running):" in site.set("work_mem=6MB")
        assert "pg2 is left out: it is stopped" in site.set("max_connections=40")
        repeated = site.run("set", "--yes", "--json", "max_connections=40")
        assert json.loads(repeated.stdout)["left_out"] == ["pg2"]
    finally:
        servers.start(site.pair.standby)
    site.wait_until_up("pg2")
    site.wait_for_value("work_mem", "6MB")


@pytest.mark.campaign
def test_file_that_an_unfinished_rewind_would_replace_is_not_changed(site):
    data_dir = site.pair.standby.data_dir
    saved = data_dir.with_name(f"{data_dir.name}.failoverd") / "saved"
    saved.mkdir(parents=True)
    (saved / "postgresql.auto.conf").touch()
    try:
        assert "rejoin has not finished" in site.refusal("set", "work_mem=7MB")
    finally:
        shutil.rmtree(saved.parent)


@pytest.mark.campaign
def test_value_that_locks_applications_out_gets_a_warning(site):
    output = site.set("--dry-run", "max_connections=4", "default_transaction_read_only=yes")
    assert "connections are already open or reserved" in output
    assert "applications can no longer write" in output
    assert output.startswith("Applications may be unable to write")
    assert "WARNING" not in site.set("--dry-run", "max_connections=200")


@pytest.mark.campaign
def test_server_that_ignores_the_reload_makes_the_command_fail(site, monkeypatch):
    file = site.pair.standby.data_dir / "postgresql.conf"
    text = file.read_text()
    # Someone breaks the file while the operator reads the plan.
    monkeypatch.setattr(Context, "confirm", lambda *_: file.write_text(f"{text}not valid at all\n"))
    try:
        result = site.run("set", "work_mem=6MB")
    finally:
        file.write_text(text)
    assert result.exit_code == 1
    assert "Changed pg1.\npg2 has not confirmed the change: the server has not" in result.output


@pytest.mark.campaign
def test_remote_apply_with_an_absent_receiver_gets_a_warning(site):
    postgres.sql(site.pair.primary, "alter system set synchronous_standby_names = absent")
    postgres.sql(site.pair.primary, "select pg_reload_conf()")
    assert "wait until enough" in site.set("--dry-run", "synchronous_commit=remote_apply")
