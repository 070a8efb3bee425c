"""What a cluster is doing when its primary ends. Each function brings a healthy cluster there."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from failoverd.core.reporting.next_steps import Action
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.hosts.monitor import STATE_DIR
from tests.lab.harness.hosts.powered import PoweredServer
from tests.lab.harness.operators.safeguards import SSH_PORT
from tests.lab.ways_out.clusters import DOMAIN, NEXT_MAJOR, link_next_major
from tests.lab.ways_out.world import Repair, World

WRITE_WAL = """
select count(pg_logical_emit_message(true, 'load', repeat('x', 1048576)))
from generate_series(1, {megabytes})
"""
HAS_FLUSHED = (
    "select flush_lsn > '{}'::pg_lsn + 2000000 from pg_stat_replication where client_addr = '{}'"
)
UPGRADE = (
    "PGOPTIONS='-c synchronous_commit=local'"
    f" pg_upgradecluster --method=link -v {NEXT_MAJOR} 15 main"
)
REPLACE_SECRETS = """
cd /etc/failoverd
for file in password replication; do openssl rand -hex 16 >$file; done
ssh-keygen -q -t ed25519 -N '' -f new_key
cat new_key >id_ed25519 && rm new_key new_key.pub && sync
"""
ANY_REPAIR = (Action.REPAIR_ACCESS, Action.REPAIR_SERVER)


@dataclass(frozen=True, slots=True)
class Situation:
    prepare: Callable[[World], None]
    has_keeper: bool | None
    """Whether the cluster must have the keeper, or None if the seed decides."""
    standbys: int | None


SITUATIONS: dict[str, Situation] = {}


def situation(*, has_keeper: bool | None = None, standbys: int | None = None):
    def register(prepare: Callable[[World], None]) -> Callable[[World], None]:
        SITUATIONS[prepare.__name__] = Situation(prepare, has_keeper, standbys)
        return prepare

    return register


def _wait_for_node(world: World, server: PoweredServer, key: str, *values: object) -> None:
    cluster = world.cluster
    what = f"the {key} of {server.name} is one of {values}"
    cluster.wait_until(lambda: cluster.status()["nodes"][server.name][key] in values, 60, what)


def _wait_for_successor(world: World, old: PoweredServer) -> None:
    cluster = world.cluster
    cluster.wait_until(lambda: cluster.primary is not old, 60, "a standby has taken over")


def _wait_until_watching(world: World) -> None:
    cluster = world.cluster
    cluster.wait_until(
        lambda: [cluster.status()[key] for key in ("state", "primary")]
        == ["watching", cluster.primary.name],
        60,
        "failoverd watches the new primary",
    )  # fmt: skip


def _stop_standby(world: World) -> None:
    standby = world.standby
    standby.systemctl("stop", standby.service)
    _wait_for_node(world, standby, "up", False)


def _heal_after_ending(world: World) -> None:
    world.after_ending.append(world.cluster.heal)


# Modes and pauses


@situation()
def healthy(world: World) -> None:
    """Leave the cluster as it is."""


@situation()
def paused(world: World) -> None:
    world.failoverd("pause")


@situation()
def paused_for_an_hour(world: World) -> None:
    world.failoverd("pause", "--for", "1h")


@situation()
def cluster_in_maintenance(world: World) -> None:
    world.failoverd("maintenance", "on", "--yes")
    world.is_announced = True


@situation()
def standby_in_maintenance(world: World) -> None:
    world.failoverd("maintenance", "on", world.standby.name, "--yes")


def _set_mode(world: World, mode: str) -> None:
    cluster = world.cluster
    cluster.reconfigure({"failover": {"mode": mode}})
    cluster.wait_until(lambda: cluster.status()["mode"] == mode, 30, f"the mode is {mode}")


@situation()
def manual_mode(world: World) -> None:
    _set_mode(world, "manual")


@situation()
def observe_mode(world: World) -> None:
    _set_mode(world, "observe")
    world.repairs.append(Repair(None, (Action.CONFIGURE,), lambda: _set_mode(world, "manual")))


@situation(has_keeper=False)
def managed_synchronous(world: World) -> None:
    world.cluster.reconfigure({"synchronous": "managed"})
    world.cluster.wait_until_protected()


@situation(has_keeper=False)
def strict_synchronous(world: World) -> None:
    world.cluster.reconfigure({"synchronous": "strict"})
    world.cluster.wait_until_protected()


@situation(has_keeper=True)
def relaxed(world: World) -> None:
    world.failoverd("relax", "--for", "1h", "--yes")


# Holds and planned procedures


def _hold(world: World, option: str, finish: Callable[[], object]) -> None:
    """Announce work on the primary. An operator can carry it out with `finish`."""
    primary = world.cluster.primary
    world.failoverd("maintenance", "on", primary.name, option, "--yes")
    world.is_announced = True
    world.repairs.append(Repair(primary.name, (Action.REPAIR_SERVER,), finish))


@situation()
def held_for_restore(world: World) -> None:
    """The restore is to the latest point, so finishing it takes only a start."""
    primary = world.cluster.primary
    _hold(world, "--restore", lambda: primary.systemctl("restart", primary.service))


@situation()
def held_for_upgrade(world: World) -> None:
    primary = world.cluster.primary

    def upgrade() -> None:
        for server in world.cluster.servers:
            link_next_major(server)
        primary.run(["sh", "-c", UPGRADE], timeout_s=200)
        primary.systemctl("start", f"postgresql@{NEXT_MAJOR}-main")  # If the old one was stopped.

    _hold(world, "--upgrade", upgrade)


@situation()
def switchover_scheduled(world: World) -> None:
    start = datetime.now(UTC) + timedelta(hours=1)
    world.failoverd("switchover", "--at", start.isoformat(timespec="minutes"), "--yes")


@situation()
def switching_over(world: World) -> None:
    world.failoverd("switchover", "--yes", "--no-wait")


@situation()
def just_switched_over(world: World) -> None:
    cluster, old, new = world.cluster, world.cluster.primary, world.standby
    cluster.lab.network.reject(old, new, new.port)  # This holds the rejoin open.
    world.failoverd("switchover", "--to", new.name, "--yes", "--no-wait")
    _wait_for_successor(world, old)
    _wait_until_watching(world)
    _heal_after_ending(world)


@situation()
def drilling(world: World) -> None:
    old = world.cluster.primary
    world.failoverd("drill", "--yes", "--no-wait")
    _wait_for_successor(world, old)


@situation()
def rolling_restart(world: World) -> None:
    cluster = world.cluster
    postmasters = {server: server.postmaster.pid for server in cluster.standbys}
    world.failoverd("restart", "--yes", "--no-wait")
    cluster.wait_until(
        lambda: any(getattr(s.postmaster, "pid", 0) != pid for s, pid in postmasters.items()),
        60,
        "a standby is being restarted",
    )


@situation()
def rolling_reboot(world: World) -> None:
    """End the primary while the host of a standby reboots."""
    cluster = world.cluster
    world.start_failoverd("restart", "--reboot", "--yes")
    halted = cluster.wait_until(
        lambda: [s for s in cluster.standbys if s.has_halted], 90, "a standby halts"
    )
    cluster.power_off(*halted)
    world.after_ending.append(lambda: cluster.power_on(*halted))


def _rebuild(world: World, *options: str) -> None:
    cluster, standby = world.cluster, world.standby
    words = [standby.name, "--from", cluster.primary.name, "--max-rate", "1MB", *options]
    world.failoverd("rebuild", *words, "--yes", "--no-wait")
    cluster.wait_until(lambda: standby.processes("pg_basebackup"), 60, "the copy has begun")


@situation()
def rebuilding(world: World) -> None:
    _rebuild(world)


@situation()
def rebuilding_in_place(world: World) -> None:
    _rebuild(world, "--in-place")


@situation(standbys=2)
def standby_removed(world: World) -> None:
    removed = world.cluster.standbys[-1]
    world.failoverd("remove", removed.name, "--yes")
    world.cluster.power_off(removed)
    world.lost.add(removed)


@situation(standbys=2)
def standby_being_added(world: World) -> None:
    cluster, newcomer = world.cluster, world.cluster.standbys[-1]
    world.failoverd("remove", newcomer.name, "--yes")
    newcomer.run(["pg_dropcluster", "15", "main"])
    world.start_failoverd("add", f"{newcomer.name}.{DOMAIN}", "--max-rate", "1MB", "--yes")
    cluster.wait_until(lambda: newcomer.processes("pg_basebackup"), 90, "the copy has begun")


def _interrupt(world: World, within_s: float, *words: str) -> None:
    """Run a command, and kill it at a drawn moment, as the loss of its terminal would."""
    limit_s = world.draw.uniform(0.5, within_s)
    command = ["timeout", "-s", "KILL", f"{limit_s:.1f}", "failoverd", *words]
    result = world.cluster.monitor.run(command, check=False, timeout_s=within_s + 30)
    world.note(f"(situation) {' '.join(command)}\n{result.stdout}{result.stderr}")


@situation()
def rotation_interrupted(world: World) -> None:
    world.cluster.monitor.run(["sh", "-ec", REPLACE_SECRETS])
    _interrupt(world, 10, "setup", "--yes")


@situation()
def password_not_applied(world: World) -> None:
    monitor = world.cluster.monitor
    monitor.run(["sh", "-c", "openssl rand -hex 16 >/etc/failoverd/replication; sync"])


@situation()
def setting_interrupted(world: World) -> None:
    _interrupt(world, 8, "set", "shared_buffers=24MB", "--restart", "--yes")


@situation(standbys=2)
def removal_interrupted(world: World) -> None:
    _interrupt(world, 6, "remove", world.cluster.standbys[-1].name, "--yes")


@situation(standbys=2)
def addition_interrupted(world: World) -> None:
    newcomer = world.cluster.standbys[-1]
    world.failoverd("remove", newcomer.name, "--yes")
    newcomer.run(["pg_dropcluster", "15", "main"])
    _interrupt(world, 10, "add", f"{newcomer.name}.{DOMAIN}", "--yes")


# The jobs that follow a failover or a fence


@situation()
def just_failed_over(world: World) -> None:
    """Return at the new primary's first commit, while it is being prepared."""
    old = world.cluster.primary
    world.failoverd("failover", "--yes", "--no-wait")
    _wait_for_successor(world, old)


