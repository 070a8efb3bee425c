"""Every readiness check passes on a healthy pair, and reports its fault with a fix."""

import re
from dataclasses import replace

import pytest

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.addresses import MissingName
from failoverd.core.facts.cluster import ClusterView, Outcome, Receiver, Sender, Slot
from failoverd.core.facts.sync_guarantee import Impostor, SyncGuarantee
from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.core.leadership import LeadershipStatus
from failoverd.core.policy import Mode, NodePolicy
from failoverd.core.readiness.checks import NAMES, failing, run_checks
from failoverd.core.readiness.concerns import Weight
from failoverd.core.readiness.end_to_end import Reach, RedirectProblem, Verification
from failoverd.core.readiness.fixes import as_postgres, as_root, here
from failoverd.core.readiness.neighbors import Needrestart, ResponderReply
from failoverd.core.readiness.recovery_time import (
    Backlog,
    FailoverTiming,
    RungTiming,
    objectives,
)
from failoverd.core.readiness.rehearsal_results import (
    LoginOutcome,
    LoginPurpose,
    NodeCertificate,
    RoleFacts,
    WriteObstacle,
)
from failoverd.core.readiness.survey import (
    DaemonHostReadiness,
    Findings,
    GateStatus,
    Reader,
    RungTrial,
    Verdict,
)
from failoverd.core.reconcile.site_coverage import SiteLoss
from tests.support.readiness import (
    DAY,
    FOUND,
    GB,
    PG3,
    as_client,
    beside,
    certificate,
    checks_of,
    differs,
    finds,
    healthy,
    host,
    known_as,
    login_fails,
    no_host,
    no_server,
    of_host,
    of_server,
    other_directory,
    policy,
    rehearsed,
    remembers,
    responder_replies,
    restoring_in_vain,
    same_server,
    sees,
    setting,
    slot,
    stop_alone,
    target,
    wants,
    whole,
    without_slot,
)
from tests.support.scripted_failover import PG1, PG2, POLICY, WALL
from tests.support.written import ROOT

NO_ENTRY = (
    'no pg_hba.conf entry for host "192.0.2.1", user "failoverd", database "postgres", no'
    " encryption (28000)"
)
FAIL, WARN, UNKNOWN = Verdict.FAIL, Verdict.WARN, Verdict.UNKNOWN
STALE = Sender("cdc", "198.51.100.7", "streaming", "async", None)
NAMELESS = Receiver("waiting", "192.0.2.11", 5432, 0.1)
AGENT_TIMEOUT = RungTrial("agent", False, "Connection timed out")
LONG = Reader(4711, "report", "psql", 1200.0)
UNLOGGED = Inventory((Unreplicated(UnreplicatedKind.UNLOGGED_TABLE, "public.baskets", "shop"),))
SEQUENCE = Inventory((Unreplicated(UnreplicatedKind.UNLOGGED_SEQUENCE, "public.tickets", "shop"),))
UNINSPECTED = Inventory((Unreplicated(UnreplicatedKind.UNINSPECTED_DATABASE, "shop"),))
REFUSED = Verification(Reach.FAILED, "it reaches no server")
DEAF = RedirectProblem("it would not answer", (here("listen"),), PG2)
BEHIND = RedirectProblem("ns2 is behind", (here("send NOTIFY"),), is_certain=False)
NO_GATE = GateStatus("none", problem="the start gate is not installed")
OTHER_GATE = GateStatus("closed", is_attached=True, is_from_other_release=True)
UNKNOWN_TUNNEL = GateStatus(
    "closed", True, unknown_tunnels=("vpn0",), shutdown_unit="failoverd-shutdown-postgresql.service"
)
BYPASSED = GateStatus("closed", problem="the running server bypasses the start gate")


def with_agent(path):
    return whole(means=FailoverTiming((RungTiming("stop"), RungTiming("agent", 2.0, path))))


def standing(*, leads=False, **more):
    """Return the leadership status of a daemon that shares etcd with others."""
    return LeadershipStatus("etcd", leads, **more)


def with_logical_slot(survey):
    slots = (Slot("cdc", True, "", None, logical=True),)
    return replace(survey, memory=replace(survey.memory, slots=slots))


def small_wal_disk(survey):
    unread = slot(active=False, retained_bytes=100 << 20)(survey)
    return of_host(PG1, wal_free_bytes=300 << 20)(unread)


def writes_much_without_dead_man(survey):
    alone = objectives(survey.policy, FailoverTiming(), Backlog())
    return replace(survey, objectives=alone, dead_man_loss_bytes=140 << 20)


def unarmed(**limits):
    too_much = whole(dead_man="too much could be lost", dead_man_loss_bytes=2 * GB)
    return lambda survey: too_much(policy(**limits)(survey))


def agent_would_be_skipped(survey):
    agent_only = policy(dead_man=None, fences_without_host=True, power_off_s=20.0)(survey)
    return replace(agent_only, host_loss_gap="the host would not be powered off: too much loss")


def needs_the_old_disk(survey):
    lacks = Backlog(why_disk_is_needed="no standby can take over: pg2 may lack commits")
    agent = FailoverTiming((RungTiming("agent"),))
    return replace(survey, objectives=objectives(survey.policy, agent, lacks))


def on_another_network(survey):
    follows = sees(PG2, upstream_host="10.9.0.1")(survey)
    return sees(PG1, senders=(Sender("pg2", "10.9.0.2", "streaming", "async", None),))(follows)


IMMUTABLE = rehearsed(PG2, write_obstacle=WriteObstacle.IMMUTABLE)
NO_STREAM = sees(PG2, receiver=None, primary_slot_name="")

