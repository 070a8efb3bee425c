"""`setup` makes a cluster synchronous, with the keeper where one can run, and states the cost."""

import re
import socket
from dataclasses import replace

import pytest
import yaml

from failoverd.cli.context import Context
from failoverd.cli.daemon_link import Link
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.editing.templates import Templates
from failoverd.setup.execution.installed import Installed
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install import keeper
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.options import Options
from failoverd.setup.install.own_host import final_steps
from failoverd.setup.install.recovery_option import with_recovery_option
from failoverd.setup.install.replacement import Replacement
from failoverd.setup.install.run import begin_run
from failoverd.setup.install.synchronous import with_synchronous
from failoverd.setup.planning.plan import steps_of, with_found
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from tests.support.inspected_hosts import KEY, SECRETS, pair

GB, MB = 1 << 30, 1 << 20
PAIR = """\
clusters:
  main:  # ours
    nodes:
      pg1: {host: 127.0.0.1}
      pg2: {host: 127.0.0.2}
    replication: {user: copier, password_file: /replication}
"""
THREE = PAIR.replace("    replication", "      pg3: {host: 127.0.0.3}\n    replication")
WITH_KEEPER = f"{PAIR}    synchronous: strict\n    keeper: {{}}\n"
UNMANAGED = f"{PAIR}    synchronous: unmanaged\n"
NAMED = {"synchronous": 'ANY 1 ("pg2", "failoverd_keeper_0123abcd")'}
OWN = {"synchronous": 'ANY 1 ("pg2")'}
ETCD = "leadership: {kind: etcd, endpoints: ['http://127.0.0.1:2379']}"
RULE = 'host replication "copier" 192.0.2.1/32 scram-sha-256'


def cluster_of(text):
    return load_text(text).clusters["main"]


def plan_for(text, servers):
    return list(steps_of(with_found(cluster_of(text), servers), servers, SECRETS))


@pytest.fixture
def listening():
    """Provide a function like `pair`, whose primary's port accepts connections."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def servers(*sql):
            primary, standby = pair(*sql)
            server = replace(primary.server, port=listener.getsockname()[1])
            return [replace(primary, server=server), standby]

        yield servers


@pytest.fixture
def decide(tmp_path, listening):
    """Provide a function that returns the draft after setup has chosen the kind of replication."""

    def decide(text=PAIR, sql=(), *, exists=True, found=list, daemon="", templated=(), **flags):
        text = f"daemon: {{state_dir: {tmp_path}/state, {daemon}}}\n{text}"
        (file := tmp_path / "config.yaml").write_text(text)
        options, link = Options((), file, **flags), Link(Context(None, f"{tmp_path}/socket", None))
        run = begin_run(options, Dialogue(options, print), link)
        draft = Draft(file, text, "main", cluster_of(text), exists)
        return with_synchronous(run, draft, found(listening(*sql)), Templates(templated, file))

    return decide


def written_keys(draft):
    """Return the value of `synchronous` in the draft's text, and whether that has a keeper."""
    section = yaml.safe_load(draft.text)["clusters"]["main"]
    return section.get("synchronous"), section.get("keeper") is not None


def with_third(servers):
    third = replace(servers[1].server, sql={**servers[1].server.sql, "own_name": "pg3"})
    return [*servers, replace(servers[1], name="pg3", server=third)]


def on_this_host(servers):
    host = servers[1].host
    return [servers[0], replace(servers[1], host=replace(host, addresses=("192.0.2.1",)))]


def noted(mode, sql):
    return {**sql, "synchronous_note": f"failoverd synchronous: {mode}"}


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize(
    ("text", "found"),
    [(PAIR, list), (THREE, with_third), (re.sub(".*pg2.*\n", "", PAIR), lambda all_: all_[:1])],
)
@pytest.mark.long
def test_any_number_of_nodes_gets_managed_with_the_keeper(decide, capsys, text, found, exists):
    assert written_keys(decide(text, found=found, exists=exists)) == ("managed", True)
    assert "ms longer: a round trip to pg1" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("written", "options", "expected"),
    [
        ("synchronous: unmanaged", {}, ("unmanaged", False)),
        ("synchronous: managed", {}, ("managed", False)),
        ("synchronous: strict", {"keeper": False}, ("strict", False)),
        ("keeper: null", {}, ("managed", False)),
        ("", {"keeper": False}, ("managed", False)),
        ("", {"keeper": True}, ("strict", True)),
        ("synchronous: managed", {"keeper": True}, ("managed", True)),
    ],
)
@pytest.mark.long
def test_written_keys_and_options_override_the_default(decide, written, options, expected):
    draft = decide(f"{PAIR}    {written}\n", **options)
    assert (written_keys(draft), written in draft.text) == (expected, True)


