"""Which replication is in effect, given the configuration, the stored state and the servers."""

import contextlib
import json
import sqlite3
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from failoverd.cli.status import status_screen
from failoverd.config.encryption import stage_of
from failoverd.config.load import load
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.state.effects import SetSynchronous
from failoverd.core.state.machine import Machine
from failoverd.daemon.cluster_setup import cluster_setup
from failoverd.daemon.poll_schedule import SharedResources
from failoverd.journal.codec import loads
from failoverd.observability.status_document import status_document
from tests.support.builders import HOSTS, PG1, PG2, Daemon, healthy, sender, streaming, view

ROLE = {"replication": {"user": "replicator"}}
ETCD = {"leadership": {"kind": "etcd", "endpoints": ["http://127.0.0.1:2379"]}}
TESTS = Path(__file__).parents[2]


def nodes(count=2, **keys):
    return {name: {"host": host, **keys} for name, host in list(HOSTS.items())[:count]}


@pytest.fixture
def configured(tmp_path):
    def setup(daemon=None, *, is_inherited=False, **keys):
        file, own = tmp_path / "config.yaml", {"state_dir": str(tmp_path), **(daemon or {})}
        # The hosts of these probes have neither a replication role nor a start gate.
        bare = {"replication": {"user": ""}, "fencing": {"ladder": ["stop"]}}
        cluster = {"nodes": nodes(), **bare, **keys}
        file.write_text(yaml.safe_dump({"clusters": {"main": cluster}, "daemon": own}))
        configuration = load(file, check_files=False)
        shared, section = SharedResources.of(configuration), configuration.clusters["main"]
        stage = stage_of("main", section, is_inherited=is_inherited)
        return cluster_setup("main", section, configuration.daemon, shared, Memory(), stage)

    return setup


def kind(setup, machine=None, setting=""):
    """Return `synchronous`, and whether a keeper runs."""
    probes = view(healthy(sync=setting), streaming(), None, 200.0)
    policy = setup.policy_for(machine or Machine(), probes)
    mode = "managed" if policy.synchronous_managed else "unmanaged"
    return "strict" if policy.synchronous_strict else mode, policy.keeper


def polled(setup, daemon, setting="", dormant=""):
    """Poll three times, and choose the policy before each step as the supervisor does."""
    primary = healthy(sync=setting, senders=(sender(PG2, "sync" if setting else "async"),))
    standby = streaming(synchronous_standby_names=dormant)
    for _ in range(3):
        probes = view(primary, standby, None, daemon.at)
        daemon.policy = setup.policy_for(daemon.machine, probes)
        daemon.sees(primary, standby)
    return daemon


@pytest.mark.parametrize("count", [1, 2, 3])
def test_default_is_managed_with_the_keeper_for_any_number_of_nodes(configured, count):
    setup = configured(nodes=nodes(count), **ROLE)
    assert kind(setup) == ("managed", True)
    assert setup.keeper.max_bytes == 8 << 30


def test_keeper_section_needs_no_synchronous_key(configured):
    setup = configured(keeper={"max_size": "1GB"}, **ROLE)
    assert (kind(setup), setup.keeper.max_bytes) == (("managed", True), 1 << 30)


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {"keeper": None, **ROLE},
        {"daemon": ETCD, **ROLE},
        {"failover": {"salvage": False}, **ROLE},
        {"nodes": nodes(site="east"), **ROLE},
        {"nodes": nodes() | {PG1: {"host": HOSTS[PG1], "transport": "local"}}, **ROLE},
    ],
    ids=["no role", "declined", "several daemons", "no salvage", "unknown site", "database host"],
)
def test_standbys_alone_acknowledge_where_no_keeper_can_run(configured, keys):
    setup = configured(**keys)
    assert (kind(setup), setup.keeper) == (("managed", False), None)


@pytest.mark.parametrize("mode", ["unmanaged", "managed", "strict"])
@pytest.mark.parametrize("setting", ["", "pg2"])
def test_written_value_means_what_it_says_and_adds_no_keeper(configured, mode, setting):
    assert kind(configured(synchronous=mode, **ROLE), setting=setting) == (mode, False)


@pytest.mark.parametrize("setting", ["FIRST 1 (pg2)", 'ANY 1 ("pg2")', "*"])
def test_operators_value_is_never_replaced(configured, setting):
    setup, daemon = configured(), Daemon()
    for _ in range(3):
        assert not polled(setup, daemon, setting).asked(SetSynchronous)
        assert not daemon.policy.synchronous_managed
        daemon.restarted(10.0)


def test_value_that_an_operator_sets_later_cancels_the_pending_change(configured):
    setup = configured()
    daemon = polled(setup, Daemon())
    assert daemon.asked(SetSynchronous)
    assert not polled(setup, daemon, "pg2").asked(SetSynchronous)


def test_value_that_an_operator_sets_on_a_standby_later_is_not_replaced(configured):
    setup, ours = configured(), 'ANY 1 ("pg2", "failoverd_no_standby")'
    daemon = polled(setup, polled(setup, Daemon()), ours)
    assert [effect.node for effect in daemon.asked(SetSynchronous)] == [PG2]
    assert not polled(setup, daemon, ours, dormant="pg1").asked(SetSynchronous)
    assert daemon.policy.synchronous_managed


