# Keep current what failoverd has derived on this host: the limit for replication slots, and a
# standby's password file. The routine probe only reports what is outdated, and the daemon decides.

# This file holds the megabytes of the last limit that failoverd set. Its name makes a rewind or a
# copy treat it like postgresql.auto.conf (is_of_this_node).
LIMIT_RECORD=max_slot_wal_keep_size.record

# The password for primary_conninfo. Base backups omit this directory. The WAL receiver runs in the
# data directory, so the relative path still works after that has been moved.
PASSFILE=pgsql_tmp/replication.pgpass

BACKLOG_MB="(select greatest(max(case when pg_is_in_recovery() then pg_last_wal_replay_lsn()
	else pg_current_wal_lsn() end - restart_lsn), 0)::int8 >> 20 from pg_replication_slots where wal_status <> 'lost')"

# Whether the server has loaded a limit from a file that postgresql.auto.conf overrides. PostgreSQL does
# not validate an overridden value, and would not start with an invalid one.
OPERATORS_LIMIT="exists (select from pg_file_settings f where lower(f.name) = 'max_slot_wal_keep_size'
	and f.sourcefile not like '%/postgresql.auto.conf' and f.setting ~ '^(-1|[0-9]+ *([kMGT]B)?)\$'
	and (pg_stat_file(f.sourcefile, true)).modification <= pg_conf_load_time())"