@pytest.mark.parametrize(
    ("text", "arguments", "reason"),
    [
        (PAIR, {"daemon": ETCD}, "does not work with several daemons"),
        (f"{PAIR}    failover: {{salvage: false}}\n", {}, "hands over its WAL by salvage"),
        (PAIR, {"sql": ({}, {"max_wal_senders": 1})}, "leaves none for the keeper"),
        (PAIR, {"found": on_this_host}, "on the host of pg2"),
        (PAIR.replace("n}", "n, sslcert: /absent.crt, sslkey: /absent.key}"), {}, "/absent.crt"),
    ],
)
@pytest.mark.long
def test_standbys_alone_acknowledge_where_no_keeper_can_run(
    decide, capsys, text, arguments, reason
):
    assert written_keys(decide(text, **arguments)) == ("managed", False)
    assert reason in capsys.readouterr().out


def test_plan_says_that_commits_do_not_wait_without_a_candidate(decide, capsys):
    decide(PAIR.replace("0.2}", "0.2, priority: never}"))
    assert "commits stay asynchronous" in capsys.readouterr().out


def test_cost_without_a_keeper_is_the_standbys_flush_lag(decide, capsys):
    decide(sql=({"flush_lag_s": 0.0015},), keeper=False)
    assert "about 1.50 ms longer: a round trip to a standby" in capsys.readouterr().out


@pytest.mark.parametrize(
    "sql",
    [
        ({"synchronous": "pg2"},),
        (OWN,),
        ({}, {"synchronous": "pg1"}),
        (noted("managed", {"synchronous": "FIRST 1 (pg2)"}),),
        ({"synchronous_commit": "remote_apply"}, {"apply_delay": "1h"}),
    ],
)
@pytest.mark.long
def test_own_setting_or_a_wait_for_delayed_replay_prevents_the_default(decide, sql):
    assert written_keys(decide(sql=sql, exists=False)) == ("unmanaged", False)
    assert written_keys(decide(sql=sql)) == (None, False)
    assert written_keys(decide(sql=sql, keeper=True)) == ("strict", True)


def under_patroni(settings, managers=("patroni",)):
    def found(servers):
        primary, *standbys = with_third(servers)
        server = replace(primary.server, patroni_settings=settings)
        return [
            replace(primary, server=server, host=replace(primary.host, managers=managers)),
            *standbys,
        ]

    return found


@pytest.mark.parametrize(
    ("found", "mode", "count"),
    [
        (under_patroni('{"synchronous_mode": true}'), "managed", 1),
        (
            under_patroni('{"synchronous_mode": "quorum", "synchronous_node_count": 2}'),
            "managed",
            2,
        ),
        (under_patroni('{"synchronous_mode": "on", "synchronous_node_count": 9}'), "managed", 2),
        (under_patroni('{"synchronous_mode": true, "synchronous_mode_strict": true}'), "strict", 1),
        (under_patroni('{"synchronous_mode": false, "synchronous_node_count": 2}'), "unmanaged", 1),
        (under_patroni('{"synchronous_mode": true}', managers=()), "unmanaged", 1),
        (under_patroni('{"synchronous_mode": tr'), "unmanaged", 1),
        (under_patroni("[]"), "unmanaged", 1),
    ],
)
@pytest.mark.parametrize("has_keeper", [True, False])
@pytest.mark.long
def test_setting_that_patroni_maintains_is_taken_over(decide, found, mode, count, has_keeper):
    flags = {} if has_keeper else {"keeper": False}
    draft = decide(THREE, ({"synchronous": "pg2"},), exists=False, found=found, **flags)
    assert written_keys(draft) == (mode, has_keeper and mode != "unmanaged")
    assert cluster_of(draft.text).synchronous_count == count


def test_conversion_with_several_daemons_names_the_step_for_the_others(decide, capsys):
    decide(daemon=ETCD)
    assert "on each daemon's host: failoverd setup" in capsys.readouterr().out


def test_cluster_is_not_converted_while_a_node_is_away(decide):
    assert written_keys(decide(THREE)) == (None, False)


def test_templated_configuration_is_not_edited_and_gets_its_lines(decide):
    draft = decide(templated=["config.yaml"])
    assert (written_keys(draft), draft.stored) == ((None, False), "")
    assert [line.add[0].partition(":")[0] for line in draft.suggested_lines] == [
        "synchronous",
        "keeper",
    ]


def test_file_that_cannot_be_edited_does_not_fail_the_setup(decide, capsys):
    text = PAIR.replace("main:", "main: &both") + "  other: {<<: *both, nodes: {a: {host: a}}}\n"
    assert written_keys(decide(text, cluster="main")) == (None, False)
    assert "Write synchronous: managed and keeper: " in capsys.readouterr().out


