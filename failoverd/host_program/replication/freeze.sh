# Freeze a standby (detach it from its upstream) and thaw it (restore its settings). A frozen
# standby is recognized by its primary_slot_name.

# stands_still SECONDS...: print a psql script that returns the WAL position once streaming has
# stopped. It polls once after each of the given pauses.
stands_still() {
	waiting="exists (select from pg_stat_wal_receiver)
		or current_setting('primary_conninfo') <> '' or current_setting('primary_slot_name') <> '$FROZEN_SLOT'"
	echo "select $waiting as waiting \\gset"
	# Poll from psql, because a session picks up new settings only between statements.
	for pause in "$@"; do
		printf '%s\n' '\if :waiting' "select pg_sleep($pause);" "select $waiting as waiting \\gset" '\endif'
	done
	# A watcher's open session must not go on vouching if the postmaster is slow to signal it.
	echo "select count(pg_terminate_backend(pid)) as ended from pg_stat_get_activity(null)
		where backend_type = 'walsender' and application_name = 'failoverd rehearsal' \\gset"
	echo "select 'position=' || greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
		where not :'waiting'::bool;"
}

# Terminate the WAL receiver. The startup process does not do so while replay is paused or delayed.
end_receiver() {
	title=$(tr '\0' ' ' <"/proc/$1/cmdline" 2>/dev/null) || return 0
	case $title in 'postgres: '*walreceiver*) kill_one TERM "$1" ;; esac
}

# A promotion ends with a fatal error if it cannot remove the file that the server started with. One
# that is under way has removed the file itself, after it created a WAL file on a new timeline.
restore_signal_file() {
	read_own_timeline
	[ "$OWN_TIMELINE" != "$CONTROL_TIMELINE" ] || { create_standby_signal && owned "$DATA/standby.signal"; }
}

# Run a restartpoint if the init fork of an unlogged sequence is still blank on disk. Replay leaves
# that page in memory, but a promotion copies the file, after which the sequence cannot be used. This
# needs a checkpoint later in the WAL, such as a shutdown's. Source: seq_redo and ResetUnloggedRelations.
# It may outlast the call, so it must keep none of the call's descriptors open.
flush_init_forks() {
	exec </dev/null 2>/dev/null 3<&- 4>&- 5>&- 6>&- 7<&- 8<&- 9<&-
	# shellcheck disable=SC2086 # one word per file
	blank=$(cd "$DATA" && forks=$(list_init_forks) && [ -n "$forks" ] && head -q -c 16 $forks | od -v -A n -t x8 | grep -c -x '[ 0]*')
	[ "${blank:-0}" = 0 ] || echo checkpoint | sql 3 >/dev/null
}

# Freeze the standby. restore_command stays active, because archived WAL holds commits that the new
# primary needs, unless the method is `hold`.
verb_freeze() {
	may_act
	name_frozen_slot
	case $CONTROL_STATE in 'in archive recovery') ;; *) not_done not_frozen "the server is not in recovery" ;; esac
	forget_lease # A lease from an earlier time as the primary would kill the server once it is promoted.
	[ -e "$DATA/standby.signal" ] || [ -e "$DATA/recovery.signal" ] || restore_signal_file 2>/dev/null
	end_earlier_bypass
	# A promotion must not use the number of a timeline that a hold has hidden.
	[ "$FD_method" = hold ] || [ ! -d "$DATA/$LATER_TIMELINES" ] || ! is_frozen || show_later_timelines
	[ "$FD_method" != hold ] || ! may_be_set restore_command || HOLD_SETTINGS=$WITHOUT_ARCHIVE$LINE_END
	NEW_SETTINGS="primary_slot_name = '$FROZEN_SLOT'
