"""Watch a cluster with several standbys and wait for them to follow a new primary."""

from tests.lab.harness.clusters.quick import wait_until_it_would_work
from tests.lab.harness.lab import Lab, make_synchronous


def watched_with(
    lab: Lab, standbys: int, *, synchronous: str = "", synchronous_mode: str = "", **sections
):
    """Start pg1, its standbys, the daemon and an application.

    The last extra standby has no slot.
    """
    pg1, pg2 = lab.pair(synchronous=False)
    others = []
    for number in range(3, 2 + standbys):
        other = lab.database_host(f"pg{number}", f"192.0.2.1{number}")
        other.clone_from(pg1, slot=None if number == 1 + standbys else f"pg{number}")
        others.append(other)
    if synchronous:
        make_synchronous(pg1, synchronous)
    if synchronous_mode:
        sections["synchronous"] = synchronous_mode
    lab.monitor.write_config(lab.servers, **sections)
    lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    ledger = lab.app.start_ledger(lab.servers, rate=50)
    ledger.wait_for(20, 30)
    return pg1, pg2, others, ledger


def new_primary(lab: Lab, timeout_s: float = 30):
    """Wait until a new primary is confirmed, and return its host."""
    lab.monitor.wait_until(
        lambda: (s := lab.monitor.status())["state"] == "watching" and s["primary"] != "pg1",
        timeout_s,
        "a standby is promoted",
    )
    name = lab.monitor.status()["primary"]
    return next(server for server in lab.servers if server.name == name)


def wait_until_all_follow(lab: Lab, primary, gone=("pg1",)):
    others = [s for s in lab.servers if s is not primary and s.name not in gone]
    for standby in others:
        standby.wait_for_sql(
            "select status || ' ' || received_tli || ' ' || sender_host from pg_stat_wal_receiver",
            f"streaming {primary.timeline} {primary.address}",
            30,
        )
    names = ",".join(sorted(standby.name for standby in others))
    primary.wait_for_sql(
        "select string_agg(application_name, ',' order by application_name)"
        " from pg_stat_replication where state = 'streaming'",
        names,
        10,
    )
    lab.monitor.wait_until(
        lambda: all(lab.monitor.status()["nodes"][s.name]["job"] == "ok" for s in others),
        20,
        "no job is pending",
    )
