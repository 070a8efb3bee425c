"""Builders for the hosts that `failoverd setup` has inspected, and for its plan."""

import json

from failoverd.setup.hosts.findings import choose_servers, members, read_host
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.planning.plan import (
    Secrets,
    cluster_of,
    configuration_text,
    steps_of,
    with_found,
)

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHoHHGXfLSWbzD3dPPk8O58TYYKKPbH3l9s/HKsEQPzL failoverd"
SECRETS = Secrets("private", KEY, "a password", "another")


def query_result(**overrides):
    """Return the inspection query's result for a primary without standbys."""
    return {
        "system_identifier": "7", "in_recovery": False, "version": 150018, "upstream": None,
        "hba_file": "/data/pg_hba.conf", "hba_errors": [], "keeps_wal": False, "own_name": "",
        "slot": "", "synchronous": "", "standbys": [], "passwords": {}, "conninfo": "",
        "conninfo_sum": "", "daemons": {}, "now": 0, "timeline": 1, "replication_user": "",
        "keepers": [], "senders": 0, "max_wal_senders": 10, "slots": [], "has_kept_wal": False,
        "slot_limit": "", "free_slots": 10, "unlimited_slots_mb": 0, "logical_slots": [],
        "apply_delay": None, "replay_paused": False, "synchronous_commit": "on",
        "keeper_acknowledges": False, "own_slot_limit": None, "flush_lag_s": None,
        "allows_logical_slots": False, "restores_from_barman": False,
        "ssl": False, "can_turn_on_ssl": True, "has_ssl_rules": False,
        "has_earlier_passfile": False, **overrides,
    }  # fmt: skip


def lines(port=5432, data_dir="/data", sql=None, **more):
    values = {
        "server": port, "data_dir": data_dir, "bin_dir": "/usr/pgsql-15/bin", "port": port,
        "socket_dir": "/run/postgresql", "owner": "postgres", "superuser": "postgres", "unit": "",
        "debian_cluster": "", "sql": json.dumps(sql or query_result()), **more,
    }  # fmt: skip
    return "".join(f"{name}={value}\n" for name, value in values.items())


def host(name, text, address="192.0.2.11", more=""):
    shell = Shell(name, address=address, own_address=address, seen_from="192.0.2.1")
    program = "program=/usr/local/libexec/failoverd-host\n"
    rest = f"host_name={name}\naddresses=127.0.0.1 {address}\n"
    return read_host(shell, text + program + more + rest)


def pair(primary=None, standby=None, **second):
    streams = [{"name": "pg2", "address": "192.0.2.12", "user": "replicator"}]
    pg1 = host("pg1", lines(sql=query_result(**{"standbys": streams, **(primary or {})})))
    follows = {"in_recovery": True, "upstream": {"host": "192.0.2.11", "port": 5432}}
    standby_sql = query_result(**{**follows, "own_name": "pg2", **(standby or {})})
    pg2 = host("pg2.example.com", lines(sql=standby_sql, **second), "192.0.2.12")
    return members(choose_servers([pg2, pg1]))


def steps_for(servers):
    text = configuration_text(servers, "/etc/failoverd", "main", observe=False)
    return list(steps_of(with_found(cluster_of(text), servers), servers, SECRETS))
