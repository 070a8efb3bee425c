"""Clusters that share setup.json and a node name never use each other's recorded changes."""

import pytest
import yaml

from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record import Record
from failoverd.setup.record.record_scope import scope_of
from failoverd.setup.steps.steps import new_file

KEY = new_file("pg1", "/key: a key", "/key", "text", mode="600")


def configure(file, **hosts):
    clusters = {name: {"nodes": {"pg1": {"host": host}}} for name, host in hosts.items()}
    file.write_text(yaml.safe_dump({"clusters": clusters}))
    return file


def record_of(file, cluster):
    return Record(Shell(""), str(file.parent), scope_of(file, cluster))


@pytest.fixture(params=["one file", "two files"])
def clusters(request, tmp_path):
    """Return the file and name of two clusters that each have a node called pg1."""
    if request.param == "one file":
        file = configure(tmp_path / "config.yaml", a="192.0.2.11", b="192.0.2.21")
        return (file, "a"), (file, "b")
    first = configure(tmp_path / "a.yaml", main="192.0.2.11")
    return (first, "main"), (configure(tmp_path / "b.yaml", main="192.0.2.21"), "main")


@pytest.mark.long
def test_each_cluster_finds_its_own_host(clusters):
    first, second = clusters
    record_of(*first).add(KEY, "root@a1")
    assert record_of(*second).on_host_of("pg1") == []
    assert not record_of(*second).has_made("pg1", "/key")
    record_of(*second).add(KEY, "root@b1")
    assert [record_of(*c).target_of("pg1") for c in clusters] == ["root@a1", "root@b1"]


@pytest.mark.long
def test_ambiguous_change_of_an_earlier_release_is_kept_but_not_used(clusters, tmp_path):
    Record(Shell(""), str(tmp_path)).add(KEY, "root@a1")
    assert [record_of(*cluster).target_of("pg1") for cluster in clusters] == ["", ""]
    record_of(*clusters[1]).add(KEY, "root@b1")
    assert [e.target for e in Record(Shell(""), str(tmp_path)).made] == ["root@a1", "root@b1"]


def test_only_cluster_keeps_its_changes_after_an_upgrade_a_rename_or_a_backup(tmp_path):
    Record(Shell(""), str(tmp_path)).add(KEY, "root@a1")
    file = configure(tmp_path / "config.yaml", main="192.0.2.11")
    configure(tmp_path / "backup.yaml", main="192.0.2.11")
    (tmp_path / "other.yaml").write_text("not: a configuration\n")
    for name in ("main", "renamed"):
        record = record_of(configure(file, **{name: "192.0.2.11"}), name)
        assert record.target_of("pg1") == "root@a1"
        record.add(KEY, "root@a1")
        assert len(record.made) == 1
