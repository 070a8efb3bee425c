"""The production-like cluster has what it promises, and its backups notice a gap."""

import pytest

from tests.lab.harness.clusters.production import Production
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.services.backups import Archive, BackupServer

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(900)]


def test_archive_and_backup_server_are_complete_only_without_a_gap(lab):
    pg1, _ = servers = lab.pair(synchronous=False)
    archive, backup_server = Archive.create(lab, servers), BackupServer.create(lab, servers)
    archive.disconnect()
    backup_server.stop_receiver()
    for copy in (archive, backup_server):
        with pytest.raises(AssertionError, match="missing"):
            copy.wait_until_complete(pg1, 1)
    archive.repair()
    backup_server.start_receiver()
    for copy in (backup_server, archive):
        copy.wait_until_complete(pg1)

    second = sorted(archive.files())[1]
    next(archive.repository.rglob(f"{second}-*")).unlink()
    with pytest.raises(AssertionError, match=second):
        archive.wait_until_complete(pg1, 1)


@pytest.mark.systemd
def test_production_cluster_keeps_sessions_and_backups_through_a_switchover(lab):
    production = Production.build(lab)
    cluster, scale = production.cluster, production.scale
    production.archive.back_up(cluster.primary)
    production.dirty_buffers()

    cluster.monitor.failoverd("switchover", "--yes", timeout_s=300)
    cluster.wait_until_protected()
    production.wait_for_sessions()
    production.backup_server.wait_until_complete(cluster.primary)
    last_id = cluster.ledger.commits[-1].id
    production.archive.wait_until_complete(cluster.primary)

    restored = lab.keep(DatabaseHost("restored", "", lab.directory / "restored"))
    production.archive.restore(restored)
    assert restored.sql(f"select count(*) from ledger where id = {last_id}") == "1"
    count = "select count(*) from pg_class where relnamespace = 'public'::regnamespace"
    relations = restored.sql(f"\\connect tenant_{scale.databases - 1}\n{count}")
    assert int(relations) * scale.databases == scale.relations
