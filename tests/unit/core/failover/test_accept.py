"""`failoverd accept`: accepting a node's new data directory, cluster or host key."""

import os
from dataclasses import replace

import asyncssh
import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.diagnosis.node_identity import changed_identity
from failoverd.core.facts.cluster import Installation
from failoverd.core.state.events import OperatorAccepts
from failoverd.transport.host_keys import is_known_host_key, read_host_key, replace_host_key
from tests.support.builders import PG1, PG2, healthy, streaming, watching
from tests.support.foreign_nodes import of_another_cluster
from tests.support.unblocking import Cluster

OLD, NEW = (Installation(f"/{name}", "/bin", 5432, "/run") for name in ("old", "new"))


def test_changed_data_directory_is_accepted_once_for_that_node_only():
    def at(installation):
        return lambda name, at: replace(streaming()(name, at), installation=installation)

    daemon = watching().sees(healthy(), at(OLD)).sees(healthy(), at(NEW))
    changes = changed_identity(daemon.machine.memory, daemon.machine.view.report(PG2))
    assert changes == {"data_dir": "its data directory has changed from /old to /new"}
    refused = command_refusal(daemon.machine, OperatorAccepts("me", PG1), daemon.policy)
    assert refused == "the data directory of pg1 has not changed"
    memory = daemon.told(OperatorAccepts("me", PG2)).machine.memory
    assert (memory.installations[PG2], memory.moved) == (NEW, {})
    assert command_refusal(daemon.machine, OperatorAccepts("me", PG2), daemon.policy)


def test_upgraded_cluster_is_accepted_only_through_its_primary():
    """Accepting the primary also accepts its standbys, wherever their data now is."""
    upgraded = of_another_cluster(healthy()), of_another_cluster(streaming())
    cluster = Cluster(watching().sees(*upgraded).sees(*upgraded), *upgraded)
    for node in ("pg1", "pg2"):
        assert "another cluster" in cluster.status["nodes"][node]["changed"]["system_identifier"]
    output, exit_code = cluster.types("failoverd accept pg2")
    assert (exit_code, "adopt its primary" in output) == (1, True)
    output, exit_code = cluster.types("failoverd accept pg1")
    assert (exit_code, "stop monitoring the previous cluster" in output) == (0, True)
    cluster.daemon.sees(*upgraded)
    assert [entry["changed"] for entry in cluster.status["nodes"].values()] == [{}, {}]
    assert cluster.types("failoverd accept pg1")[1] == 1


KEYS = [asyncssh.generate_private_key("ssh-ed25519") for _ in range(3)]
PUBLIC = [key.export_public_key().decode().strip() for key in KEYS]


def test_key_is_known_only_for_its_own_host_and_port(tmp_path):
    file, (first, second, other) = tmp_path / "known_hosts", PUBLIC
    keys = [asyncssh.import_public_key(key) for key in PUBLIC]
    assert not is_known_host_key(file, "pg1", 22, keys[0])
    file.write_text(f"pg1 {first}\nno key\npg1 {second}\n[pg1]:2222 {other}\npg2 {other}\n")
    for port, expected in ((22, [True, True, False]), (2222, [False, False, True])):
        assert [is_known_host_key(file, "pg1", port, key) for key in keys] == expected
    assert not is_known_host_key(file, "pg2", 2222, keys[2])


def test_replacing_host_key_keeps_other_entries_and_permissions(tmp_path):
    file, (old, new, other) = tmp_path / "known_hosts", PUBLIC
    kept = f"# of ours\n@cert-authority *.example.com {other}\n[pg1]:2222 {other}\npg2 {other}\n"
    file.write_text(f"{kept}pg1,pg3 {old}\npg1 {other}\n*.example.com {other}\nno key\n")
    file.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(file, 61001, 61002)
    owner = (file.stat().st_uid, file.stat().st_gid)
    replace_host_key(file, "pg1", 22, KEYS[1])
    assert file.read_text() == (f"{kept}pg3 {old}\n*.example.com {other}\nno key\npg1 {new}\n")
    assert file.stat().st_mode & 0o777 == 0o640
    assert (file.stat().st_uid, file.stat().st_gid) == owner
    replace_host_key(file, "pg1", 2222, KEYS[0])
    assert f"[pg1]:2222 {old}\n" in file.read_text()
    assert f"[pg1]:2222 {other}\n" not in file.read_text()
    assert f"\npg1 {new}\n" in file.read_text()


async def test_host_key_is_read_without_logging_in():
    async with asyncssh.listen("127.0.0.1", 0, server_host_keys=[KEYS[0]]) as server:
        port = server.get_port()
        key = await read_host_key("127.0.0.1", port)
        assert key.get_fingerprint() == KEYS[0].get_fingerprint()
    with pytest.raises(ValueError, match="connection refused"):
        await read_host_key("127.0.0.1", port)
