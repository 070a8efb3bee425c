"""Undo and the replacement of a lost monitor act on what is found on the hosts."""

import io
import json
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.config.grants import verifier
from failoverd.effects.conninfo import PASSFILE
from failoverd.setup.execution import installed
from failoverd.setup.execution.installed import Installed, live_daemons
from failoverd.setup.hosts.findings import Member, Server
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install import access
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.options import Options
from failoverd.setup.install.replacement import (
    Replacement,
    other_monitors,
    refuse_new_passwords,
    unknown_passwords,
    wait_until_disarmed,
)
from failoverd.setup.install.rotation import OwnDaemon
from failoverd.setup.planning.plan import REPLICATION, cluster_of, configuration_text
from failoverd.setup.scripts import read_scripts
from failoverd.setup.steps import steps
from failoverd.setup.undo.undo_survey import Survey
from failoverd.text import hba_rule
from tests.support.inspected_hosts import KEY, SECRETS, host, lines, pair, query_result, steps_for

GATE = {"start-gate": ["0  /usr/local/libexec/failoverd-start-gate"], "gate_closed": ["yes"]}
STANDBY = {"data_file": ["standby.signal"]}
OLD_KEY = "ssh-ed25519 AAAAold failoverd"
WITH_KEEPER = 'ANY 1 ("pg2", "failoverd_keeper_0123abcd")'


def node(name, facts=None, *, runs=True, **sql):
    found = host(name, lines(sql=query_result(**sql)))
    server = found.servers[0] if runs else replace(found.servers[0], sql={})
    return Installed(Member(name, found, server), {**GATE, **(facts or {})})


def survey(*nodes, **failures):
    return Survey({one.member.name: one for one in nodes}, failures)


def monitor_at(address, key, *nodes):
    """Return the lines that setup on a monitor has written on a host."""
    rules = [hba_rule("postgres", REPLICATION, at, replication=True) for at in nodes]
    rules.append(hba_rule("postgres", "failoverd", address))
    return {
        "key": [f'restrict,from="{address}",command="/opt/failoverd/failoverd-host" {key}'],
        "hba": [f"# failoverd at {address}: begin", *rules, f"# failoverd at {address}: end"],
        "hba_file": ["/data/pg_hba.conf"],
    }


def test_only_a_node_without_standby_signal_beside_the_primary_stays_fenced():
    nodes = node("pg1", runs=False), node("pg2"), node("pg3", STANDBY, runs=False)
    cluster = survey(*nodes, pg4="no route")
    cluster.refuse_without_primary()
    fenced = filter(cluster.may_be_replaced_primary, ("pg1", "pg2", "pg3", "pg4"))
    assert list(fenced) == ["pg1", "pg4"]


@pytest.mark.parametrize(
    "nodes",
    [
        (node("pg1"), node("pg2")),
        (node("pg1", runs=False), node("pg2", STANDBY, in_recovery=True)),
        (node("pg1"), node("pg2", STANDBY, in_recovery=True, timeline=2)),
    ],
    ids=["two primaries", "no primary", "a standby follows a newer primary"],
)
def test_undo_is_refused_unless_the_primary_is_certain(nodes):
    with pytest.raises(SetupError, match="cannot tell which node is the primary"):
        survey(*nodes).refuse_without_primary()


def test_data_that_a_rejoin_saved_is_named_as_a_leftover():
    cluster = survey(node("pg1", {"old_data": ["/data.failoverd"]}, runs=False))
    assert [note for _, note in cluster.leftovers() if note.startswith("/data.failoverd, ")]


@pytest.mark.parametrize("masks", [[], ["postgresql@15-main.service"]])
def test_data_of_another_version_is_a_leftover_only_after_an_upgrade(masks):
    facts = {"other_version": ["/15/main"], **({"masked_unit": masks} if masks else {})}
    notes = [note for _, note in survey(node("pg1", facts, runs=False)).leftovers()]
    assert any(note.startswith("/15/main, ") for note in notes) is bool(masks)


