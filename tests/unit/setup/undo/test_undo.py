"""`setup --undo` never ignores an argument, and exits with 0 once nothing of setup's is left."""

import json
import subprocess
from dataclasses import replace

import pytest
from click.testing import CliRunner

from failoverd.cli.main import cli
from failoverd.keeper import standing_order
from failoverd.setup.execution.installed import Installed
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record import Record
from failoverd.setup.record.undo_steps import Result, undo_entry
from failoverd.setup.steps import steps
from failoverd.setup.undo.undo_survey import Survey
from failoverd.text import hba_rule
from tests.support.inspected_hosts import pair

CONFIG = "daemon: {{state_dir: {0}/state}}\nclusters: {{main: {{nodes: {{pg1: {{host: a}}}}}}}}\n"


@pytest.fixture(autouse=True)
def _without_hosts(monkeypatch, tmp_path):
    monkeypatch.setattr(standing_order, "SERVICE_DIRECTORY", tmp_path / "run")
    monkeypatch.setattr("failoverd.setup.undo.undo.survey_nodes", lambda *_: Survey())


def make(folder, *plan):
    record = Record(Shell(""), str(folder))
    for step in plan:
        assert Shell("").run(step.act).status == 0
        record.add(step, step.node)
    return record


def config_step(folder):
    path = f"{folder}/config.yaml"
    return steps.new_file("", f"{path}: it", path, CONFIG.format(folder), mode="600")


def undo(folder, *words):
    options = ["-c", f"{folder}/config.yaml", "--socket", f"{folder}/none"]
    return CliRunner().invoke(cli, [*options, "setup", "--undo", "--yes", *words])


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["pg2"], "failoverd remove pg2"),
        (["pg9"], "changed nothing on pg9"),
        (["--cluster", "other"], "not only other"),
        (["--no-start-gate"], "--no-start-gate does not apply"),
        (["--port", "5433"], "--port does not apply"),
    ],
)
@pytest.mark.long
def test_argument_that_selects_a_part_removes_nothing(tmp_path, words, hint):
    files = [steps.new_file(n, n, f"{tmp_path}/{n}", "x", mode="600") for n in ("pg1", "pg2")]
    make(tmp_path, config_step(tmp_path), *files)
    result = undo(tmp_path, *words)
    assert (result.exit_code, hint in result.output) == (2, True), result.output
    assert len(list(tmp_path.iterdir())) == 4


def test_print_shows_the_commands_and_removes_nothing(tmp_path):
    make(tmp_path, config_step(tmp_path))
    result = undo(tmp_path, "--print")
    assert (result.exit_code, (tmp_path / "config.yaml").exists()) == (0, True)
    Shell("").run(result.output)
    assert not (tmp_path / "config.yaml").exists()


@pytest.mark.long
def test_undo_succeeds_despite_overlapping_changes_and_deleted_or_edited_files(tmp_path):
    hosts, key = f"{tmp_path}/known_hosts", tmp_path / "key"
    make(
        tmp_path,
        steps.new_file("", "the key", str(key), "x", mode="600"),
        steps.known_hosts(hosts, ["a 1", "b 2"], "two"),
        steps.known_hosts(hosts, ["a 1", "b 2", "c 3"], "three"),
        config_step(tmp_path),
        steps.edited_file("an edit", f"{tmp_path}/config.yaml", CONFIG.format(tmp_path), "# new"),
    )
    key.unlink()
    (tmp_path / "config.yaml").write_text(f"{CONFIG.format(tmp_path)}# mine\n")
    result = undo(tmp_path)
    assert result.exit_code == 0, result.output
    assert result.output.count("the file was edited after setup wrote it") == 1
    assert [file.name for file in tmp_path.iterdir()] == ["config.yaml"]


