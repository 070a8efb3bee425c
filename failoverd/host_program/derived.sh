# Keep current what failoverd has derived on this host: the limit for replication slots, and a
# standby's password file. The routine probe only reports what is outdated, and the daemon decides.

# This file holds the megabytes of the last limit that failoverd set. Its name makes a rewind or a
# copy treat it like postgresql.auto.conf (is_of_this_node).
LIMIT_RECORD=max_slot_wal_keep_size.record

# read_slot_limit SECONDS: set SLOT_LIMIT, SLOT_BACKLOG and SLOT_ROOM in megabytes. SLOT_LIMIT is -1
# if there is no limit yet. Fail if an operator has set max_slot_wal_keep_size, even to -1. The
# record's draft counts as well, because a change may have been interrupted.
read_slot_limit() {
	own_limits=''
	for record in "$DATA/$LIMIT_RECORD" "$DATA/$LIMIT_RECORD.new"; do
		{ read -r recorded <"$record"; } 2>/dev/null && is_number "$recorded" && own_limits="$own_limits $recorded"
	done
	limit_row=$(echo "select setting, (select greatest(max(case when pg_is_in_recovery() then pg_last_wal_replay_lsn()
		  else pg_current_wal_lsn() end - restart_lsn), 0)::int8 >> 20 from pg_replication_slots where wal_status <> 'lost')
		from pg_settings where name = 'max_slot_wal_keep_size' and (source = 'default'
		  or setting = any(string_to_array('$own_limits', ' ')) and sourcefile like '%/postgresql.auto.conf')" | sql "$1") || return 1
	SLOT_LIMIT=${limit_row%|*} SLOT_BACKLOG=${limit_row#*|}
	is_number "$SLOT_BACKLOG" && SLOT_ROOM=$(slot_room_mb "$DATA/pg_wal")
}

# is_limit_outdated LIMIT BACKLOG: succeed if the limit is off by more than a quarter. Each change costs
# a reload. A growing backlog takes as much free space as it adds, so that alone never raises the limit.
is_limit_outdated() {
	[ "$(($1 - $2))" -gt "$((SLOT_ROOM * 5 / 4))" ] || [ "$1" -lt "$(((SLOT_ROOM + $2 / 2) * 3 / 4))" ]
}

has_outdated_limit() {
	read_slot_limit 2 && is_number "$SLOT_LIMIT" && is_limit_outdated "$SLOT_LIMIT" "$SLOT_BACKLOG"
}

# Succeed unless the recorded limit is right for any backlog that fits in pg_wal. That saves a query.
may_have_outdated_limit() {
	{ read -r recorded <"$DATA/$LIMIT_RECORD"; } 2>/dev/null && is_number "$recorded" && is_number "$WAL_SEGMENT" &&
		SLOT_ROOM=$(slot_room_mb "$DATA/pg_wal") || return 1
	set +f
	set -- "$DATA"/pg_wal/????????????????????????
	set -f
	is_limit_outdated "$recorded" 0 || is_limit_outdated "$recorded" "$(($# * WAL_SEGMENT / 1048576))"
}

# The new limit is the slots' backlog, which is on the disk already, plus their share of the free space.
draft_slot_limit() {
	NEW_LIMIT=$((SLOT_BACKLOG + SLOT_ROOM))
	echo "$NEW_LIMIT" | write_draft "$DATA/$LIMIT_RECORD" 600 && owned "$DATA/$LIMIT_RECORD.new" && sync "$DATA/$LIMIT_RECORD.new"
}

write_slot_limit() { write_settings "$(set_to max_slot_wal_keep_size "${NEW_LIMIT}MB")"; }

record_slot_limit() {
	put_in_place "$DATA/$LIMIT_RECORD.new" "$DATA/$LIMIT_RECORD" 2>/dev/null || :
	say slots_keep_mb "$NEW_LIMIT"
}

# The lock is not held while the server is asked, because a fence would have to wait for it.
verb_refresh_limit() {
	check_identity
	has_outdated_limit || finish 0 current ""
	may_act
	{ draft_slot_limit && write_slot_limit; } 2>/dev/null || not_done not_refreshed "$(unwritten "$DATA/postgresql.auto.conf")"
	exec 9<&-
	output=$(printf '%s\n' "$RELOAD" | sql 2) || not_done not_refreshed "$(complaint "$output")"
	record_slot_limit
	finish 0 refreshed ""
}

# Succeed if this standby logs in as FD_role with a password file of ours that is not FD_secret_passfile.
has_outdated_passfile() {
	[ -n "$FD_secret_passfile" ] && [ -e "$DATA/standby.signal" ] &&
		{ IFS= read -r stored_line <"$DATA/replication.pgpass"; } 2>/dev/null && [ "$stored_line" != "$FD_secret_passfile" ] || return 1
	used_conninfo=$(grep -s '^primary_conninfo' "$DATA/postgresql.auto.conf" | tail -n 1 | tr -s "'" ' ' | sed 's/= /=/g')
	case $used_conninfo in *[\ =]"user=$FD_role "*) ;; *) return 1 ;; esac
	case $used_conninfo in *' password='*) return 1 ;; *[\ =]passfile=replication.pgpass\ * | *"passfile=$DATA/replication.pgpass "*) ;; *) return 1 ;; esac
}

# The WAL receiver reads the file each time that it connects, so no reload is needed.
verb_refresh_passfile() {
	may_act
	has_outdated_passfile || finish 0 current ""
	printf '%s\n' "$FD_secret_passfile" | replace_owned "$DATA/replication.pgpass" 2>/dev/null ||
		not_done not_refreshed "$(unwritten "$DATA/replication.pgpass")"
	finish 0 refreshed ""
}

# Add what is outdated to a `status` reply. Call `facts` first.
say_outdated() {
	[ "$PID_FILE_STATUS" = ready ] && is_in_scan "$PID_FILE_PID" || return 0
	! { may_have_outdated_limit && has_outdated_limit; } || say outdated slot_limit
	! has_outdated_passfile || say outdated passfile
}