@situation()
def in_cooldown(world: World) -> None:
    cluster, old = world.cluster, world.cluster.primary
    cluster.kill_postmasters(old)
    _wait_for_successor(world, old)
    cluster.wait_until_protected()


@situation()
def old_primary_fenced(world: World) -> None:
    """Keep the old primary stopped for inspection."""
    old = world.cluster.primary
    world.cluster.reconfigure({"rejoin_delay": "1h"})
    world.cluster.kill_postmasters(old)
    _wait_for_successor(world, old)
    _wait_until_watching(world)


@situation()
def old_primary_off(world: World) -> None:
    """Leave the fence of the old primary pending. Its host can be brought back."""
    old = world.cluster.primary
    world.cluster.power_off(old)
    _wait_for_successor(world, old)
    _wait_until_watching(world)


@situation()
def old_primary_catching_up(world: World) -> None:
    cluster, old = world.cluster, world.cluster.primary
    cluster.shut_down(old)
    _wait_for_successor(world, old)
    new = cluster.primary
    _wait_for_node(world, new, "job", "ok")
    position = new.sql("select pg_current_wal_lsn()")
    new.sql(WRITE_WAL.format(megabytes=60))
    cluster.lab.network.limit_rate(new, old, "8mbit")  # The catch-up takes a minute.
    cluster.power_on(old)
    cluster.wait_until(
        lambda: new.sql(HAS_FLUSHED.format(position, old.address)) == "t",
        RECOVERY_S,
        "it catches up",
    )
    world.after_ending.append(lambda: new.is_on and cluster.lab.network.remove_rate_limit(new))