@pytest.mark.parametrize("own_line", ["", "# mine\n"])
@pytest.mark.long
def test_configuration_that_only_setup_and_add_have_changed_is_removed(tmp_path, own_line):
    file, before = tmp_path / "config.yaml", CONFIG.format(tmp_path) + own_line
    make(tmp_path, config_step(tmp_path))
    file.write_text(before)
    record = make(tmp_path, steps.edited_file("keeper", str(file), before, f"{before}# keeper\n"))
    file.write_text(f"{before}# keeper\n# pg3\n")
    record.follow_edit(str(file), f"{before}# keeper\n", file.read_text())
    result = undo(tmp_path)
    assert result.exit_code == 0, result.output
    assert file.exists() == ("was edited" in result.output) == bool(own_line)


@pytest.mark.long
def test_changed_file_is_kept_and_a_second_undo_needs_no_daemon(tmp_path):
    key = tmp_path / "key"
    make(tmp_path, steps.new_file("", "the key", str(key), "x", mode="600"), config_step(tmp_path))
    key.write_text("another")
    result = undo(tmp_path)
    assert (result.exit_code, "kept  this machine: the key" in result.output) == (1, True)
    assert result.output.splitlines()[-1].startswith("The undo is incomplete.")
    assert "daemon_stopped" in json.loads((tmp_path / "setup.json").read_text())[0]
    key.write_text("x")
    assert (undo(tmp_path).exit_code, list(tmp_path.iterdir())) == (0, [])


@pytest.mark.long
def test_undo_removes_only_setups_hba_rules_while_the_server_is_stopped(tmp_path):
    file, (member, _) = tmp_path / "pg_hba.conf", pair()
    file.write_text("local all all peer\n")
    sql = {**member.server.sql, "hba_file": str(file)}
    member = replace(member, server=replace(member.server, sql=sql))
    rules = [hba_rule("postgres", role, "192.0.2.1") for role in ("it's", "replicator")]
    record = make(tmp_path, *(steps.access_rules(member, rules[:count]) for count in (1, 2)))
    (entry,) = record.made
    assert entry.arguments["rules"].splitlines() == rules
    file.write_text(file.read_text().replace("begin\n", "begin\nlocal all me peer\n"))
    assert undo_entry(entry, [Shell("")], keep_role="replicator").result is Result.UNDONE
    assert file.read_text().splitlines() == ["local all me peer", rules[1], "local all all peer"]


def test_keepers_rule_is_removed_although_standbys_still_use_its_role(tmp_path):
    file, (member, _) = tmp_path / "pg_hba.conf", pair()
    file.touch()
    standby = hba_rule("postgres", "copier", "192.0.2.12", replication=True)
    rules = [standby, steps.keeper_rule("copier", "192.0.2.1")]
    (entry,) = make(tmp_path, steps.access_rules(member, rules, file=str(file))).made
    assert undo_entry(entry, [Shell("")], keep_role="copier").result is Result.UNDONE
    assert file.read_text().splitlines() == [standby]


def test_keepers_directory_is_named_and_not_deleted(tmp_path):
    make(tmp_path, config_step(tmp_path))
    (directory := tmp_path / "state/wal/main").mkdir(parents=True)
    assert f"{directory}, the keeper's WAL, which holds table data" in undo(tmp_path).output
    assert directory.exists()


@pytest.mark.parametrize("words", [[], ["--print"]])
@pytest.mark.long
def test_later_setup_does_not_inherit_the_records_of_maintained_settings(tmp_path, words):
    make(tmp_path, config_step(tmp_path))
    (record := tmp_path / "state/maintained/main/health_checks").parent.mkdir(parents=True)
    record.touch()
    result = undo(tmp_path, *words)
    if words:
        assert record.exists()
        Shell("").run(result.output)
    assert (result.exit_code, list((tmp_path / "state").iterdir())) == (0, [])