@pytest.mark.long
def test_keeper_and_recovery_option_are_both_written_and_undone(decide):
    draft = decide(keeper=True)
    before, local = draft.file.read_text(), Shell("")
    edits = final_steps(with_recovery_option(draft, is_wanted=False), local, [], starts=False)
    assert [local.run(step.act).status for step in edits] == [0]
    cluster = cluster_of(draft.file.read_text())
    assert (cluster.synchronous, cluster.failover.cooldown_mode) == ("strict", "strict")
    assert [local.run(step.take_back).status for step in reversed(edits)] == [0]
    assert draft.file.read_text() == before


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("", "strict"),
        ("    synchronous: unmanaged\n    keeper: null\n", "strict"),
        ("    synchronous: managed\n", "managed"),
    ],
)
def test_strict_is_written_unless_the_setting_is_managed_already(written, expected):
    text = keeper.with_keeper(PAIR + written, "main", "strict", 3 * GB).text
    assert text == f"{PAIR}    synchronous: {expected}\n    keeper: {{max_size: 3GB}}\n"


def test_requested_keeper_is_refused_without_salvage(decide):
    text = f"{PAIR}    failover: {{salvage: false}}\n"
    with pytest.raises(SetupError, match=r"cannot add the keeper: .*salvage: true.*\nNothing was"):
        decide(text, keeper=True)


def test_keeper_is_refused_with_several_daemons():
    daemon = "daemon: {leadership: {kind: etcd, endpoints: ['http://127.0.0.1:2379']}}\n"
    with pytest.raises(SetupError, match="does not work with several daemons"):
        keeper.with_keeper(daemon + PAIR, "main", "strict", GB)


def test_section_shared_by_an_anchor_is_not_edited():
    text = PAIR.replace("main:", "main: &both") + "  other: {<<: *both, nodes: {a: {host: a}}}\n"
    with pytest.raises(SetupError, match="Write synchronous: strict and keeper: "):
        keeper.with_keeper(text, "main", "strict", GB)


@pytest.mark.parametrize(
    ("free", "expected"),
    [(None, 8 * GB), (100 * GB, 8 * GB), (10 * GB, 4 * GB), (GB, 384 * MB), (300 * MB, 0), (0, 0)],
)
def test_max_size_is_at_most_half_of_the_usable_space(free, expected):
    assert keeper.max_size_for(free) == expected


def test_small_disk_gives_a_smaller_keeper_or_none_unless_one_is_requested(decide, monkeypatch):
    monkeypatch.setattr(keeper, "measure_disk", lambda *_: (GB, 0.001))
    assert decide().cluster.keeper.max_size == 384 * MB
    monkeypatch.setattr(keeper, "measure_disk", lambda *_: (300 * MB, 0.001))
    assert written_keys(decide()) == ("managed", False)
    with pytest.raises(SetupError, match="only 300 MB are free"):
        decide(keeper=True)


def test_disk_is_measured_in_the_nearest_directory_and_nothing_is_left(tmp_path):
    free_bytes, flush_s = keeper.measure_disk(Shell(""), tmp_path / "it's/wal/main")
    assert (free_bytes > 0, 0 < flush_s < 5, list(tmp_path.iterdir())) == (True, True, [])


def test_latency_is_the_sum_and_is_not_claimed_without_both_measurements():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        round_trip_s = keeper.measure_round_trip_s(*closed.getsockname())
    assert "ms longer" not in keeper.latency_sentence("pg1", round_trip_s, 0.001)
    assert "about 1.25 ms longer" in keeper.latency_sentence("pg1", 0.00025, 0.001)


@pytest.mark.parametrize(
    "sql", [({"max_wal_senders": 3, "senders": 3},), ({}, {"max_wal_senders": 1})]
)
def test_node_without_a_free_wal_sender_is_refused(decide, sql):
    with pytest.raises(SetupError, match=r"leaves none for the keeper.\n.*max_wal_senders = [46]"):
        decide(sql=sql, keeper=True)


def test_standbys_with_one_name_are_refused_unless_setup_names_them():
    def problems(primary_sql, **standby_sql):
        rows = [{"name": "walreceiver", "address": "192.0.2.12"}]
        primary, standby = pair(primary_sql, {"conninfo": "host=a", **standby_sql})
        primary.server.sql["standbys"] = rows
        servers = [primary, standby, replace(standby, name="pg3")]
        return list(keeper.server_problems(cluster_of(THREE), servers))

    assert problems({}, own_name="") == []
    assert len(problems({}, own_name="twin")) == 2
    assert "application_name=pg3" in problems({"synchronous": "*"}, own_name="")[1]