BROKEN = [
    ("needrestart", beside(PG1, needrestart=Needrestart.RESTARTS), WARN, "without asking",
     "override_rc"),
    ("responder", responder_replies(ResponderReply.ANSWERED, ResponderReply.NO_CONNECTION), WARN,
     "cannot connect to the responder", "port 8008 of pg2"),
    ("end_to_end", as_client(targets={"dns": REFUSED}), FAIL, "dns: it reaches no", "endpoint"),
    ("end_to_end", as_client(problems={"dns": (BEHIND,)}), WARN, "dns: ns2 is behind", "NOTIFY"),
    ("redirect_to_node", as_client(problems={"vip": (DEAF,)}), FAIL, "vip: it would", "listen"),
    ("application", as_client(application=REFUSED), FAIL, "reaches no server", "`application`"),
    ("application_login", as_client(login_errors={PG1: "", PG2: "no entry"}), FAIL,
     "works on pg1, but not on pg2: no entry", "give pg2 the pg_hba.conf rules"),
    ("application_login", as_client(login_errors={PG1: "no entry", PG2: "no entry"}), WARN,
     "cannot be tested on pg2", "from failoverd's host"),
    # Check name, fault, expected verdict, text in the message, text in the fix.
    ("sql", no_server(PG1, Outcome.REFUSED), FAIL, "PostgreSQL refuses connections",
     "systemctl start postgresql-16   # on pg1 as root"),
    ("sql", no_server(PG1, Outcome.MISCONFIGURED, NO_ENTRY), FAIL, "no pg_hba.conf entry",
     'host "postgres" "failoverd" 192.0.2.1/32 scram-sha-256'),
    ("sql", no_server(PG1, Outcome.MISCONFIGURED, NO_ENTRY.replace("192.0.2.1", "2001:db8::1")),
     FAIL, "no pg_hba.conf entry", "2001:db8::1/128"),
    ("sql", no_server(PG1, Outcome.MISCONFIGURED, "password authentication failed (28P01)"), FAIL,
     "28P01", "failoverd grants --password-file"),
    ("sql", no_server(PG2, Outcome.OUR_FAULT, "no such file"), FAIL, "no such file", "own host"),
    ("ssh_host_key", no_host(PG1, Outcome.MISCONFIGURED, "not verifiable", "host_key"), FAIL,
     "known_hosts", "failoverd accept pg1"),
    ("ssh_login", no_host(PG1, Outcome.MISCONFIGURED, "no login"), FAIL, "no login",
     "failoverd setup"),
    ("ssh_login", known_as(no_host(PG1, Outcome.MISCONFIGURED, "no login")), FAIL, "no login",
     ">> ~/.ssh/authorized_keys'   # on pg1 as root"),
    ("ssh_login", no_host(PG2, Outcome.MISCONFIGURED, "", "no_host_program"), FAIL,
     "login works, but the host program", "failoverd setup"),
    ("ssh_login", no_host(PG2, Outcome.MISCONFIGURED, "", "host_program"), FAIL,
     "generated for another server", "failoverd setup"),
    ("ssh_login", no_host(PG1, Outcome.REJECTED, "no data directory"), FAIL, "no data", "data_dir"),
    ("ssh_login", no_host(PG2, Outcome.TIMED_OUT, ""), FAIL, "SSH timed out",
     "systemctl start ssh"),
    ("sudo", no_host(PG1, Outcome.MISCONFIGURED, "a password is required", "become"), FAIL,
     "become", "sudoers"),
    ("sudo", no_host(PG1, Outcome.MISCONFIGURED, "you must have a tty to run sudo", "become"), FAIL,
     "become", "!requiretty"),
    ("sudo", of_host(PG1, sudo=False, sudo_error="you must have a tty"), WARN, "terminal",
     "Defaults:postgres !requiretty"),
    ("sudo", of_host(PG1, owns_data=False), FAIL, "does not own", "become: [sudo"),
    ("sudo", of_host(PG1, sudo=False), WARN, "systemctl", "/etc/sudoers.d/failoverd"),
    ("identity", other_directory, FAIL, "another server (system identifier 1,", "data_dir"),
    ("identity", remembers(calibrations={}), FAIL, "could not verify that it is", "data_dir"),
    ("identity", sees(PG2, system_identifier="7"), FAIL, "not 7)", "data_dir"),
    ("installation", remembers(moved={PG1: replace(FOUND, data_dir="/data9")}), FAIL,
     "changed from /data1 to /data9", "failoverd accept pg1"),
    ("host_name", finds(missing_names={PG1: MissingName("db1", "unknown", "192.0.2.11")}), WARN,
     "last known address 192.0.2.11", "/etc/hosts"),
    ("host_name", finds(missing_names={PG1: MissingName("db1", "unknown")}), FAIL,
     "the name db1 does not resolve", "getent ahosts db1"),
    ("node_address", same_server, FAIL, "are the same server", "not to a virtual IP"),
    ("node_address", of_server(PG1, server_port=6432), FAIL, "6432", "{port: 6432}"),
    ("node_address", of_server(PG1, server_address="", server_port=0), FAIL, "pooler", "host"),
    ("node_address", of_host(PG1, address_secondary=True), WARN, "virtual IP", "main address"),
    ("login_shell", of_host(PG1, login_s=0.9), WARN, "900 ms", "its /etc/hosts"),
    ("clock", of_host(PG2, clock_ahead_s=-90.0), WARN, "90 s behind", "timedatectl"),
    ("certificate", of_server(PG1, certificate_ends_at=WALL + 5 * DAY), WARN, "5 days", "renew"),
    ("certificate", rehearsed(PG2, certificates=(NodeCertificate("/ca", WALL + DAY),)), WARN,
     "in /ca expires in 24 h", "replace /ca on pg2"),
    ("privileges", of_server(PG1, role="own", password_ends={"own": WALL + DAY, "other": WALL + 9}),
     WARN, "role own expires in 24 h", "valid until"),
    ("leadership", finds(own=replace(healthy().found.own, is_unit_disabled=True)), WARN,
     "would not start", "systemctl enable"),
    ("certificate", of_server(PG1, certificate_ends_at=WALL + DAY), FAIL, "in 24 h", "renew"),
    ("certificate", of_server(PG1, certificate_ends_at=WALL - DAY), FAIL, "has expired", "renew"),
    ("server_tools", of_host(PG2, tools={}), FAIL, "pg_ctl is not installed", "apt-get install"),
    ("server_tools", of_host(PG2, major=17), FAIL, "PostgreSQL 17", "postgresql-17"),
    ("server_tools",
     of_host(PG2, tools={k: v for k, v in host().tools.items() if k != "pg_rewind"}), WARN,
     "could not rejoin as a standby", "bin_dir"),
    ("local_sql", of_host(PG2, local_sql="psql: no pg_hba.conf entry"), FAIL, "Unix socket",
     "local all postgres peer"),
    ("epoch_kept", of_host(PG1, epoch_kept="/root is not writable"), FAIL, "/root", "install -d"),
    ("epoch_kept", of_host(PG2, full_directory="/a b"), FAIL, "of /a b is full", "df -h '/a b'"),
    ("epoch_kept", of_host(PG2, directory_on_spares="/a"), WARN, "of /a is full", "df -i /a"),
    ("disk_space", of_host(PG1, data_free_bytes=1 << 20), FAIL, "data directory", "enlarge"),
    ("configuration", of_host(PG2, mistake="syntax error", mistake_at="/a b.conf:7"), FAIL,
     "would fail to restart: syntax error", "sed -i '7s/^/# /' '/a b.conf'"),
    ("extensions", of_host(PG2, missing_extensions=("app.postgis",)), FAIL, "app.postgis",
     "the packages that only the primary has"),
    ("unreplicated_data", of_host(PG1, inventory=UNLOGGED), WARN, "public.baskets (in shop)",
     "alter table public.baskets set logged"),
    ("unreplicated_data", of_host(PG1, inventory=SEQUENCE), WARN, "a failover resets",
     "alter sequence public.tickets set logged"),
    ("unreplicated_data", of_host(PG1, inventory=UNINSPECTED), WARN, "could not be inspected",
     "psql -d shop"),
    ("readable_files", of_host(PG2, unreadable=("/data/a b",)), WARN, "cannot read '/data/a b'",
     "chown postgres '/data/a b'"),
    ("disk_space", of_host(PG1, wal_free_bytes=1 << 20), FAIL, "free for WAL", "enlarge"),
    ("disk_space", of_host(PG1, data_free_bytes=1100 << 20), WARN, "need 90 MB more", "enlarge"),
    ("disk_space", of_host(PG1, wal_free_bytes=500 << 20), WARN, "500 MB", "enlarge"),
    ("disk_space", of_host(PG1, data_free_bytes=500 << 20), WARN, "databases take 1 GB", "enlarge"),
    ("unit_restart", of_host(PG1, restart="on-failure"), WARN, "=on-failure", "daemon-reload"),
    ("unit_restart", of_host(PG1, unit_loaded=False), FAIL, "no unit", "list-units"),
    ("own_unit", of_host(PG1, shared_unit="postgresql", own_unit="postgresql@15-main"), FAIL,
     "a failover would stop too", "postgres.service of pg1 to postgresql@15-main"),
    ("container", of_host(PG1, in_container=True), FAIL, "in a container", "failoverd setup"),
    ("host_utilities", of_host(PG1, broken_utilities=("flock",)), FAIL, "not lock", "util-linux"),
    ("host_utilities", of_host(PG1, head_reads_ahead=True), FAIL, "head -c", "coreutils"),
    ("host_utilities", of_host(PG1, syncs_everything=True), WARN, "every file system", "sync"),
    ("shared_memory", of_host(PG1, loses_memory_of="pg"), WARN, "RemoveIPC", "enable-linger pg"),
    ("other_manager", remembers(other_managers={PG2: "patroni"}), FAIL, "patroni runs on this node",
     "disable --now patroni"),
    ("other_manager", remembers(other_managers={PG2: "pacemakerd"}), FAIL,
        "pacemakerd runs on this node",
     "unrelated_managers: [pacemakerd]"),
    ("privileges", of_server(PG1, privileges=frozenset()), FAIL, "pg_monitor",
     'GRANT pg_monitor TO "failoverd";'),
    ("privileges", of_server(PG1, privileges=frozenset({"pg_monitor"})), WARN, "pg_promote",
     "GRANT EXECUTE ON FUNCTION pg_catalog.pg_promote"),
    ("rewind", setting(PG1, "wal_log_hints", "off"), WARN, "wal_log_hints",
        "failoverd set wal_log_hints=on"),
    ("rewind", setting(PG1, "full_page_writes", "off"), WARN, "full_page_writes", "= on"),
    ("max_wal_senders", setting(PG2, "max_wal_senders", "0"), FAIL, "could not serve", "= 3"),
    ("max_wal_senders", setting(PG2, "max_wal_senders", "1"), WARN, "too few", "= 3"),
    ("max_wal_senders", setting(PG2, "max_replication_slots", "0"), WARN, "slots is 0", "= 3"),
    ("hot_standby", setting(PG1, "hot_standby", "off"), WARN, "never promoted", "hot_standby = on"),
    ("allow_alter_system", lambda s: IMMUTABLE(setting(PG2, "allow_alter_system", "off")(s)), FAIL,
     "cannot point this node at", "chattr -i"),
    ("settings_writable", IMMUTABLE, FAIL, "is immutable", "chattr -i -a /data/postgresql.auto"),
    ("settings_writable", rehearsed(PG1, write_obstacle=WriteObstacle.FAILED, write_error="full"),
     WARN, "(full): after a failover this node could not rejoin", "df /data"),
    ("server_start", rehearsed(PG1, start_problems=("no key",)), WARN, "would fail: no key", "pg1"),
    ("server_start", rehearsed(PG1, start_timeout="8s"), WARN, "TimeoutStartSec=8s", "Sec=0"),
    ("server_start", rehearsed(PG1, start_tried=False), UNKNOWN, "no result", ""),
    ("replication_login", login_fails(PG2, LoginPurpose.RECONNECT), WARN, "cannot reconnect",
     "show primary_conninfo"),
    ("replication_login", rehearsed(PG2, logins=None), UNKNOWN, "in time", ""),
    ("rejoin_login",
     login_fails(PG1, LoginPurpose.STREAM_AS_ROLE, outcome=LoginOutcome.NO_RULE, seen_from="::9"),
     WARN, "could not rejoin", 'host replication,"postgres" "replicator" ::9/128'),
    ("rejoin_login", login_fails(PG1, LoginPurpose.REWIND, outcome=LoginOutcome.NO_PRIVILEGE), WARN,
     "would need a new base backup", "failoverd grants --replication replicator"),
    ("rejoin_login", login_fails(PG1, LoginPurpose.REWIND, outcome=LoginOutcome.BUSY), UNKNOWN,
     "no free connection", ""),
    ("replication_login", rehearsed(PG2, is_unverified=True), WARN, "any server", "setup"),
    ("rejoin_login", rehearsed(PG2, stricter_tls=(("sslmode", "verify-ca"),)), WARN, "verify less",
     "sslmode: verify-ca"),
    ("durability", setting(PG1, "fsync", "off"), WARN, "fsync is off", "fsync = on"),
    ("durability", setting(PG1, "synchronous_commit", "off"), WARN, "before they are", "= on"),
    ("restore_command", of_server(PG2, restore_command="scp postgres@192.0.2.11:/a/%f %p"), WARN,
     "fetches from pg1", "on another host"),
    ("restore_command", restoring_in_vain, FAIL, "exit status 127", "reset restore_command"),
    ("one_primary", sees(PG1, is_near_wraparound=True), FAIL,
     "is running out of transaction IDs", "vacuumdb --all"),
    ("writable_databases", sees(PG1, read_only_databases=("shop",)), WARN,
     "the database shop is set read-only", 'in database "shop" reset'),
    ("archiver", of_server(PG1, archiving_fails="000000010000000000000007"), WARN,
     "000000010000000000000007 could not be archived", "pg_stat_archiver"),
    ("archiver", rehearsed(PG2, archive_problem="the program wal-g is missing"), WARN,
     "could not archive WAL: the program wal-g", "show archive_command"),
    ("restore_command", rehearsed(PG1, restore_command_ends=127), WARN, "not start as a standby",
     "reset restore_command"),
    ("restore_command", rehearsed(PG1, restore_command_ends=124), WARN, "did not answer within",
     "show restore_command"),
    ("restore_command", rehearsed(PG1, archive_timeline=9), WARN, "finds timeline 9", "switchover"),
    ("archiver", of_host(PG1, is_archiver_late=True), WARN, "for archive_command",
     "pg_stat_archiver"),
    ("other_role", rehearsed(PG2, role=RoleFacts({})), WARN, "a second primary", "touch /data/"),
    ("slots",
     lambda s: of_server(PG2, held_transactions={"old": 20000})(
         sees(PG2, slots=(Slot("old", False, "reserved", 0),))(s)),
     WARN, "holds back vacuum by 20000", "pg_drop_"),
    ("unreplicated_data", with_logical_slot, WARN, "drops the logical slot cdc", "status"),
    ("slot_survival", with_logical_slot, WARN, "the slot cdc is lost", "slots: report"),
    ("archiver", of_host(PG1, unarchived=400), WARN, "400 WAL files are waiting",
     "pg_stat_archiver"),
    ("settings", setting(PG2, "track_activities", "off"), WARN, "track_activities is off",
     "track_activities = on"),
    ("settings", differs("wal_level", "logical", "replica"), FAIL, "but logical on the primary",
     "wal_level = 'logical'"),
    ("breaking_differences", differs("timezone", "UTC", "CET"), FAIL, "timezone is CET, but UTC",
     "timezone = 'UTC'"),
    ("risky_differences", differs("fsync", "on", "off"), WARN, "durability would", "fsync = 'on'"),
    ("other_differences", differs("jit", "on", "off"), Verdict.PASS, "primary in jit", ""),
    ("long_readers", of_server(PG2, reader=LONG), WARN, "running a query for 20 min",
     "pg_terminate_backend(4711)"),
    ("other_failoverd", of_server(PG1, other_daemons=("192.0.2.99",)), FAIL, "192.0.2.99",
     "observe"),
    ("streaming", NO_STREAM, FAIL, "not receiving WAL", "failoverd rejoin pg2"),
    ("streaming", sees(PG2, replay_paused=True), WARN, "paused", "pg_wal_replay_resume"),
    ("streaming", sees(PG2, receiver=None, replay_paused=True), FAIL, "paused", "replay_resume"),
    ("streaming", sees(PG2, receiver=None, is_replaying=True, apply_delay_ms=9), FAIL, "until it",
     "failoverd check"),
    ("streaming", whole(silent={PG2}), FAIL, "receives no WAL", "ping"),
    ("streaming", sees(PG2, receiver=NAMELESS), FAIL, "(waiting)", "failoverd rejoin pg2"),
    ("streaming", sees(PG2, primary_slot_name="failoverd_frozen_7"), FAIL, "disconnected",
     "reset"),
    ("streaming", remembers(timeline=2), FAIL, "the primary is on timeline 2", "rejoin"),
    ("history", remembers(forked={PG2: "is ahead"}), FAIL, "pg2 is ahead", "rejoin pg2"),
    ("synchronous_identity",
     remembers(promise=SyncGuarantee("", frozenset(), impostor=Impostor("pg2", ("::9",), False))),
     FAIL, "(::9) uses the application_name pg2", "pg_stat_replication"),
    ("lag", policy(max_data_loss_bytes=-1), WARN, "from the primary's disk", "flush_lag"),
    ("lag", policy(max_data_loss_bytes=-1, salvage=False), FAIL, "max_data_loss", "network"),
    ("equal_settings", sees(PG2, limits=(("max_connections", 50),)), FAIL,
        "shut down if it were promoted",
     "max_connections = 100"),
    ("equal_settings", sees(PG2, limits=(("max_connections", 200),)), WARN, "would not start",
     "on pg1"),
    ("slots", sees(PG1, slots=()), FAIL, "missing on pg1", "pg_create_physical_replication_slot"),
    ("slots", slot(wal_status="lost"), FAIL, "it cannot catch up", "rejoin pg2"),
    ("slots", slot(wal_status="unreserved"), WARN, "about to remove", "max_slot_wal_keep_size"),
    ("slots", slot(active=False, retained_bytes=20 * GB), WARN, "20 GB", "pg_drop_"),
    ("slots", lambda s: sees(PG2, primary_slot_name="")(slot(active=False)(s)), WARN,
     "slot pg2 is unused", "pg_drop_"),
    ("slots", small_wal_disk, WARN, "retains 100 MB", "pg_drop_"),
    ("slots", without_slot, WARN, "wal_keep_size is 0", "primary_slot_name = 'pg2'"),
    ("slots", lambda s: sees(PG1, synchronous_standby_names="ANY 2 (*)")(without_slot(s)), WARN,
     "count it as two", "primary_slot_name = 'pg2'"),
    ("collations", lambda s: sees(PG1, collations="153.14")(sees(PG2, collations="153.120")(s)),
     WARN, "(153.120) differ from the primary's (153.14)", "operating system"),
    ("logical_slots", setting(PG2, "synchronized_standby_slots", "pg1, pg9"), WARN, "names pg9",
     "synchronized_standby_slots = 'pg1'"),
    ("primary_conninfo", sees(PG2, upstream_host=""), FAIL, "names no host", "primary_conninfo"),
    ("primary_conninfo", on_another_network, WARN, "another network",
     "nodes: {pg1: {replication_host: 10.9.0.1}, pg2: {replication_host: 10.9.0.2}}"),
    ("primary_conninfo", of_server(PG2, own_name=""), WARN, "no application_name",
     "application_name=pg2"),
    ("primary_conninfo", of_server(PG2, own_name="walreceiver"), WARN, "walreceiver, not pg2",
     "application_name=pg2"),
    ("primary_conninfo", setting(PG2, "recovery_target_timeline", "1"), FAIL, "not latest",
     "= 'latest'"),
    ("primary_conninfo", policy(can_rejoin=False), WARN, "no replication credentials",
     "replication:"),
    ("synchronous", setting(PG1, "synchronous_standby_names", "pg9"), WARN, "commits hang",
     "synchronous_standby_names = ''"),
    ("synchronous", setting(PG2, "synchronous_standby_names", "pg1"), WARN, "would hang",
     "synchronous: managed"),
    ("one_primary", sees(PG1, read_only=True), WARN, "set to read-only", "alter system reset"),
    ("other_role", rehearsed(PG1, role=RoleFacts({}, (), (), ("/run/a",))), WARN, "at boot",
     "tmpfiles.d"),
    ("one_primary", sees(PG1, in_recovery=True), FAIL, "no node accepts writes", "recover"),
    ("failover_possible", whole(obstacles=("it waits",), commands=("failoverd ack",)), FAIL,
     "if pg1 failed now, no standby would take over: it waits", "failoverd ack"),
    ("failover_possible", lambda s: policy(mode=Mode.MANUAL)(whole(obstacles=("mode",))(s)), FAIL,
     "mode", "mode: automatic"),
    ("failover_possible", whole(obstacles=("no candidate",)), FAIL, "no candidate", "obstacle"),
    ("fence_rungs", finds(rungs={PG1: (AGENT_TIMEOUT,)}), WARN, "Connection timed out",
     "action=status"),
    ("fence_rungs",
     lambda s: no_host(PG1, Outcome.TIMED_OUT, "")(finds(rungs={PG1: (AGENT_TIMEOUT,)})(s)), FAIL,
     "this node cannot be fenced", "action=status"),
    ("leadership", whole(shared=standing(failing="no answer", others=("b",))),
     FAIL, "etcd is unavailable, so a failed primary would not be replaced: no answer",
     "endpoint health"),
    ("leadership", whole(shared=standing(failing="too new", state_unreadable=True)), FAIL,
     "this daemon cannot become the leader: too new", "upgrade"),
    ("leadership", whole(shared=standing(others=("b",))), FAIL,
     "no daemon is the leader", "must reach etcd"),
    ("leadership", whole(shared=standing(leads=True)), WARN, "no other", "another"),
    ("dead_man", whole(dead_man="pg1 wrote so much", dead_man_loss_bytes=140 << 20), WARN,
     "pg1 wrote so much", "failover: {max_unseen_writes: 10s}"),
    ("dead_man", unarmed(max_data_loss_bytes=GB), WARN, "not armed", "{max_unseen_writes: 10s}"),
    ("dead_man", unarmed(max_unseen_writes_s=4.0), WARN, "not armed", "{max_unseen_writes: 10s}"),
    ("dead_man", unarmed(max_unseen_writes_s=10.0), WARN, "not armed", "max_data_loss: 4098MB"),
    ("dead_man", lambda s: sees(PG2, receiver=None)(unarmed(max_unseen_writes_s=10.0)(s)), WARN,
     "not armed", "the `streaming` check"),
    ("dead_man", unarmed(max_data_loss_bytes=0), WARN, "not armed", "synchronous: managed"),
    ("dead_man", whole(dead_man=
        "the switch is being armed", dead_man_pending=True), UNKNOWN, "about", ""),
    ("dead_man", whole(dead_man="no standby streams"), FAIL, "no standby streams", "then arms"),
    ("redirect", target(Outcome.UNKNOWN), FAIL, "cannot be queried", "redirect"),
    ("redirect", target(Outcome.OK, PG2), FAIL, "points at pg2, not at pg1", "redirect"),
    ("unknown_walsenders", sees(PG1, senders=(STALE,)), WARN, "cdc from 198.51.100.7",
     "failoverd add 198.51.100.7 --name cdc   #"),
    ("unknown_walsenders", sees(PG1, senders=(replace(STALE, application_name="a: {b}"),)), WARN,
     "from 198.51.100.7", "failoverd add 198.51.100.7   #"),
    ("state_dir",
     finds(own=DaemonHostReadiness(state_dir="/x", state_dir_fault="permission denied")),
     FAIL, "permission denied", "install -d"),
    ("state_dir", finds(own=DaemonHostReadiness(state_dir="/x", state_free_bytes=1)), FAIL,
     "1 bytes",
     "enlarge"),
    ("host_program", of_host(PG1, program_outdated=True), WARN, "from another release",
     "failoverd setup   # this updates the host program; to print it instead: failoverd"
     " host-program pg1"),
    ("reload", finds(own=DaemonHostReadiness(not_in_force="/c was changed")), WARN, "was changed",
     "failoverd reload"),
    ("own_certificates", finds(own=DaemonHostReadiness(certificates=(certificate(1),))), FAIL,
     "/etc/etcd.crt expires in 24 h", "replace /etc/etcd.crt"),
    ("own_certificates",
     finds(own=DaemonHostReadiness(certificates=(certificate(-1, is_needed=False),))), WARN,
     "/etc/etcd.crt has expired", "replace /etc/etcd.crt"),
    ("start_gate", of_host(PG1, start_gate=OTHER_GATE), WARN, "from another release",
     "failoverd setup --start-gate"),
    ("start_gate", of_host(PG1, start_gate=UNKNOWN_TUNNEL), WARN, "goes through vpn0",
     "systemctl edit failoverd-shutdown-postgresql.service"),
    ("start_gate", of_host(PG2, start_gate=NO_GATE), FAIL, "not installed: if this node is",
     "failoverd setup --start-gate"),
    ("start_gate", of_host(PG2, start_gate=NO_GATE, user="root"), FAIL, "not installed",
     "host_state_dir"),
    ("start_gate", of_host(PG1, start_gate=BYPASSED), FAIL, "bypasses the start",
     "failoverd setup --start-gate"),
    ("start_gate", of_host(PG1, start_gate=BYPASSED, unit=""), WARN, "bypasses the start",
     "a line to add to your start script"),
    ("start_gate", of_host(PG1, start_gate=None), UNKNOWN, "did not report", ""),
    ("logind", of_host(PG2, kills_processes_of="pg"), WARN, "KillUserProcesses",
     "'KillExcludeUsers=root pg'"),
    ("fence_agent", with_agent("/usr/sbin/fence_vmware_rest"), WARN, "a suspended machine as off",
     "never suspend"),
    ("fence_agent", with_agent("/sbin/fence_virsh"), WARN, "unrecognized state", "never suspend"),
    ("rto", wants(3.0), FAIL, "crash", "failover.rto"),
    ("not_covered", needs_the_old_disk, WARN, "pg2 may lack commits", "synchronous_standby_names"),
    ("not_covered",
     lambda s: replace(s, objectives=objectives(s.policy, FailoverTiming(), Backlog())), WARN,
     "the failover waits until you confirm", "dead_man"),
    ("not_covered", writes_much_without_dead_man, WARN, "the failover waits",
     "max_unseen_writes: 10s}   # an isolated asynchronous primary can then lose its last 10 s"),
    ("not_covered", lambda s: replace(s, policy=replace(s.policy, max_commit_stall_s=None)), WARN,
     "cannot commit", "failover: {max_commit_stall: 20s}"),
    ("not_covered", agent_would_be_skipped, WARN, "would not be powered off",
     "max_unseen_writes: 26s"),
]  # fmt: skip