primary_conninfo = ''
max_standby_archive_delay = '0'
max_standby_streaming_delay = '0'"
	# Read the timeline before detaching, while the WAL receiver still reports it.
	RELOAD="select 'timeline=' || greatest((select received_tli from pg_stat_wal_receiver),
			(select timeline_id from pg_control_checkpoint()),
			(select min_recovery_end_timeline from pg_control_recovery()),
			(select ('x' || substr(max(name collate \"C\"), 1, 8))::bit(32)::int from pg_ls_dir('pg_wal') as name
			  where name ~ '^[0-9A-F]{24}\$')) where pg_is_in_recovery();
		$RELOAD"
	query_output=$(reload stands_still 0.002 0.005 0.01 0.02 0.02 0.02 0.02 0.05 0.05) ||
		not_done not_frozen "$(complaint "$query_output")"
	case $query_output in
	unwritten) not_done not_frozen "$(unwritten "$DATA/postgresql.auto.conf")" ;;
	timeline=*position=*) ;;
	timeline=*)
		scan
		each_process end_receiver
		output=$(stands_still 0.01 0.02 0.05 0.05 0.1 0.1 0.1 0.1 0.1 0.2 0.2 0.2 0.2 0.2 0.4 0.4 0.4 | sql) ||
			not_done not_frozen "$(complaint "$output")"
		[ -n "$output" ] || not_done not_frozen "the standby's WAL receiver did not stop within 3 s"
		query_output=$query_output$LINE_END$output
		;;
	*) not_done not_frozen "the server is not in recovery" ;;
	esac
	[ "$FD_method" = hold ] || : "$(flush_init_forks | timeout -k 1 1.5 cat &)"
	[ "$FD_method" != hold ] || { hide_later_timelines; sync "$DATA/pg_wal/"; }
	printf '%s\n' "$query_output"
	say_boot
	finish 0 frozen ""
}

# restored SETTING: print the line that restores the setting's saved value. Fail if no value was
# given or if it contains a line break, which would cut it short in the file.
restored() {
	eval "unset=\${FD_restore_${1}_unset-} given=\${FD_restore_${1}_b64+yes} value=\${FD_restore_${1}_b64-}"
	if [ "$unset" = yes ]; then
		echo "$1"
	elif [ "$given" = yes ]; then
		value=$(printf '%s' "$value" | base64 -d 2>/dev/null) || return 1
		case $value in *"$LINE_END"*) return 1 ;; esac
		set_to "$1" "$value"
	else
		return 1
	fi
}

check_own_freeze() {
	is_frozen || finish 0 not_frozen ""
	grep -q -x -F "$FROZEN_BY${FD_owner%%.*}" "$DATA/postgresql.auto.conf" ||
		not_done not_thawed "the standby may have been detached by another failoverd (docs/repairs.md)"
}

# Make sure that no promotion has been or can still be requested under the current freeze (rule 10).
# A request needs the freeze's slot name. It is first a statement, then a file, and then a flag that
# makes the replay control functions fail. Source: src/backend/access/transam/xlogfuncs.c.
rule_out_promotion() {
	FROZEN_SLOT=failoverd_frozen_0
	write_settings "primary_slot_name = '$FROZEN_SLOT'" || not_done not_thawed "$(unwritten "$DATA/postgresql.auto.conf")"
	output=$(reload stands_still 0.02 0.1 0.4 1) || not_done not_thawed "$(complaint "$output")"
	[ -n "$output" ] || not_done not_thawed "the standby did not reload its configuration"
	query not_thawed "select count(*) from pg_stat_activity where state = 'active' and query ~ 'pg_promote[(]'"
	{ [ "$output" = 0 ] && [ ! -e "$DATA/promote" ]; } || not_done not_thawed "the standby was asked to promote"
	query not_thawed 'select case when pg_is_wal_replay_paused() then pg_wal_replay_pause() else pg_wal_replay_resume() end'
}

# Print the lines that restore the settings which the freeze kept as comments.
settings_before_freeze() {
	printf '%s\n' "$FROZEN_SETTINGS" | tr '|' '\n'
	sed -n -E "s/^${BEFORE_FREEZE}[[:space:]]*($FROZEN_SETTINGS)[[:space:]]*=?[[:space:]]*/\1 = /p" "$DATA/postgresql.auto.conf"
}

# Thaw the standby, even if an older epoch froze it. A newer epoch's freeze cannot be undone,
# because this host refuses older epochs.
verb_thaw() {
	need base64
	if [ "${FD_forgotten-}" = yes ]; then
		check_identity
		check_own_freeze # Taking the epoch would disrupt another daemon's failover.
		may_act
		check_own_freeze
		rule_out_promotion
		lines=$(settings_before_freeze) || not_done not_thawed "postgresql.auto.conf cannot be read"
	else
		may_act
		is_frozen || finish 0 not_frozen ""
		lines=$(
			restored primary_conninfo && restored max_standby_archive_delay && restored max_standby_streaming_delay &&
				restored primary_slot_name
		) || cannot "internal error: the daemon's request lacks some of the replication settings to restore"
	fi
	remove_placeholders
	write_settings "$lines" || not_done not_thawed "$(unwritten "$DATA/postgresql.auto.conf")"
	output=$(reload true) || not_done not_thawed "$(complaint "$output")"
	release_promotion_slots
	finish 0 thawed ""
}
