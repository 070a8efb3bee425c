"""Configured values reach the cluster settings, the node settings and the policy."""

import re
from pathlib import Path

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from failoverd.config.daemon_section import Daemon
from failoverd.config.files import SecretMissing, reveal
from failoverd.config.load import load, schema
from failoverd.config.models import Cluster, Configuration, Node
from failoverd.config.policy import node_settings, password, to_policy
from failoverd.config.section import Secret, Section
from failoverd.config.values import duration, show_duration, size
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import DeadManPolicy
from failoverd.daemon.connections import nodes_of
from failoverd.text import typed_size
from tests.docs.configuration_page import page
from tests.support.config_files import SHORT, write

ROOT = Path(__file__).parents[3]


def test_minimal_configuration_loads(tmp_path):
    configuration = load(write(tmp_path, SHORT), check_files=False)
    assert list(configuration.clusters["main"].nodes) == ["pg1", "pg2"]


@pytest.mark.parametrize(
    ("typed", "canonical"),
    [
        ("    detection:\n    redirect:\n    rejoin: AUTO\n", ""),
        ("    detection: {fast_path: off, write_check: 'Yes', failures: '5'}\n",
         "    detection: {fast_path: false, write_check: true, failures: 5}\n"),
        ("    detection: {interval: 5 sec, busy_limit: 5m}\n",
         "    detection: {interval: 5s, busy_limit: 5min}\n"),
        ("    failover: {max_data_loss: 16mb, salvage_rate: 64 K, mode: Observe}\n",
         "    failover: {max_data_loss: 16MB, salvage_rate: 64kB, mode: observe}\n"),
        ("    switchover: {max_lag: 0.5GiB}\n", "    switchover: {max_lag: 512MB}\n"),
        ("    fencing: {ladder: [stop, dead_man: ]}\n",
         "    fencing: {ladder: [stop, {dead_man: {}}]}\n"),
        ("daemon: {log: {level: WARN}, listen: [::]:9187}\n",
         "daemon: {log: {level: warning}, listen: '[::]:9187'}\n"),
        ("daemon:\n  listen:localhost:9187\n  log: {level:debug, format:console}\n",
         "daemon: {listen: 'localhost:9187', log: {level: debug, format: console}}\n"),
        ("daemon:\n\u00a0\u00a0listen:\u00a0[2001:db8::11]:9187 # ours\n",
         "daemon: {listen: '[2001:db8::11]:9187'}\n"),
    ],
)  # fmt: skip
def test_alternative_spellings_equal_canonical_form(tmp_path, typed, canonical):
    actual, expected = (
        load(write(tmp_path, SHORT + more), check_files=False) for more in (typed, canonical)
    )
    assert actual == expected


@pytest.mark.parametrize("host", ["::1", "[::1]", "'[::1]'", "2001:db8::11", "[2001:db8::11]"])
def test_ipv6_host_is_accepted_with_or_without_brackets(tmp_path, host):
    text = SHORT.replace("192.0.2.12", host)
    nodes = load(write(tmp_path, text), check_files=False).clusters["main"].nodes
    assert nodes["pg2"].host == host.strip("[]'")


def test_example_is_valid_and_shows_every_default():
    example = load(ROOT / "config.yaml", check_files=False)
    assert example.daemon == Daemon()
    cluster = example.clusters["main"]
    written = {"nodes", "postgres", "sql", "ssh"}
    for name, field in Cluster.model_fields.items():
        if name not in written:
            assert getattr(cluster, name) == field.get_default(call_default_factory=True), name
    for section in ("postgres", "sql", "ssh"):
        for key, field in type(getattr(cluster, section)).model_fields.items():
            value = getattr(getattr(cluster, section), key)
            assert value == field.get_default() or field.get_default() is None, (section, key)


def test_example_loads_when_its_files_exist(tmp_path):
    text = (ROOT / "config.yaml").read_text()
    for name in ("password", "id_ed25519", "known_hosts"):
        (tmp_path / name).write_text("something")
        (tmp_path / name).chmod(0o600)
    configuration = load(write(tmp_path, text.replace("/etc/failoverd", str(tmp_path))))
    assert set(configuration.clusters) == {"main"}


