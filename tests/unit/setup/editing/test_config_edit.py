"""`add` and `remove` edit the configuration, and keep its comments and layout."""

import random

import pytest
import yaml

from failoverd.setup.editing.config_edit import read_configuration
from failoverd.setup.editing.yaml_edit import without
from failoverd.setup.hosts.shell import SetupError

TEXT = """\
# Production.
clusters:
  main:
    nodes:
      pg1: {host: 192.0.2.11}   # in the basement
      # The second site.
      pg2:
        host: 192.0.2.12  # rack 7
        priority: 50

    # Who takes over.
    fencing:
      ladder: [stop, {dead_man: {standbys: [pg1, pg2]}}]
    health_checks: {ports: {pg2: 8002}}
    redirect:
      - haproxy:
          socket: /run/haproxy.sock
          backend: postgres  # keep this
          servers: {pg2: second, pg1: first}
"""
WITHOUT_PG2 = """\
# Production.
clusters:
  main:
    nodes:
      pg1: {host: 192.0.2.11}   # in the basement
      # The second site.

    # Who takes over.
    fencing:
      ladder: [stop, {dead_man: {standbys: [pg1]}}]
    redirect:
      - haproxy:
          socket: /run/haproxy.sock
          backend: postgres  # keep this
          servers: {pg1: first}
"""


def configuration(tmp_path, text):
    (tmp_path / "config.yaml").write_bytes(text.encode())
    return read_configuration(tmp_path / "config.yaml", None)


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_removing_a_node_deletes_every_mention_of_it_and_nothing_else(tmp_path, line_end):
    edit = configuration(tmp_path, TEXT.replace("\n", line_end)).without_node("pg2")
    assert edit.after == WITHOUT_PG2.replace("\n", line_end)
    assert list(edit.cluster.nodes) == ["pg1"]


@pytest.mark.parametrize("name", ["pg3", "3", "no", "db-1.example.com"])
def test_adding_and_removing_a_node_restores_the_text(tmp_path, name):
    added = configuration(tmp_path, TEXT).with_node(name, {"host": "192.0.2.13"})
    assert added.cluster.nodes[name].host == "192.0.2.13"
    assert added.without_node(name).after == TEXT


def test_node_that_defines_an_anchor_is_left_to_the_operator(tmp_path):
    text = "clusters:\n main:\n  nodes:\n   a: &a {host: a}\n   b: {<<: *a, host: b}\n"
    with pytest.raises(SetupError, match="Remove a from the file by hand"):
        configuration(tmp_path, text).without_node("a")


def test_edit_that_would_be_invalid_is_refused_with_the_key(tmp_path):
    with pytest.raises(SetupError, match=r"(?s)become invalid.*config\.yaml.*pg3\.host"):
        configuration(tmp_path, TEXT).with_node("pg3", {"host": "192.0.2.11"})


@pytest.mark.parametrize("seed", range(30))
def test_any_entry_is_removed_in_any_style(seed):
    rng = random.Random(seed)
    values = [1, "a: b", [1, [2, 3]], {"x": {"y": "#"}}, "two words"]
    nodes = {f"n{number}": rng.choice(values) for number in range(rng.randint(2, 5))}
    data = {"before": 1, "nodes": dict(nodes), "z": 2}
    dumper = type("Dumper", (yaml.SafeDumper,), {"ignore_aliases": lambda *_: True})
    style = rng.choice([True, False, None])
    text = yaml.dump(data, Dumper=dumper, default_flow_style=style, width=rng.choice([20, 200]))
    del data["nodes"][name := rng.choice(list(nodes))]
    assert yaml.safe_load(without(text, ("nodes", name))) == data


@pytest.mark.parametrize(("is_managed", "mode"), [(True, "managed"), (False, "unmanaged")])
def test_edited_cluster_has_the_replication_that_the_daemon_applies(tmp_path, is_managed, mode):
    text = "clusters:\n main:\n  replication: {user: r}\n  nodes:\n   a: {host: a}\n"
    edit = configuration(tmp_path, text).with_replication(is_managed=is_managed)
    edit = edit.with_node("b", {"host": "b"})
    assert (edit.cluster.synchronous, edit.cluster.keeper is not None) == (mode, is_managed)
    assert "synchronous" not in edit.after