def advice(survey):
    return {check.name: check.fix for check in run_checks(survey) if check.fix}


def test_fenced_server_gets_no_advice_to_start_it():
    down = no_server(PG2, Outcome.REFUSED)(healthy())
    assert "systemctl start" in advice(down)["sql"]
    fixes = advice(replace(down, fenced=frozenset({PG2})))
    assert "failoverd rejoin pg2" in fixes["sql"]
    assert not [fix for fix in fixes.values() if "systemctl start" in fix]
    down = replace(no_server(PG1, Outcome.REFUSED)(healthy()), fenced=frozenset({PG1}))
    fixes = advice(replace(down, to_do="failoverd unfence pg1", obstacles=("it is blocked",)))
    assert set(fixes.values()) == {"failoverd unfence pg1"}


def test_follower_daemon_refers_to_the_leader():
    others = standing(leader="monitor1", others=("monitor1",))
    survey = replace(healthy(), shared=others, obstacles=("it waits",), commands=("failoverd ack",))
    assert advice(survey) == {
        "failover_possible": "failoverd check   # run this on the leader, monitor1"
    }


def test_unreachable_old_primary_is_not_reported_as_stopped():
    lost = no_server(PG2, Outcome.TIMED_OUT)(no_host(PG2, Outcome.TIMED_OUT, "")(healthy()))
    checks = run_checks(replace(lost, fenced=frozenset({PG2})))
    messages = [check.sentence for check in checks if check.node == PG2]
    assert any("old primary" in message for message in messages)
    assert not any("stopped" in message for message in messages)