@pytest.mark.parametrize(
    ("text", "sql", "warning"),
    [
        (PAIR, ({}, {"apply_delay": "1h"}), "pg2 is delayed (recovery_min_apply_delay = 1h)"),
        (PAIR, ({}, {"apply_delay": "1h"}), "wait for its replay only with remote_apply"),
        (WITH_KEEPER, ({}, {"apply_delay": "1h"}), "until it has replayed the new roles"),
        (PAIR, ({}, {"replay_paused": True}), "replay is paused on pg2"),
        (PAIR.replace("0.2}", "0.2, priority: never}"), (), "never`, so commits will depend on"),
        (PAIR, ({"standbys": []},), "pg2 does not stream from pg1, so commits will depend on"),
        (PAIR, ({"synchronous_commit": "remote_apply"},), "until a standby has replayed them"),
        (PAIR, ({"synchronous_commit": "local"},), "a failover can still lose them"),
        (THREE, ({"standbys": []},), ""),
        (PAIR, (), ""),
    ],
)
@pytest.mark.long
def test_unusable_standby_or_commit_level_is_named_first(decide, capsys, text, sql, warning):
    decide(text, sql=sql, keeper=True)
    output = capsys.readouterr().out
    assert warning in output
    assert ("WARNING" in output) == ("With the keeper, losing" not in output) == bool(warning)


def test_keeper_counts_as_acknowledging_only_once_the_primary_shows_it(monkeypatch):
    def obstacle(sql, *, is_receiver=True, **fields):
        primary, _ = pair(sql)
        monkeypatch.setattr(keeper, "look_at", lambda *_: primary.host)
        status = {
            "keeper": {"sentence": "it is full"}, "synchronous": {"in_force": True},
            "mode": "automatic", "paused_by": None, **fields,
        }  # fmt: skip
        return keeper.why_not_acknowledging(status, primary, is_receiver=is_receiver)

    streams, acknowledges = {"keepers": ["keeper"]}, {"keeper_acknowledges": True}
    assert "it is full" in obstacle({})
    assert "does not name the keeper" in obstacle(streams)
    assert "not known to be synchronous" in obstacle(acknowledges, synchronous={"in_force": False})
    assert obstacle(acknowledges) == obstacle(streams, is_receiver=False) == ""
    with pytest.raises(SetupError, match="failoverd resume"):
        obstacle(streams, paused_by="ann")
    with pytest.raises(SetupError, match="only observes"):
        obstacle(streams, mode="observe")


@pytest.mark.long
def test_keeper_in_the_configuration_gets_its_rule_on_every_node_and_the_privileges():
    def nodes_with(text, words, *sql):
        return [step.node for step in plan_for(text, pair(*sql)) if words in step.title]

    assert (nodes_with(WITH_KEEPER, RULE), nodes_with(PAIR, RULE)) == (["pg1", "pg2"], [])
    grant = "set synchronous_standby_names"
    assert (nodes_with(WITH_KEEPER, grant), nodes_with(UNMANAGED, grant)) == (["pg1"], [])
    assert nodes_with(WITH_KEEPER, grant, {"version": 140010}) == []


@pytest.mark.parametrize(
    ("sql", "options", "expected"),
    [
        ((NAMED, NAMED), {}, ("strict", True)),
        ((NAMED,), {}, ("managed", True)),
        ((noted("managed", NAMED), NAMED), {}, ("managed", True)),
        ((noted("strict", NAMED),), {}, ("strict", True)),
        ((noted("managed", OWN),), {}, ("managed", True)),
        ((noted("strict", {}),), {}, ("managed", True)),
        ((NAMED, NAMED), {"keeper": False}, ("managed", False)),
        ((noted("strict", OWN),), {"keeper": False}, ("strict", False)),
    ],
)
@pytest.mark.long
def test_new_monitor_takes_over_the_replication_of_a_lost_one(decide, sql, options, expected):
    assert written_keys(decide(sql=sql, exists=False, **options)) == expected


def test_replacement_moves_the_keepers_rule_to_this_host():
    old, servers = steps.keeper_rule("copier", "192.0.2.9"), pair()
    lines = ["# failoverd at 192.0.2.9: begin", old, "# failoverd at 192.0.2.9: end"]
    hosts = [Installed(member, {"hba": lines}) for member in servers]
    plan = Replacement(hosts, ["192.0.2.9"]).added_to(plan_for(WITH_KEEPER, servers), KEY)
    blocks = [(s.removes, s.arguments["rules"]) for s in plan if s.kind is Kind.ACCESS_RULES]
    assert [(removes, RULE in rules, old in rules) for removes, rules in blocks] == [
        *[(False, True, False)] * 2,
        *[(True, False, True)] * 2,
    ]