@pytest.mark.parametrize(
    ("place", "model"),
    [
        ((), Configuration),
        (("clusters", "main"), Cluster),
        (("daemon",), Daemon),
        (("clusters", "main", "nodes", "pg2"), Node),
        *(
            (("clusters", "main", key), field.annotation)
            for key, field in Cluster.model_fields.items()
            if issubclass(field.annotation if isinstance(field.annotation, type) else str, Section)
        ),
        *((("daemon", key), Daemon.model_fields[key].annotation) for key in ("log", "leadership")),
    ],
)
def test_example_has_each_key_in_its_section(place, model):
    text = (ROOT / "config.yaml").read_text()
    section = yaml.safe_load(text)
    for part in place:
        section = section[part]
    in_comments = set(re.findall(r"^ *# (\w+):", text, re.MULTILINE))
    assert set(model.model_fields) - set(section) <= in_comments


def test_example_mentions_every_key():
    text = (ROOT / "config.yaml").read_text()
    definitions = schema()["$defs"]
    keys = {key for part in definitions.values() for key in part.get("properties", {})}
    missing = {key for key in keys if not re.search(rf"\b{key}:", text)}
    assert missing == set()


def test_configuration_page_matches_models():
    assert (ROOT / "docs" / "configuration.md").read_text() == page(), "run: make docs"


def test_node_overrides_cluster_settings(tmp_path):
    text = SHORT.replace("12}", "12, priority: never, postgres: {port: 5433}}")
    cluster = load(write(tmp_path, text), check_files=False).clusters["main"]
    assert node_settings(cluster, "pg1").postgres.port == 5432
    assert node_settings(cluster, "pg2").postgres.port == 5433
    assert str(node_settings(cluster, "pg2").postgres.data_dir) == "/data"
    policy = to_policy(cluster)
    assert policy.nodes[NodeName("pg2")].never
    assert policy.nodes[NodeName("pg2")].port == 5433


def test_explicit_rejoin_delay_turns_the_quick_rejoin_off(tmp_path):
    config = load(write(tmp_path, f"{SHORT}    rejoin_delay: 60s\n"), check_files=False)
    assert not to_policy(config.clusters["main"]).quick_rejoin


@pytest.mark.parametrize(
    ("rung", "expected"),
    [
        ("{dead_man: {}}", DeadManPolicy(5.0)),
        ("{dead_man: {ttl: 8s, standbys: [pg2]}}", DeadManPolicy(8.0, frozenset({"pg2"}))),
    ],
)
def test_dead_man_rung_appears_in_ladder_and_policy(tmp_path, rung, expected):
    text = SHORT + f"    fencing: {{ladder: [stop, {rung}]}}\n"
    cluster = load(write(tmp_path, text), check_files=False).clusters["main"]
    assert to_policy(cluster).dead_man == expected
    ladder = nodes_of("main", cluster)[NodeName("pg1")].rungs
    assert [step.name for step in ladder] == ["stop", "dead_man"]


def test_password_is_read_on_use_and_never_shown(tmp_path, monkeypatch):
    file = tmp_path / "password"
    file.write_text("hunter2\n")
    text = SHORT + f"    sql: {{password_file: {file}}}\n"
    configuration = load(write(tmp_path, text), check_files=False)
    sql = configuration.clusters["main"].sql
    assert password(sql) == "hunter2"
    assert "hunter2" not in repr(configuration)
    file.unlink()
    with pytest.raises(SecretMissing, match="cannot be read"):
        password(sql)
    monkeypatch.setenv("THE_PASSWORD", "hunter3")
    text = SHORT + "    sql: {password: {env: THE_PASSWORD}}\n"
    assert (
        password(load(write(tmp_path, text), check_files=False).clusters["main"].sql) == "hunter3"
    )


