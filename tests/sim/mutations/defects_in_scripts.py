# ruff: noqa: E501 - quoted source text cannot be wrapped
"""Planted defects in the shell code that fences and in the watcher, each with its test."""

from tests.sim.mutations.defect import of

TABLE = "tests/cluster/host_program/test_fencing_requests.py::test_host_program_follows_the_table"
PROGRAM = "tests/cluster/host_program/test_program.py"
LEASE = "tests/unit/host_program/watcher/test_watcher_lease.py"
RELEASE = "tests/unit/host_program/watcher/test_watcher_release.py"

FENCING_SCRIPTS = of(
    ("host-takes-older-epoch", '\tread_epoch\n\t[ "$FD_epoch" -ge "$SEEN_EPOCH" ] ||', "\tread_epoch\n\ttrue ||",
     "A host acts for a daemon that another has superseded.", f"{TABLE}[older epoch]"),
    ("host-shares-an-epoch", '[ -z "$SEEN_OWNER" ] || [ "$SEEN_OWNER" = "$FD_owner" ] ||', "true ||",
     "A host acts for two daemons in the same epoch.", f"{TABLE}[same epoch]"),
    ("host-acts-late", '\tcheck_expiry\n\ttake_epoch "$@"', '\ttake_epoch "$@"',
     "A delayed request is executed.", f"{TABLE}[invalid requests to a primary]"),
    ("dead-only-stops-the-living", '[ "$FD_mode" = dead_only ] && postmaster_lives;', "false;",
     "A primary that has come back is stopped.", f"{TABLE}[stop only if dead]"),
    ("stop-never-kills", '\t[ -z "$PROCESSES" ] || kill_all\n\tread_control', "\tread_control",
     "A hung primary is not stopped.", f"{TABLE}[stop of a hung server]"),
    ("guard-not-durable", 'wait "$laid" || return 1', 'wait "$laid"',
     "A guard counts although a power cut could undo it.", f"{PROGRAM}::test_stop_leaves_the_server_running_if_its_guard_cannot_be_synced"),
    ("unguard-of-any-incident", '[ -z "$FD_incident" ] || [ "$GUARD_INCIDENT" = "$FD_incident" ] ||', "true ||",
     "One failover removes the guard of another.", f"{TABLE}[guard of another incident]"),
    ("thaw-of-any-freeze", 'grep -q -x -F "$FROZEN_BY${FD_owner%%.*}" "$DATA/postgresql.auto.conf" ||', "true ||",
     "A daemon thaws the standby that another is about to promote.", f"{TABLE}[forgotten freeze]"),
)  # fmt: skip

WATCHER = of(
    ("frozen-witness-vouches", "case ${6-} in failoverd_frozen_*)", "case ${6-} in never)",
     "A frozen witness keeps the old primary running.", f"{LEASE}::test_only_an_attached_standby_of_this_primary_vouches"),
    ("grant-from-the-answer", 'extend "$(($1 + WITNESS_GRANT))"', 'extend "$((NOW + WITNESS_GRANT))"',
     "A delayed answer of a witness outlasts the proof.", f"{LEASE}::test_witness_grant_counts_from_the_question"),
    ("renewal-from-its-arrival", 'else extend "$(($2 + length))"; fi', 'else extend "$((NOW + length))"; fi',
     "A delayed renewal outlasts the proof.", f"{LEASE}::test_renewal_counts_from_its_timestamp"),
    ("watcher-expires-late", '[ "$NOW" -lt "$DEADLINE" ] || { PHASE=expired', '[ "$NOW" -lt "$((DEADLINE + 100))" ] || { PHASE=expired',
     "The watcher uses up half of the daemon's margin.", f"{LEASE}::test_server_is_killed_at_the_deadline"),
    ("watcher-spares-again", "SPARED=yes DEADLINE=", "DEADLINE=",
     "A watcher that keeps running late never stops the server.", f"{LEASE}::test_late_watcher_spares_the_server_once_and_within_the_daemons_margin"),
    ("released-beside-a-freeze", ' && vouches "$1" && emit unmarked', " && emit unmarked",
     "The lease is released although a failover has seen its marker.", f"{RELEASE}::test_marker_counts_as_withdrawn_only_if_the_witness_vouches_afterwards"),
)  # fmt: skip