def test_data_that_was_saved_under_an_earlier_major_version_is_found(tmp_path):
    saved = [tmp_path / "18/main.failoverd", tmp_path / "17/main.failoverd"]
    for directory in (*saved, tmp_path / "17/other.failoverd"):
        (directory / "old-9").mkdir(parents=True)
    script = read_scripts("hosts/say.sh", "execution/find_installed.sh")
    files_only = script.partition("\nstate_dir=")[0]
    output = subprocess.run(
        ["sh", "-c", f"data_dir=$1\n{files_only}", "sh", tmp_path / "18/main"],
        capture_output=True, text=True, check=True,
    ).stdout  # fmt: skip
    found = [line for line in output.splitlines() if line.startswith("old_data=")]
    assert found == [f"old_data={directory}" for directory in saved]


@pytest.mark.parametrize("runs", [True, False])
def test_undo_says_that_it_cannot_list_what_a_stopped_server_keeps(runs):
    notes = [note for _, note in survey(node("pg1", runs=runs)).leftovers()]
    assert any("stopped server" in note for note in notes) is not runs


def test_stopped_and_unmonitored_standbys_count_as_users_of_the_role():
    stopped = node("pg2", {**STANDBY, "replication_user": [REPLICATION]}, runs=False)
    assert survey(node("pg1"), stopped).replicating_as(REPLICATION) == ["pg2"]
    primary = node("pg1", standbys=[{"address": "192.0.2.13", "user": REPLICATION}])
    assert survey(primary).replicating_as(REPLICATION) == ["192.0.2.13"]
    assert survey(node("pg1", replication_user=REPLICATION)).replicating_as(REPLICATION) == []


def test_replacement_revokes_before_new_passwords_and_keeps_replication_rules():
    members = pair({"passwords": {"failoverd": verifier("lost"), "mine": verifier("lost")}})
    hosts = [Installed(m, monitor_at("192.0.2.9", OLD_KEY, "192.0.2.13")) for m in members]
    roles = unknown_passwords(members[0], {"failoverd": SECRETS.password, "mine": "other"})
    replacement = Replacement(hosts, other_monitors(hosts, KEY), roles)
    assert (replacement.addresses, roles) == (["192.0.2.9"], ["failoverd"])
    plan = replacement.added_to(steps_for(replacement.without_passwords(members)), KEY)
    assert all("192.0.2.13/32" in step.title for step in plan[:2])
    assert [step.removes for step in plan[:7]] == [False] * 2 + [True] * 4 + [False]
    assert "cannot update 192.0.2.13" in "".join(replacement.notice)


def test_own_key_and_address_are_no_other_monitor():
    member = pair()[0]
    assert other_monitors([Installed(member, monitor_at("192.0.2.1", KEY))], KEY) == []
    assert other_monitors([Installed(member, monitor_at("192.0.2.1", OLD_KEY))], KEY) != []


def test_replaced_secrets_of_this_host_are_not_called_a_lost_monitor():
    hosts = [Installed(member, monitor_at("192.0.2.1", OLD_KEY)) for member in pair()]
    key, password, *_ = Replacement(hosts, other_monitors(hosts, KEY), ["failoverd"]).notice
    assert key == "This revokes the earlier SSH key from this host's address."
    assert password == "The password of failoverd is changed to the one in this host's file."
    with pytest.raises(SetupError, match=r"systemctl stop failoverd && failoverd setup$"):
        refuse_new_passwords(pair(), ["failoverd"], ["192.0.2.1"])


def test_revoking_a_key_at_its_old_address_keeps_it_at_the_new_one(tmp_path):
    file, member = tmp_path / "keys", pair()[0]
    old, new = (monitor_at(address, KEY)["key"][0] for address in ("192.0.2.9", "192.0.2.1"))
    file.write_text(f"{old}\n{new}\n")
    (step,) = Installed(member, {"key": [old]}).keys
    script = step.act.removesuffix("act\n") + f"file={file}; others | cat"
    assert Shell("").run(script).output == f"{new}\n"