def test_standby_of_a_dead_primary_gets_no_advice_to_rejoin():
    dead = sees(PG2, receiver=None)(no_server(PG1, Outcome.REFUSED)(healthy()))
    gone = replace(dead.view.report(PG1), server=None)
    dead = replace(dead, view=replace(dead.view, nodes={**dead.view.nodes, PG1: gone}))
    assert "rejoin" not in " ".join(advice(dead).values())
    assert "failoverd rejoin pg2" in " ".join(advice(NO_STREAM(healthy())).values())


def test_lost_host_fails_only_one_check():
    lost = stop_alone(no_host(PG2, Outcome.TIMED_OUT, ""))(healthy())
    failed = [
        check for check in run_checks(no_server(PG2, Outcome.TIMED_OUT)(lost)) if check.failed
    ]
    assert [check.name for check in failed] == ["ssh_login"]
    assert "ping 192.0.2.12" in failed[0].fix


NOT_FOR_PLAIN_PAIR = {"keeper", "synchronous_commit", "sites", "removed_settings", "wal_consumers"}
"""These checks do not apply to an asynchronous pair without sites, and have their own tests."""


def test_healthy_pair_passes_every_check_with_a_message():
    results = run_checks(healthy())
    worse = [
        (check.name, check.node, check.sentence)
        for check in results
        if check.verdict is not Verdict.PASS
    ]
    assert worse == []
    assert all(check.sentence for check in results)
    inapplicable = NOT_FOR_PLAIN_PAIR | {"slot_survival", "host_name"}
    assert {check.name for check in results} == set(NAMES) - inapplicable


