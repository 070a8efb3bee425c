"""A reboot of the primary's host during an outage of the archive destroys no unarchived WAL."""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import SHARED

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

# A small wal_keep_size stands for the 1GB of setup, and eight segments for a day's WAL.
SETTINGS = f"""
archive_mode = on
archive_command = 'test ! -e {SHARED}/down && cp %p {SHARED}/archive/%f'
restore_command = 'test ! -e {SHARED}/down && cp {SHARED}/archive/%f %p'
wal_keep_size = 32MB
"""
ACCEPTS_GAP = {"accept_differences": ["warning:wal_consumers"]}
"""Without this, the primary stays, and archives its WAL after the boot."""
UNARCHIVED = (
    "select substr(name, 1, 24) from pg_ls_archive_statusdir() where name ~ '^[0-9A-F]{24}.ready'"
)


def create_with_archive(cluster):
    cluster.create_cluster()
    archive = cluster.lab.directory / "shared/archive"
    archive.mkdir(parents=True)
    archive.chmod(0o777)
    for server in cluster.servers:
        append = "cat >>/etc/postgresql/15/main/postgresql.conf && sync"
        server.run(["sh", "-c", append], input=SETTINGS)
        server.systemctl("restart", server.service)
    cluster.servers[1].wait_until_streaming()


def test_wal_that_only_the_rebooted_primary_has_is_archived_or_kept(lab):
    cluster = InstalledCluster.build(lab, create=create_with_archive)
    cluster.reconfigure(ACCEPTS_GAP)
    (old, new), shared = cluster.servers, lab.directory / "shared"
    (shared / "down").touch()
    for _ in range(8):
        old.sql("select pg_logical_emit_message(true, 'load', ''); select pg_switch_wal()")
    old.sql("checkpoint")
    end = old.sql("select pg_current_wal_lsn()")
    new.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    new.sql("checkpoint")  # The restartpoint that checkpoint_timeout would bring.
    checksums = {
        name: old.sql(f"select md5(pg_read_binary_file('pg_wal/{name}'))")
        for name in old.sql(UNARCHIVED).split()
    }

    cluster.shut_down(old)
    cluster.wait_until(cluster.promotions, 60, "the standby is promoted")
    cluster.power_on(old)
    cluster.wait_until_protected(180)
    (shared / "down").unlink()
    primary, (standby,) = cluster.primary, cluster.standbys
    primary.sql("select pg_switch_wal(); checkpoint")
    end = primary.sql("select pg_current_wal_lsn()")
    standby.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    standby.sql("checkpoint")
    primary.wait_for_sql(f"select count(*) from ({UNARCHIVED}) as ready", "0", 120)

    def checksums_of(name):
        find = ["find", "/var/lib/postgresql", f"{SHARED}/archive", "-type", "f", "-name", name]
        find += ["-exec", "md5sum", "{}", "+"]
        outputs = (server.run(find, check=False).stdout for server in cluster.servers)
        return {line.split()[0] for output in outputs for line in output.splitlines()}

    # A file that still has its name may have been recycled, so compare the contents.
    assert len(checksums) >= 8
    destroyed = [name for name, sum_ in checksums.items() if sum_ not in checksums_of(name)]
    assert not destroyed, cluster.monitor.failoverd_output("status")


def create_with_wal_on_another_disk(cluster):
    create_with_archive(cluster)
    primary = cluster.servers[0]
    primary.systemctl("stop", primary.service)
    move = "mv $1/pg_wal /var/wal && ln -s /var/wal $1/pg_wal && sync"
    primary.run(["sh", "-c", move, "sh", primary.data_dir])
    primary.systemctl("start", primary.service)
    cluster.servers[1].wait_until_streaming()


def test_unarchived_wal_that_does_not_fit_stays_on_its_own_disk(lab):
    cluster = InstalledCluster.build(lab, create=create_with_wal_on_another_disk)
    cluster.reconfigure(ACCEPTS_GAP)
    old, new = cluster.servers
    (lab.directory / "shared/down").touch()
    for _ in range(12):
        old.sql("select pg_logical_emit_message(true, 'load', ''); select pg_switch_wal()")
    old.sql("checkpoint")
    end = old.sql("select pg_current_wal_lsn()")
    new.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    new.sql("checkpoint")
    oldest = min(old.sql(UNARCHIVED).split())

    cluster.shut_down(old)
    cluster.wait_until(cluster.promotions, 60, "the standby is promoted")
    old.data_disk.fill(leave_mb=60)
    cluster.power_on(old)

    cluster.wait_until(
        lambda: "could not be saved" in cluster.monitor.failoverd_output("status"), 120, "a refusal"
    )
    assert old.run(["test", "-f", f"/var/wal/{oldest}"], check=False).returncode == 0
    free_mb = old.run(["df", "-m", "--output=avail", old.data_dir]).stdout.split()[-1]
    assert int(free_mb) > 40