# read_slot_limit SECONDS: set SLOT_LIMIT, SLOT_BACKLOG and SLOT_ROOM in megabytes. SLOT_LIMIT is -1
# if there is no limit yet. Fail if an operator has set max_slot_wal_keep_size, even to -1. The
# record's draft counts as well, because a change may have been interrupted.
read_slot_limit() {
	own_limits=''
	for record in "$DATA/$LIMIT_RECORD" "$DATA/$LIMIT_RECORD.new"; do
		{ read -r recorded <"$record"; } 2>/dev/null && is_number "$recorded" && own_limits="$own_limits $recorded"
	done
	limit_row=$(echo "select setting, $BACKLOG_MB, (select setting from pg_settings where name = 'max_wal_size'), $OPERATORS_LIMIT
		from pg_settings where name = 'max_slot_wal_keep_size' and (source = 'default'
		  or setting = any(string_to_array('$own_limits', ' ')) and sourcefile like '%/postgresql.auto.conf')" | sql "$1") || return 1
	IFS='|'
	# shellcheck disable=SC2086 # split into fields
	set -- $limit_row
	unset IFS
	[ "$#" = 4 ] && is_number "$2" && is_number "$3" && SLOT_ROOM=$(slot_room_mb "$DATA/pg_wal") || return 1
	SLOT_LIMIT=$1 SLOT_BACKLOG=$2 HIDES_OPERATORS_LIMIT=$4
	# If the tables grow as fast as the WAL, a backlog never gets half of the free space before the disk
	# is full. So a reserve does not count as free. It must last until a checkpoint ends the slot.
	reserve_mb=$(($2 / 2 < $3 * 4 ? $2 / 2 : $3 * 4))
	SLOT_ROOM=$((SLOT_ROOM - reserve_mb / 2 > 64 ? SLOT_ROOM - reserve_mb / 2 : 64))
}

# is_limit_outdated LIMIT BACKLOG: succeed if the limit is off by more than a quarter. Each change costs
# a reload. A growing backlog takes as much free space as it adds, so that alone never raises the limit.
is_limit_outdated() {
	[ "$(($1 - $2))" -gt "$((SLOT_ROOM * 5 / 4))" ] || [ "$1" -lt "$(((SLOT_ROOM + $2 / 2) * 3 / 4))" ]
}

has_outdated_limit() {
	read_slot_limit 2 && is_number "$SLOT_LIMIT" &&
		{ [ "$HIDES_OPERATORS_LIMIT" = t ] || is_limit_outdated "$SLOT_LIMIT" "$SLOT_BACKLOG"; }
}

# Search only the usual files. A limit in any other is found when failoverd's own is next outdated.
is_limit_in_files() {
	grep -q -s -r -i '^[[:space:]]*max_slot_wal_keep_size' "$DATA/postgresql.conf" "$DATA/conf.d" \
		${FD_debian_cluster:+"/etc/postgresql/$FD_debian_cluster"}
}

# A checkpoint terminates the WAL sender of a slot that exceeds the limit, and waits for it. If the
# receiver's host is lost, that sender blocks for minutes while it writes its error, and no WAL is
# removed meanwhile. A second signal ends it. Source: InvalidatePossiblyObsoleteSlot in
# src/backend/replication/slot.c, and ProcessClientWriteInterrupt in src/backend/tcop/postgres.c.
BLOCKING_SLOTS="from pg_replication_slots where active and wal_status in ('unreserved', 'lost')
	and exists (select from pg_stat_activity where backend_type = 'checkpointer' and wait_event = 'ReplicationSlotDrop')"

has_blocking_slot() { [ "$(echo "select count(*) > 0 $BLOCKING_SLOTS" | sql 2)" = t ]; }

# Succeed if the limit is outdated, or cannot take effect. The size of pg_wal bounds the backlog, so
# the server is rarely asked.
needs_limit_refresh() {
	{ read -r recorded_limit <"$DATA/$LIMIT_RECORD"; } 2>/dev/null && is_number "$recorded_limit" && is_number "$WAL_SEGMENT" &&
		SLOT_ROOM=$(slot_room_mb "$DATA/pg_wal") || return 1
	set +f
	set -- "$DATA"/pg_wal/????????????????????????
	set -f
	wal_mb=$(($# * WAL_SEGMENT / 1048576))
	[ "$wal_mb" -le "$recorded_limit" ] || ! has_blocking_slot || return 0
	{ is_limit_outdated "$recorded_limit" 0 || is_limit_outdated "$recorded_limit" "$wal_mb" || is_limit_in_files; } && has_outdated_limit
}

# The new limit is the slots' backlog, which is on the disk already, plus their share of the free space.
# Without its record, it would pass for an operator's and never change again. The record is readable by
# all, because a backup tool may run as another user of the data directory's group.
draft_slot_limit() {
	NEW_LIMIT=$((SLOT_BACKLOG + SLOT_ROOM))
	{ echo "$NEW_LIMIT" | write_draft "$DATA/$LIMIT_RECORD" 644 && owned "$DATA/$LIMIT_RECORD.new" && sync "$DATA/$LIMIT_RECORD.new"; } 2>/dev/null ||
		replace_with_spare "$DATA/$DATA_SPARES_NAME" "$DATA/$LIMIT_RECORD.new" "$NEW_LIMIT$LINE_END" 644
}

write_slot_limit() { write_settings "$(set_to max_slot_wal_keep_size "${NEW_LIMIT}MB")"; }

record_slot_limit() {
	put_in_place "$DATA/$LIMIT_RECORD.new" "$DATA/$LIMIT_RECORD" 2>/dev/null || :
	say slots_keep_mb "$NEW_LIMIT"
}

# bound_slots [first]: limit the WAL that slots retain, so that consumers that never return cannot fill
# the disk. With `first`, an existing limit stays.
bound_slots() {
	read_slot_limit 10 && { [ "$#" = 0 ] || [ "$SLOT_LIMIT" = -1 ]; } || return 0
	draft_slot_limit && write_slot_limit && reload true >/dev/null && record_slot_limit
}

# The lock is not held while the server is asked, because a fence would have to wait for it. Only a
# reload that substitutes a faulty configuration file needs it.
verb_refresh_limit() {
	check_identity
	if has_blocking_slot; then
		may_act
		exec 9<&-
		output=$(echo "select 'released=' || slot_name, pg_terminate_backend(active_pid) $BLOCKING_SLOTS" | sql 2) ||
			not_done not_refreshed "$(complaint "$output")"
		printf '%s\n' "$output" | sed 's/|.*//'
		finish 0 released ""
	fi
	has_outdated_limit || finish 0 current ""
	mistake=$(printf '%s\n' "$FIND_MISTAKE" | sql 2) || not_done not_refreshed "$(complaint "$mistake")"
	may_act
	if [ "$HIDES_OPERATORS_LIMIT" = t ]; then
		write_settings max_slot_wal_keep_size
	else
		draft_slot_limit && write_slot_limit
	fi 2>/dev/null || not_done not_refreshed "$(unwritten "$DATA/postgresql.auto.conf")"
	if [ -n "$mistake" ]; then
		output=$(reload true)
	else
		exec 9<&-
		output=$(reload_unlocked 2)
	fi || not_done not_refreshed "$(complaint "$output")"
	if [ "$HIDES_OPERATORS_LIMIT" = t ]; then
		rm -f "$DATA/$LIMIT_RECORD" "$DATA/$LIMIT_RECORD.new"
		finish 0 removed ""
	fi
	record_slot_limit
	finish 0 refreshed ""
}

# Succeed if this standby logs in with our password file, which is missing, or outdated for FD_role.
has_outdated_passfile() {
	[ -n "$FD_secret_passfile" ] && [ -e "$DATA/standby.signal" ] || return 1
	{ IFS= read -r stored_line <"$DATA/$PASSFILE"; } 2>/dev/null || stored_line=
	[ "$stored_line" != "$FD_secret_passfile" ] || return 1
	used_conninfo=$(grep -s '^primary_conninfo' "$DATA/postgresql.auto.conf" | tail -n 1 | tr -s "'" ' ' | sed 's/= /=/g')
	case $used_conninfo in *[\ =]"user=$FD_role "*) ;; *) [ -z "$stored_line" ] || return 1 ;; esac
	case $used_conninfo in *' password='*) return 1 ;; *[\ =]"passfile=$PASSFILE "*) ;; *) return 1 ;; esac
}

# The WAL receiver reads the file each time that it connects, so no reload is needed.
verb_refresh_passfile() {
	may_act
	has_outdated_passfile || finish 0 current ""
	write_passfile 2>/dev/null || not_done not_refreshed "$(unwritten "$DATA/$PASSFILE")"
	finish 0 refreshed ""
}

# Add what is outdated to a `status` reply. Call `facts` first.
say_outdated() {
	[ "$PID_FILE_STATUS" = ready ] && is_in_scan "$PID_FILE_PID" || return 0
	! needs_limit_refresh || say outdated slot_limit
	! has_outdated_passfile || say outdated passfile
}