@pytest.mark.parametrize(
    ("name", "broken", "verdict", "sentence", "fix"),
    BROKEN,
    ids=[f"{c[0]}: {c[3]}" for c in BROKEN],
)
def test_fault_is_reported_by_its_check_with_a_fix(name, broken, verdict, sentence, fix):
    results = [check for check in checks_of(broken(healthy()), name) if check.verdict is verdict]
    assert results, checks_of(broken(healthy()), name)
    assert any(sentence in check.sentence and fix in check.fix for check in results), results
    assert not any("status --watch" in check.fix for check in results), "a fix must not only watch"


@pytest.mark.long
def test_manual_says_for_every_warning_whether_it_degrades():
    page = (ROOT / "docs" / "readiness.md").read_text()
    for _, broken, *_ in BROKEN:
        for check in run_checks(broken(healthy())):
            if check.verdict is Verdict.WARN and check.concern and not check.is_downgraded:
                text = re.escape(check.concern.text.format(node="pg2"))
                is_listed = bool(re.search(rf"\| `{check.name}` \|.*\|.*{text}", page))
                assert is_listed == (check.in_verdict or check.concern.weight is Weight.POLLED)
                assert check.fixes or not check.in_verdict, check


def test_every_check_has_a_fault_case():
    assert {case[0] for case in BROKEN} == set(NAMES) - NOT_FOR_PLAIN_PAIR


