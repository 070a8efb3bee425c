"""Discovered server settings fill in only what the configuration omits."""

from dataclasses import replace
from pathlib import Path

from failoverd.config.load import load
from failoverd.config.policy import node_settings, to_policy, with_installations
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.node_identity import with_installation
from failoverd.core.diagnosis.observation import observe
from failoverd.core.facts.cluster import ClusterView, Installation, NodeReport
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy
from failoverd.daemon.connections import nodes_of

PG1, PG2 = NodeName("pg1"), NodeName("pg2")
FOUND = Installation("/data", "/usr/lib/postgresql/17/bin", 5433, "/run/pg", "postgresql-17")
TWO_LINES = "clusters: {main: {nodes: {pg1: {host: 192.0.2.11}, pg2: {host: 192.0.2.12}}}}\n"


def cluster_of(tmp_path, text=TWO_LINES):
    file = tmp_path / "config.yaml"
    file.write_text(text)
    return load(file, check_files=False).clusters["main"]


def remember(memory, installation):
    report = NodeReport(PG1, 1, installation=installation)
    return observe(memory, ClusterView({PG1: report}), Policy({}))


def test_discovery_completes_minimal_configuration(tmp_path):
    cluster = cluster_of(tmp_path)
    before = nodes_of("main", cluster)[PG1].arguments
    assert (before["data_dir"], before["bin_dir"]) == ("", "")
    completed = with_installations(cluster, remember(Memory(), FOUND))
    postgres = node_settings(completed, "pg1").postgres
    assert (postgres.data_dir, postgres.port) == (Path("/data"), 5433)
    assert to_policy(completed).nodes[PG1].has_service
    assert nodes_of("main", completed)[PG1].address.port == 5433
    assert node_settings(completed, "pg2").postgres.port == 5432


def test_configured_values_override_discovered_values(tmp_path):
    text = TWO_LINES.replace("11}", "11, postgres: {port: 6000, bin_dir: /own}}")
    completed = with_installations(cluster_of(tmp_path, text), Memory(installations={PG1: FOUND}))
    postgres = node_settings(completed, "pg1").postgres
    assert (postgres.port, postgres.bin_dir, postgres.data_dir) == (
        6000,
        Path("/own"),
        Path("/data"),
    )
    text = text.replace("/own", "/own, data_dir: /own")
    cluster = cluster_of(tmp_path, text)
    assert with_installations(cluster, Memory(installations={PG1: FOUND})) == cluster


def test_changed_data_directory_is_not_used_until_accepted(tmp_path):
    cluster, memory = cluster_of(tmp_path), remember(Memory(), FOUND)
    memory = remember(memory, replace(FOUND, bin_dir="/usr/lib/postgresql/18/bin"))
    assert memory.installations[PG1].bin_dir.endswith("18/bin")
    moved = remember(memory, replace(FOUND, data_dir="/other"))
    assert moved.installations == memory.installations
    arguments = nodes_of("main", with_installations(cluster, moved))[PG1].arguments
    assert arguments["data_dir"] == ""
    accepted = with_installation(moved, PG1, moved.moved[PG1])
    arguments = nodes_of("main", with_installations(cluster, accepted))[PG1].arguments
    assert arguments["data_dir"] == "/other"
    assert remember(moved, FOUND).moved == {}