def test_new_passwords_are_refused_for_a_live_daemon_or_an_unlisted_standby():
    with pytest.raises(SetupError, match=r"192\.0\.2\.9 is monitoring this cluster"):
        refuse_new_passwords(pair(), ["failoverd"], ["192.0.2.9"])
    primary = node("pg1", standbys=[{"address": "192.0.2.13", "user": REPLICATION}]).member
    with pytest.raises(SetupError, match="Name every host"):
        refuse_new_passwords([primary], [REPLICATION], [])


@pytest.mark.long
def test_new_passwords_are_refused_while_the_dead_man_switch_stays_armed(monkeypatch):
    wait_until_disarmed(node("pg1"), print)
    armed = node("pg1", {"armed": ["yes"]})
    monkeypatch.setattr("failoverd.setup.install.replacement.DISARM_S", 1)
    monkeypatch.setattr("failoverd.setup.install.replacement.installed_on", lambda *_: armed)
    with pytest.raises(SetupError, match=r"still armed(?s:.*)--release /data"):
        wait_until_disarmed(armed, print)


@pytest.mark.long
def test_daemon_is_live_only_if_it_sends_another_query(monkeypatch):
    before = node("pg1", now=100, daemons={"live": 99, "lost": 99, "192.0.2.1": 99})
    after = node("pg1", now=110, daemons={"live": 109, "lost": 99, "192.0.2.1": 109})
    monkeypatch.setattr(installed, "look_at", lambda *_: after.member.host)
    assert live_daemons([before.member], but_own=True) == ["live"]


@pytest.mark.parametrize(
    ("conninfo", "password"),
    [
        ("host=a user=replicator password='a secret'", "a secret"),
        ("postgresql://replicator:a%20secret@a", "a secret"),
        (f"host=a user={REPLICATION} password=stale", SECRETS.replication_password),
        (f"host=a user={REPLICATION} passfile=/old", SECRETS.replication_password),
    ],
)
@pytest.mark.long
def test_changed_conninfo_has_its_password_only_in_a_file(conninfo, password):
    plan = steps_for(pair(standby={"conninfo": conninfo, "own_name": ""}))
    (step,) = (step for step in plan if "primary_conninfo" in step.title)
    assert step.arguments["secret"] == f"*:*:*:*:{password}"
    assert f"passfile={PASSFILE}" in step.arguments["setting"]
    assert password not in step.arguments["setting"] + step.to_paste + step.title


def test_current_password_moves_to_a_file_on_the_primary_too():
    conninfo = f"host=a user={REPLICATION} password={SECRETS.replication_password}"
    plan = steps_for(pair({"conninfo": conninfo}, {"conninfo": conninfo}))
    settings = [step.arguments["conninfo"] for step in plan if "primary_conninfo" in step.title]
    assert settings == [f"host=a user={REPLICATION} passfile={PASSFILE}"] * 2


def test_package_removal_names_the_hosts_unless_setup_was_undone(tmp_path):
    def notice():
        words = ["sh", Path(__file__).parents[4] / "packaging/removal-notice", tmp_path]
        return subprocess.run(words, capture_output=True, text=True, check=True).stdout

    assert notice() == ""
    entries = [{"target": target, "node": ""} for target in ("", "me@pg2", "pg1", "pg1")]
    (tmp_path / "setup.json").write_text(json.dumps(entries, indent=1))
    assert notice().endswith("  failoverd setup --undo me@pg2 pg1\n")
    assert "synchronous_standby_names" not in notice()
    (tmp_path / "config.yaml").write_text("    synchronous: unmanaged\n    # keeper: {}\n")
    assert "synchronous_standby_names" not in notice()
    (tmp_path / "config.yaml").write_text("    synchronous: strict\n")
    assert "alter system set synchronous_standby_names = ''" in notice()
    assert "already run" not in notice()
    (tmp_path / "setup.json").unlink()
    assert notice().startswith("If you have already run `failoverd setup --undo`")