def test_check_without_data_is_unknown():
    survey = no_server(PG2, Outcome.REFUSED)(healthy())
    (result,) = [check for check in checks_of(survey, "durability") if check.node == PG2]
    assert result.verdict is UNKNOWN
    assert "durability" not in failing(run_checks(survey))
    assert "sql" in failing(run_checks(survey))


def test_primary_is_unknown_when_no_server_responds():
    nothing = whole(view=ClusterView({}), memory=Memory())(healthy())
    (result,) = checks_of(nothing, "one_primary")
    assert result.verdict is UNKNOWN
    (possible,) = checks_of(
        replace(nothing, obstacles=("no primary is known",)), "failover_possible"
    )
    assert (possible.verdict, possible.fix) == (
        FAIL,
        "first fix the failures of the `sql` check",
    )


def test_fix_names_its_host_and_user():
    assert str(as_postgres("pg1", "psql -c 'x'", "then restart it")) == (
        "psql -c 'x'   # on pg1 as postgres, then restart it"
    )
    assert str(as_root("pg2", "apt-get install it")) == "apt-get install it   # on pg2 as root"
    assert str(here("failoverd status")) == "failoverd status"


@pytest.mark.parametrize(
    ("shared", "message"),
    [
        (None, "no leader election is configured"),
        (
            standing(leads=True, others=("b",)),
            "this daemon is the leader; b could take over",
        ),
        (
            standing(leader="b", others=("b",)),
            "b is the leader; this daemon could take over",
        ),
    ],
)
def test_healthy_leadership_passes(shared, message):
    (result,) = checks_of(replace(healthy(), shared=shared), "leadership")
    assert result.verdict is Verdict.PASS
    assert message in result.sentence