def test_missing_secret_error_names_its_source(tmp_path, monkeypatch):
    empty = tmp_path / "empty"
    empty.touch()
    with pytest.raises(SecretMissing, match="no secret in its first line"):
        reveal(Secret(file=empty))
    monkeypatch.delenv("THE_PASSWORD", raising=False)
    with pytest.raises(SecretMissing, match="THE_PASSWORD is not set"):
        reveal(Secret(env="THE_PASSWORD"))
    monkeypatch.delenv("CREDENTIALS_DIRECTORY", raising=False)
    with pytest.raises(SecretMissing, match="CREDENTIALS_DIRECTORY"):
        reveal(Secret(credential="password"))
    (tmp_path / "password").write_text("hunter4\n")
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path))
    assert reveal(Secret(credential="password")) == "hunter4"


def test_node_password_replaces_cluster_password_from_any_source(tmp_path):
    text = SHORT.replace("12}", "12, sql: {password: {env: OTHER}}}")
    text += "    sql: {user: watcher, password_file: /password}\n"
    cluster = load(write(tmp_path, text), check_files=False).clusters["main"]
    node_sql = node_settings(cluster, "pg2").sql
    assert (node_sql.user, node_sql.password_file, node_sql.password) == (
        "watcher",
        None,
        Secret(env="OTHER"),
    )
    assert node_settings(cluster, "pg1").sql == cluster.sql


def test_node_inherits_non_default_cluster_settings(tmp_path):
    text = SHORT.replace("/data", "/data\n      port: 6000")
    text = text.replace("12}", "12, transport: local, postgres: {service: pg}}")
    cluster = load(write(tmp_path, text), check_files=False).clusters["main"]
    pg1, pg2 = (node_settings(cluster, name) for name in ("pg1", "pg2"))
    assert (pg1.postgres.port, pg1.postgres.service, pg1.transport) == (6000, "", "ssh")
    assert (pg2.postgres.port, pg2.postgres.service, pg2.transport) == (6000, "pg", "local")


def test_node_can_override_setting_back_to_default(tmp_path):
    text = SHORT.replace("/data", "/data\n      port: 6000").replace(
        "12}", "12, postgres: {port: 5432}}"
    )
    cluster = load(write(tmp_path, text), check_files=False).clusters["main"]
    assert node_settings(cluster, "pg2").postgres.port == 5432


@given(st.integers(0, 8000), st.sampled_from(["ms", "s", "min", "h"]))
def test_duration_is_parsed_in_each_unit(number, unit):
    seconds = {"ms": 0.001, "s": 1, "min": 60, "h": 3600}[unit]
    assert duration(f"{number}{unit}") == pytest.approx(number * seconds)


@given(st.integers(0, 10**6), st.sampled_from(["B", "kB", "MB", "GB"]))
def test_size_units_are_powers_of_1024(number, unit):
    power = {"B": 0, "kB": 1, "MB": 2, "GB": 3}[unit]
    assert size(f"{number}{unit}") == number * 1024**power


@given(st.integers(1, 10**9))
def test_formatted_duration_and_size_round_trip(number):
    assert duration(show_duration(number / 1000)) == pytest.approx(number / 1000)
    assert size(typed_size(number)) == number


@given(st.text())
def test_arbitrary_text_parses_as_quantity_or_gives_hint(text):
    for read in (duration, size):
        try:
            read(text)
        except ValueError as error:
            assert "; write a" in str(error)


def test_schema_describes_every_key_and_shows_defaults_with_units():
    definitions = schema()["$defs"]
    for name, part in definitions.items():
        for key, field in part.get("properties", {}).items():
            assert field.get("description") or "$ref" in field, (name, key)
            assert not isinstance(field.get("default"), float), (name, key)
    assert definitions["Detection"]["properties"]["interval"]["default"] == "1s"
    assert definitions["Failover"]["properties"]["max_data_loss"]["default"] == "16MB"
    assert definitions["Node"]["properties"]["postgres"]["$ref"] == "#/$defs/Postgres"