@pytest.fixture
def order(tmp_path):
    """Provide a standing order, with a process that follows it, next to another daemon's order."""
    own, other = (standing_order.order_file(tmp_path / name, "main") for name in ("state", "other"))
    own.parent.mkdir()
    own.touch()
    other.touch()
    with subprocess.Popen(["sh", "-c", 'while [ -e "$0" ]; do sleep 0.05; done', own]) as process:
        yield own
        process.kill()
    assert other.exists()


@pytest.mark.long
def test_undo_ends_only_its_own_keeper(tmp_path, order):
    make(tmp_path, config_step(tmp_path))
    result = undo(tmp_path)
    assert "The keeper has stopped." in result.output
    assert (result.exit_code, order.exists()) == (0, False)


def survey_of_unwritable_primary(folder, **sql):
    """Return a survey of a primary that names the keeper, and whose files are missing."""
    primary, _ = pair({"synchronous": 'ANY 1 ("pg2", "failoverd_keeper_0123abcd")', **sql})
    gone = str(folder / "gone")
    server = replace(primary.server, data_dir=gone, bin_dir=gone, owner=folder.owner())
    primary = replace(primary, host=replace(primary.host, machine=Shell("pg1")), server=server)
    return Survey({"pg1": Installed(primary, {})})


@pytest.mark.parametrize("is_reached", [False, True])
@pytest.mark.long
def test_keeper_stays_while_commits_may_wait_for_it(tmp_path, order, monkeypatch, is_reached):
    survey = survey_of_unwritable_primary(tmp_path, standbys=[])
    survey = survey if is_reached else Survey(failures={"pg1": "no route"})
    monkeypatch.setattr("failoverd.setup.undo.undo.survey_nodes", lambda *_: survey)
    make(tmp_path, config_step(tmp_path))
    result = undo(tmp_path)
    assert ("still synchronous" if is_reached else "commits may wait for it") in result.output
    assert (result.exit_code, order.exists(), "WARNING" in result.output) == (1, True, False)


@pytest.mark.parametrize("sql", [{}, {"standbys": []}])
@pytest.mark.long
def test_plan_warns_if_commits_depend_on_the_daemons_own_keeper(tmp_path, monkeypatch, sql):
    survey = survey_of_unwritable_primary(tmp_path, **sql)
    monkeypatch.setattr("failoverd.setup.undo.undo.survey_nodes", lambda *_: survey)
    make(tmp_path, config_step(tmp_path))
    assert ("its commits wait from the daemon's stop" in undo(tmp_path).output) == bool(sql)


@pytest.mark.long
def test_host_keys_of_setup_and_add_are_listed_and_removed_as_one_change(tmp_path):
    file = tmp_path / "known_hosts"
    file.write_text("mine 0\n")
    keys = [steps.known_hosts(str(file), lines, "the keys") for lines in (["a 1", "b 2"], ["c 3"])]
    make(tmp_path, keys[0], config_step(tmp_path), keys[1])
    output = undo(tmp_path, "--verbose").output
    assert output.count("- this machine: the keys") == 1
    assert output.count("undone  this machine: the keys") == 1
    assert (list(tmp_path.iterdir()), file.read_text()) == ([file], "mine 0\n")


@pytest.mark.parametrize("words", [[], ["--print"]])
def test_plan_begins_with_a_warning_if_the_daemon_answers_health_checks(tmp_path, words):
    text = CONFIG.format(tmp_path).replace("nodes:", "health_checks: {ports: {pg1: 8001}}, nodes:")
    (tmp_path / "config.yaml").write_text(text)
    first = undo(tmp_path, *words).output.strip().splitlines()[0]
    assert "will refuse all connections, because its checks on port 8001" in first


@pytest.mark.long
def test_output_has_the_effect_one_list_and_a_verdict(tmp_path):
    make(tmp_path, config_step(tmp_path))
    first, *middle, last = undo(tmp_path).output.strip().splitlines()
    assert first.startswith("Applications stay connected")
    assert [line for line in middle if "config.yaml" in line] == ["  - this machine: config.yaml"]
    assert last.startswith("The setup is undone")