@situation(standbys=2)
def standby_being_repointed(world: World) -> None:
    cluster, old = world.cluster, world.cluster.primary
    new, other = cluster.standbys
    cluster.lab.network.reject(other, new, new.port)
    world.failoverd("failover", "--to", new.name, "--yes", "--no-wait")
    _wait_for_successor(world, old)
    _wait_for_node(world, other, "job", "repointing")
    _heal_after_ending(world)


@situation(standbys=1)
def promoted_by_hand(world: World) -> None:
    cluster, old, new = world.cluster, world.cluster.primary, world.standby
    world.failoverd("pause")
    old.systemctl("stop", old.service)
    new.sql("select pg_promote()")
    _wait_for_node(world, new, "role", "primary")
    world.failoverd("adopt", new.name, "--yes", "--no-wait")
    cluster.monitor.failoverd("resume", check=False)
    _wait_for_successor(world, old)


@situation()
def fence_pending(world: World) -> None:
    cluster, standby = world.cluster, world.standby
    _stop_standby(world)
    cluster.lab.network.reject(cluster.monitor, standby, SSH_PORT)
    world.failoverd("fence", standby.name, "--yes", "--no-wait")
    _wait_for_node(world, standby, "job", "owed_fence")
    _heal_after_ending(world)


# Standbys that are stopped, behind or restored