def test_restore_command_secret_is_never_shown():
    survey = of_server(PG2, restore_command="curl -u a:hunter2 192.0.2.11/%f -o %p")(healthy())
    assert "hunter2" not in repr(run_checks(survey))
    assert "hunter2" not in repr(survey)


@pytest.mark.parametrize(
    ("command", "can_abort"),
    [
        ("/usr/bin/scp vault:/a/%f %p", True),
        ("rsync -a vault:/a/%f %p", True),
        ("ssh vault cat /a/%f >%p", True),
        ("rsync -a vault:/a/%f %p || exit 1", False),
        ("rsync /a/%f %p", False),
        ("rsync rsync://vault/a/%f %p", False),
    ],
)
def test_restore_command_that_passes_on_the_status_of_ssh_is_named(command, can_abort):
    checks = checks_of(of_server(PG2, restore_command=command)(healthy()), "restore_command")
    assert any("status 255" in check.sentence for check in checks) == can_abort


def test_restore_command_matches_only_whole_addresses():
    survey = of_server(PG2, restore_command="scp 192.0.2.110:/a/%f %p || exit 1")(healthy())
    assert all(check.verdict is Verdict.PASS for check in checks_of(survey, "restore_command"))


# Faults that do not prevent a failover.


def test_standby_failure_is_a_warning_if_another_could_take_over():
    survey = healthy()
    findings, third = survey.found, replace(survey.policy.nodes[PG2], host="192.0.2.13")
    like = replace(findings.servers[PG2], own_name="pg3", started_us=3)
    wider = replace(
        survey,
        policy=replace(survey.policy, nodes={**survey.policy.nodes, PG3: third}),
        view=replace(
            survey.view,
            nodes={
                **survey.view.nodes,
                PG3: replace(survey.view.report(PG2), name=PG3),
            },
        ),
        found=Findings(
            server_looks={**findings.server_looks, PG3: findings.server_looks[PG2]},
            servers={**findings.servers, PG3: like},
            host_looks={**findings.host_looks, PG3: findings.host_looks[PG2]},
            hosts={**findings.hosts, PG3: findings.hosts[PG2]},
            rungs={**findings.rungs, PG3: findings.rungs[PG2]},
            own=findings.own,
        ),
        memory=replace(
            survey.memory,
            calibrations={**survey.memory.calibrations, PG3: survey.memory.calibrations[PG2]},
        ),
    )
    assert failing(run_checks(wider)) == frozenset()
    broken = of_host(PG2, local_sql="no entry")(wider)
    (result,) = [check for check in checks_of(broken, "local_sql") if check.node == PG2]
    assert result.verdict is Verdict.WARN
    assert "pg3 could take over" in result.sentence
    assert result.hazard == "The check local_sql fails on pg2."
    both = of_host(PG3, local_sql="no entry")(broken)
    assert "local_sql" in failing(run_checks(both))


def test_primary_failure_is_never_downgraded():
    assert "local_sql" in failing(run_checks(of_host(PG1, local_sql="no entry")(healthy())))


def test_observe_mode_tolerates_other_managers_and_daemons():
    observing = policy(mode=Mode.OBSERVE)(healthy())
    beside = remembers(other_managers={PG2: "patroni"})(observing)
    assert "other_manager" not in failing(run_checks(beside))
    watched = of_server(PG1, other_daemons=("192.0.2.99",))(observing)
    assert "other_failoverd" not in failing(run_checks(watched))