@pytest.mark.parametrize(
    ("first", "second", "is_managed", "expected"),
    [
        (WITH_KEEPER, WITH_KEEPER, False, ["pg2", "pg1"]),
        (WITH_KEEPER, 'ANY 1 ("pg1")', False, ["pg2", "pg1"]),
        (WITH_KEEPER, "mine", False, ["pg1"]),
        ("", 'ANY 1 ("failoverd_no_standby")', False, ["pg2"]),
        ("", 'ANY 1 ("pg1")', True, ["pg2"]),
        ("", 'ANY 1 ("pg1")', False, []),
    ],
)
def test_undo_clears_only_the_settings_that_failoverd_wrote(first, second, is_managed, expected):
    nodes = (
        node("pg1", {"synchronous": [first]}, runs=False),
        node("pg2", {"synchronous": [second]}),
    )
    cluster = replace(
        survey(*nodes), clusters={"pg1": "c", "pg2": "c"}, managed=frozenset("c" * is_managed)
    )
    assert [target for _, target in cluster.synchronous_steps()] == expected


def test_slots_and_a_synchronous_setting_that_stay_are_named():
    slots = [{"name": "pg2", "active": True}, {"name": "pg3", "active": False}]
    notes = [note for _, note in survey(node("pg1", slots=slots, synchronous="mine")).leftovers()]
    assert [note.partition(",")[0] for note in notes] == [
        "synchronous_standby_names = 'mine'",
        "the replication slot pg2",
        "the replication slot pg3",
    ]
    assert notes[-1].endswith("psql -c \"select pg_drop_replication_slot('pg3')\"")


def test_keeper_on_another_monitor_is_found_by_its_rule():
    def with_keeper_at(address):
        facts = monitor_at(address, KEY)
        facts["hba"].insert(1, steps.keeper_rule(REPLICATION, address))
        return survey(node("pg1", facts))

    assert with_keeper_at("192.0.2.9").other_keepers == ["192.0.2.9"]
    assert with_keeper_at("192.0.2.1").other_keepers == []
    assert survey(node("pg1", monitor_at("192.0.2.9", KEY, "192.0.2.12"))).other_keepers == []


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    ("typed", "yes", "live", "revoked"),
    [
        ("y\n", False, [], ["192.0.2.9"]),
        ("\n", False, [], []),
        ("", False, [], []),
        ("y\n", True, [], []),
        ("y\n", False, ["192.0.2.9"], []),
    ],
)
def test_silent_monitor_is_revoked_only_if_the_operator_says_it_is_gone(
    tmp_path, monkeypatch, capsys, typed, yes, live, revoked
):
    facts, servers = monitor_at("192.0.2.9", OLD_KEY), pair()
    monkeypatch.setattr(access, "live_daemons", lambda _: live)
    monkeypatch.setattr("sys.stdin", Terminal(typed))
    options = Options((), tmp_path / "config.yaml", yes=yes)
    cluster = cluster_of(configuration_text(servers, "/etc/failoverd", "main", observe=False))
    daemon = OwnDaemon(None, Shell(""), tmp_path, "main", cluster, is_running=False)
    hosts = [Installed(member, facts) for member in servers]
    replacement = access._replacement(Dialogue(options, print), daemon, hosts, SECRETS, [])
    assert (replacement.addresses, replacement.roles) == (revoked, ())
    assert ("192.0.2.9 has access" in capsys.readouterr().out) == (not live)
    assert len(replacement.added_to([], KEY)) == 4 * len(revoked)


@pytest.mark.parametrize("gate", [GATE, {}], ids=["closed gate", "open gate"])
def test_undo_does_not_take_a_full_server_for_a_stopped_one(gate):
    found = host("pg2", "server=7\ndata_dir=/data\nsql_error=sorry, too many clients already\n")
    full = Installed(Member("pg2", found, Server("/data")), gate)
    with pytest.raises(SetupError, match=r"pg2 is running .* too many clients") as refusal:
        survey(node("pg1", runs=False), full).refuse_without_primary()
    assert "Start the primary" not in str(refusal.value)
    survey(node("pg1"), replace(full, facts={**gate, **STANDBY})).refuse_without_primary()


@pytest.mark.parametrize("fact", ["masked_unit", "blocking_drop_in"])
def test_blocked_unit_of_the_previous_version_is_listed_as_left(fact):
    left = survey(node("pg1", {fact: ["postgresql-15.service"]}, runs=False)).leftovers()
    assert any("postgresql-15.service" in note for _, note in left)