@situation()
def standby_stopped(world: World) -> None:
    _stop_standby(world)
    time.sleep(6)  # The dead-man switch is disarmed, and the standby falls behind.


@situation()
def standby_off(world: World) -> None:
    """Cut the standby's power. Its host can be brought back."""
    standby = world.standby
    world.cluster.power_off(standby)
    _wait_for_node(world, standby, "up", False)


def _fall_behind(world: World, megabytes: int) -> None:
    cluster, primary = world.cluster, world.cluster.primary
    cluster.lab.network.limit_rate(primary, world.standby, "2mbit")
    primary.sql(WRITE_WAL.format(megabytes=megabytes), timeout_s=90)
    cluster.wait_until(
        lambda: (
            (cluster.status()["nodes"][world.standby.name]["lag_bytes"] or 0) > megabytes * 2**19
        ),
        30,
        "failoverd has seen the lag",
    )
    world.after_ending.append(
        lambda: primary.is_on and cluster.lab.network.remove_rate_limit(primary)
    )


@situation()
def standby_behind(world: World) -> None:
    _fall_behind(world, 20)


@situation()
def standby_beyond_loss_limit(world: World) -> None:
    _fall_behind(world, 160)


@situation()
def replay_paused(world: World) -> None:
    world.standby.sql("select pg_wal_replay_pause()")
    _wait_for_node(world, world.standby, "replay_paused", True)


@situation()
def standby_diverged(world: World) -> None:
    """Drop the slot and the WAL that a disconnected standby needs."""
    cluster, primary, standby = world.cluster, world.cluster.primary, world.standby
    cluster.reconfigure({"rebuild": {"max_rate": "1MB"}})
    cluster.lab.network.reject(standby, primary, primary.port)
    # The checkpoint would wait for a WAL sender that is blocked on its socket.
    cluster.lab.network.cut_sessions(standby, primary, primary.port)
    primary.sql("alter system set wal_keep_size = 0")
    primary.sql("alter system set max_slot_wal_keep_size = '32MB'; select pg_reload_conf()")
    for _ in range(5):
        primary.sql(f"{WRITE_WAL.format(megabytes=1)}; select pg_switch_wal()")
    cluster.wait_for_writes()
    primary.sql("checkpoint")
    cluster.heal()
    _wait_for_node(world, standby, "job", "diverged", "rejoining")


@situation()
def standby_restored(world: World) -> None:
    """Boot the standby from an earlier image. It cannot catch up before the primary ends."""
    cluster, standby = world.cluster, world.standby
    image = cluster.lab.directory / "image"
    standby.save_disks(image)
    cluster.ledger.wait_for(40)
    cluster.power_off(standby)
    standby.restore_disks(image)
    cluster.lab.drop(standby, cluster.primary)
    cluster.power_on(standby)
    cluster.wait_until(lambda: standby.in_recovery, 60, "the restored standby runs")
    _heal_after_ending(world)


@situation()
def standby_reverted_to_primary(world: World) -> None:
    """Boot the old primary from an image of the time before its switchover."""
    cluster, old = world.cluster, world.cluster.primary
    image = cluster.lab.directory / "image"
    old.save_disks(image)
    cluster.wait_until_protected()
    world.failoverd("switchover", "--yes")
    cluster.wait_until_protected()
    cluster.power_off(old)
    old.restore_disks(image)
    cluster.power_on(old)
    time.sleep(world.draw.uniform(1, 15))


# failoverd's own host


@situation()
def daemon_stopped(world: World) -> None:
    monitor = world.cluster.monitor
    monitor.systemctl("stop", "failoverd")
    world.after_ending.append(lambda: monitor.systemctl("start", "failoverd"))


@situation()
def journal_lost(world: World) -> None:
    daemon_stopped(world)
    world.cluster.monitor.run(["sh", "-c", f"rm {STATE_DIR}/journal*"])


@situation(has_keeper=True)
def keeper_stopped(world: World) -> None:
    cluster, unit = world.cluster, "failoverd-keeper"
    cluster.monitor.systemctl("stop", unit)
    cluster.wait_for_writes()
    world.repairs.append(Repair(None, ANY_REPAIR, lambda: cluster.monitor.systemctl("start", unit)))


@situation()
def monitor_off(world: World) -> None:
    cluster = world.cluster
    cluster.power_off(cluster.monitor)
    world.after_ending.append(lambda: cluster.power_on(cluster.monitor))