def test_only_daemons_unknown_to_etcd_fail_the_check():
    here = replace(healthy(), shared=LeadershipStatus("etcd", leads=True, others=("monitor2",)))
    with_peer = of_server(PG1, other_daemons=("192.0.2.99",))(here)
    assert "other_failoverd" not in failing(run_checks(with_peer))
    more = of_server(PG1, other_daemons=("192.0.2.98", "192.0.2.99"))(here)
    assert "other_failoverd" in failing(run_checks(more))


def test_direct_check_only_warns_about_another_daemon():
    own = DaemonHostReadiness(in_daemon=False, state_dir="/x", state_free_bytes=GB)
    survey = of_server(PG1, other_daemons=("192.0.2.99",))(finds(own=own)(healthy()))
    (result,) = [check for check in checks_of(survey, "other_failoverd") if check.node == PG1]
    assert result.verdict is Verdict.WARN


def test_priority_never_standby_does_not_downgrade_failures():
    never = NodePolicy("192.0.2.12", never=True)
    survey = policy(nodes={**POLICY.nodes, PG2: never})(healthy())
    assert "local_sql" in failing(run_checks(of_host(PG2, local_sql="no entry")(survey)))


def shutting_down(node, survey):
    report = survey.view.report(node)
    refused = replace(report.fresh, outcome=Outcome.SHUTTING_DOWN)
    report = replace(report, fresh=refused, server=replace(report.server, application_sessions=1))
    return replace(survey, view=replace(survey.view, nodes={**survey.view.nodes, node: report}))


def test_shutdown_does_not_fail_local_sql_while_the_sql_probe_is_retried():
    survey = of_host(PG1, local_sql="the database system is shutting down")(healthy())
    assert "local_sql" not in failing(run_checks(survey))
    translated = of_host(PG1, local_sql="das Datenbanksystem fährt herunter")(healthy())
    assert "local_sql" not in failing(run_checks(shutting_down(PG1, translated)))


@pytest.mark.parametrize(("node", "command"), [(PG1, "failoverd failover"), (PG2, "stop -m fast")])
def test_fix_for_a_smart_shutdown_ends_it(node, command):
    survey = no_server(node, Outcome.SHUTTING_DOWN)(shutting_down(node, healthy()))
    checks = checks_of(replace(survey, by_hand="failoverd failover"), "sql")
    (check,) = [check for check in checks if check.node == node]
    assert command in str(check.fix)


def test_starting_server_does_not_fail_local_sql():
    starting = "FATAL: the database system is starting up"
    survey = no_server(PG1, Outcome.STARTING_UP, starting)(
        of_host(PG1, local_sql=starting)(healthy())
    )
    assert "sql" in failing(run_checks(survey))
    assert "local_sql" not in failing(run_checks(survey))


def test_logical_consumer_is_not_an_unknown_standby():
    survey = sees(PG1, senders=(replace(STALE, is_logical=True),))(healthy())
    assert [check.verdict for check in checks_of(survey, "unknown_walsenders")] == [Verdict.PASS]


@pytest.mark.parametrize(("is_survived", "verdict"), [(True, Verdict.PASS), (False, WARN)])
def test_sites_warns_only_if_the_loss_of_another_site_stops_the_primary(is_survived, verdict):
    survey = healthy()
    nodes = {name: replace(node, site=name) for name, node in survey.policy.nodes.items()}
    losses = (SiteLoss(PG1, "nothing would", False, ()), SiteLoss(PG2, "it would", is_survived, ()))
    survey = finds(own=replace(survey.found.own, in_daemon=True))(survey)
    survey = replace(survey, policy=replace(survey.policy, nodes=nodes), site_losses=losses)
    (check,) = checks_of(survey, "sites")
    assert (check.verdict, "If site pg2 were lost" in check.sentence) == (verdict, True)


def test_standby_whose_slot_is_still_held_is_told_to_wait():
    (check,) = checks_of(sees(PG2, receiver=None)(healthy()), "streaming")
    assert "another connection holds its replication slot pg2" in check.sentence
    assert "wal_sender_timeout" in check.fix


def test_missing_data_directory_is_not_a_failure_of_ssh():
    survey = no_host(PG2, Outcome.REJECTED, "no data directory at /d", "no_data_dir")(healthy())
    report = survey.view.report(PG2)
    host = replace(report.host, look=survey.host_look(PG2), facts=None)
    nodes = {**survey.view.nodes, PG2: replace(report, server=None, host=host)}
    survey = no_server(PG2, Outcome.REFUSED)(
        replace(survey, view=replace(survey.view, nodes=nodes))
    )
    problems = [c for c in run_checks(survey) if c.node == PG2 and c.verdict in (FAIL, WARN)]
    assert [check.name for check in problems] == ["sql"]


@pytest.mark.parametrize("code", ["", "no_data_dir"])
@pytest.mark.parametrize("is_copied", [False, True])
def test_incomplete_data_directory_of_a_node_being_copied_is_no_wrong_path(is_copied, code):
    survey = no_host(PG2, Outcome.REJECTED, "no data directory at /d", code)(healthy())
    survey = replace(survey, rebuilding=frozenset([PG2] if is_copied else []))
    (check,) = (check for check in checks_of(survey, "ssh_login") if check.node == PG2)
    assert (check.verdict in (FAIL, WARN)) is not is_copied


@pytest.mark.parametrize(
    ("fault", "name"),
    [
        (no_host(PG1, Outcome.REFUSED, ""), "ssh_login"),
        (of_host(PG1, owns_data=False), "sudo"),
        (remembers(calibrations={}), "identity"),
    ],
)
def test_fence_rungs_leaves_a_failure_of_stop_to_the_check_that_has_the_fix(fault, name):
    survey = fault(finds(rungs={PG1: (RungTrial("dead_man", None, ""),)})(healthy()))
    problems = [c for c in run_checks(survey) if c.node == PG1 and c.verdict in (FAIL, WARN)]
    assert [check.name for check in problems] == [name]