@pytest.mark.parametrize("keys", [{}, {"daemon": ETCD, **ROLE}], ids=["one daemon", "etcd"])
def test_own_values_are_recognized_without_a_journal(configured, keys):
    setup, daemon = configured(**keys), Daemon()
    for _ in range(2):
        polled(setup, daemon)
    [own] = daemon.asked(SetSynchronous)
    [dormant] = polled(setup, daemon, own.names).asked(SetSynchronous)

    forgetful = polled(setup, Daemon(), own.names, dormant.names)

    assert forgetful.policy.synchronous_managed
    assert not forgetful.asked(SetSynchronous)


def test_standbys_value_is_cleared_when_the_operator_takes_over(configured):
    setup, dormant = configured(), 'ANY 1 ("pg1", "failoverd_keeper_1")'
    daemon = polled(setup, polled(setup, Daemon()), "pg2", dormant)
    assert [(effect.node, effect.names) for effect in daemon.asked(SetSynchronous)] == [(PG2, "")]


def journal_of_0_5_0():
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.executescript((TESTS / "support/journals/schema-9.sql").read_text())
        return [loads(Machine, text) for (text,) in db.execute("select machine from machines")]


def etcd_record():
    keys = json.loads((TESTS / "compatibility/etcd.json").read_text())
    return [loads(Machine, json.loads(keys["/failoverd/demo/machine"])["machine"])]


@pytest.mark.parametrize("stored", [journal_of_0_5_0, etcd_record])
def test_cluster_of_an_earlier_release_keeps_its_kind_until_the_file_says_otherwise(
    configured, stored
):
    unmanaged = [machine for machine in stored() if not machine.manages_sync_standbys]
    assert unmanaged
    for machine in unmanaged:
        assert kind(configured(**ROLE), machine) == ("unmanaged", False)
        converted = configured(synchronous="managed", keeper={}, **ROLE)
        assert kind(converted, machine) == ("managed", True)


def test_existing_cluster_keeps_its_loss_limits_across_restarts_and_reloads(configured):
    keys = {"failover": {"max_data_loss": "1MB"}, **ROLE}
    earlier = polled(configured(synchronous="unmanaged", **keys), Daemon())
    daemon = replace(earlier)
    for _ in range(3):
        polled(configured(**keys), daemon.restarted(10.0))
        assert daemon.policy == replace(earlier.policy, synchronous_by_default=True)
        assert not daemon.asked(SetSynchronous)


def test_removing_strict_leaves_the_default(configured):
    daemon = polled(configured(synchronous="strict", keeper={}, **ROLE), Daemon())
    assert kind(configured(**ROLE), daemon.machine) == ("managed", True)


def status_of(daemon, **options):
    return status_document("main", daemon.machine, daemon.now, daemon.policy, **options)


def test_status_names_setup_for_an_unconverted_cluster_and_all_is_well(configured):
    daemon = polled(configured(synchronous="unmanaged"), Daemon())
    assert "replication: failoverd setup" not in status_screen(status_of(daemon))
    status = status_of(polled(configured(), daemon))
    assert status["verdict"]["level"] == "well"
    assert "synchronous replication: failoverd setup\n" in f"{status_screen(status)}\n"
    several = status_screen(status_of(daemon, is_one_of_several=True))
    assert "failoverd setup --cluster main" in several


@pytest.mark.parametrize(
    ("keys", "inherited", "new", "converted"),
    [
        ({}, "prefer", "channel-binding", "channel-binding"),
        ({"sslmode": "require"}, "require", "require", "channel-binding"),
        ({"sslmode": "require", "sslrootcert": "/ca"}, "require", "require", "require"),
        ({"sslcert": "/crt", "sslkey": "/key"}, "prefer", "prefer", "prefer"),
        *(
            ({"sslmode": mode}, mode, mode, mode)
            for mode in ("disable", "prefer", "verify-full", "channel-binding")
        ),
    ],
)
@pytest.mark.long
def test_only_an_inherited_cluster_is_lenient_until_setups_marker(
    configured, tmp_path, keys, inherited, new, converted
):
    def observe(*, is_inherited):
        ssh, role = {"known_hosts": str(tmp_path / "known_hosts")}, {"user": "replicator", **keys}
        setup = configured(is_inherited=is_inherited, ssh=ssh, sql=keys, replication=role)
        node, screen = setup.nodes[PG1], status_screen(status_of(polled(setup, Daemon())))
        assert node.address.allows_clear_text == node.role_allows_clear_text
        assert node.address.sslmode == node.replication.sslmode
        has_note = "connections: failoverd setup" in screen
        return node.address.sslmode, node.address.allows_clear_text, has_note

    is_written = "sslmode" in keys
    assert observe(is_inherited=True) == (inherited, True, inherited != converted)
    assert observe(is_inherited=False) == (new, is_written, new != converted)
    (tmp_path / "main.encrypted").touch()
    assert observe(is_inherited=True) == (converted, is_written, False)
