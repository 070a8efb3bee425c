# Bypass a faulty WAL archive until a standby streams or is promoted.
#
# restore_command gets a prefix that makes it fail at once while PG_VERSION is locked. A background
# process holds that lock, and removes the prefix afterwards. If that process or the host dies, the lock
# goes with it, so the user's command works again. The next readiness probe then removes the prefix.
#
# The word after the mark says whether postgresql.auto.conf had the setting (own) or not (inherited).
BYPASS_MARK=' -s -n PG_VERSION true || exit 1; : failoverd '

is_bypassed() { ! flock -s -n "$DATA/PG_VERSION" true; }

has_bypass_prefix() { grep -q -s -F -e "$BYPASS_MARK" "$DATA/postgresql.auto.conf"; }

# Write the prefix, without a reload. The caller holds the data directory's lock.
begin_bypass() {
	[ -n "$CONFIG_FILE" ] || find_configuration
	case $START_OPTIONS in *restore[-_]command*) return 1 ;; esac
	! { is_bypassed && has_bypass_prefix; } || return 0
	remove_bypass_prefix || :
	origin=inherited user_command=${RESTORE_COMMAND#*"$BYPASS_MARK"*; }
	! read_own_setting restore_command || origin=own user_command=$OWN_SETTING
	case $RESTORE_COMMAND in *"$LINE_END"*) return 1 ;; esac
	# Up to version 15, PostgreSQL cuts the command off after 1023 bytes.
	{ [ "${#user_command}" -lt 850 ] && [ -w "$DATA/PG_VERSION" ]; } || return 1
	write_settings "$(set_to restore_command "$(command -v flock)$BYPASS_MARK$origin; $user_command")" || return 1
	if ! is_bypassed; then
		exec 7<>"$DATA/PG_VERSION"
		lock_within 1 7 && { hold_bypass & }
		exec 7<&-
	fi
	is_bypassed
}

# Give the archive back to a standby that is about to be frozen, because it may hold commits that were
# never streamed. Version 13 keeps the prefix until a restart, so wait for the lock to go as well.
end_earlier_bypass() {
	{ has_bypass_prefix && ! is_frozen && remove_bypass_prefix; } || return 0
	wait_for 200 0.05 flock -s -n "$DATA/PG_VERSION" true
}

hold_bypass() {
	trap '' HUP PIPE
	exec </dev/null >/dev/null 2>&1 3<&- 8<&- 9<&-
	stopped_polls=0
	wait_for "$((FD_stall * 100))" 1 is_bypass_over
	exec 7<&-
	clean_up_bypass 60
}

is_bypass_over() {
	read_pid_file
	if read_stat "/proc/${PID_FILE_PID:-0}"; then stopped_polls=0; else stopped_polls=$((stopped_polls + 1)); fi
	! has_bypass_prefix || [ "$stopped_polls" -gt 30 ] || [ "$(echo "select not pg_is_in_recovery() or exists (
		select from pg_stat_wal_receiver where status = 'streaming' and received_tli >= $FD_timeline)" | sql 3)" = t ]
}

# clean_up_bypass SECONDS: remove a prefix that is no longer in use, and the lines of a muted reload that
# was interrupted. Wait that long for another action.
clean_up_bypass() {
	has_bypass_prefix || is_log_muted || return 0
	(
		exec 9<"$DATA" && lock_within "$1" 9 && ! is_bypassed && { remove_bypass_prefix || unmute_log; } &&
			query_output=$(print_reload true | sql 3) && reload_muted true
	) >/dev/null
}

remove_bypass_prefix() {
	read_own_setting restore_command || return 1
	case $OWN_SETTING in
	*"${BYPASS_MARK}own; "*) write_settings "$(set_to restore_command "${OWN_SETTING#*"$BYPASS_MARK"own; }")" ;;
	*"${BYPASS_MARK}inherited; "*) write_settings restore_command ;;
	*) return 1 ;;
	esac
}

# A standby does not start if the newest history file is that of an unrelated timeline. It gets those of
# its upstream again when it connects. Call this while the server is stopped or frozen.
hide_later_timelines() {
	read_own_timeline
	each_entry "$DATA/pg_wal" hide_if_later
}

hide_if_later() {
	history_name=${1##*/}
	case ${history_name%.history} in *[!0-9A-F]*) ;; ????????) [ "$((0x${history_name%.history}))" -le "$OWN_TIMELINE" ] || keep_timeline "$1" ;; esac
}

# Show the later timelines to a standby that will be promoted, so that it chooses an unused number.
show_later_timelines() {
	[ -d "$DATA/$LATER_TIMELINES" ] || return 0
	wait_for "$((FD_start_seconds * 100))" 0.05 accepts_connections || :
	each_entry "$DATA/$LATER_TIMELINES" show_timeline
}

show_timeline() { [ -e "$DATA/pg_wal/${1##*/}" ] || { sync "$1" && ln "$1" "$DATA/pg_wal/"; }; }

can_reload_command() { read -r major <"$DATA/PG_VERSION" && [ "$major" -ge 14 ]; }

accepts_connections() { read_pid_file && [ "$PID_FILE_STATUS" = ready ]; }

# Succeed if the archive could keep a standby of timeline FD_timeline from starting.
is_archive_faulty() {
	try_archive "$FD_timeline"
	[ "$ARCHIVE_STATUS" -ge "$TIMED_OUT" ] || [ "$ARCHIVE_TIMELINE" != "$FD_timeline" ]
}

# Succeed if a rejoining node must start without its archive. A restored backup cannot.
must_rejoin_without_archive() {
	{ [ "$METHOD" != restore ] && may_be_set restore_command; } || return 1
	{ RESTORE_COMMAND=$(configured restore_command) && [ -n "$RESTORE_COMMAND" ]; } || return 1
	SERVER_ENVIRONMENT=$(print_launcher | sed '$d')
	! is_archive_faulty || return 0
	[ "$FD_timeline" -gt 1 ] || return 1
	# The archive's copy of the last segment may still have the record that discard_torn_record erased.
	[ "$HAD_TORN_RECORD" = no ] || needs_archived_wal || return 0
	# Without the primary's history, the node could replay archived WAL from beyond the fork.
	limit_fetches 3
	if archived_forks=$(fetch_archived "$(printf '%08X' "$FD_timeline").history" print_forks); then
		[ "$archived_forks" != " $FD_history" ]
	else
		! needs_archived_wal # The command may work only with credentials from the server's unit.
	fi
}

# Succeed if the primary has removed the WAL from which this node would stream.
needs_archived_wal() {
	case $METHOD in follow | rewind) ;; *) return 1 ;; esac
	has_source_removed_fork
}

print_forks() { read_parents "$1" && printf '%s' "$PARENTS"; }

# Set FAMILY to the startup process and the command that it runs. Fail if there is none, or if a
# promotion has removed standby.signal, after which it must not be interrupted.
is_restoring() {
	list_family "$STARTUP"
	[ "$FAMILY" != " $STARTUP" ] && [ -e "$DATA/standby.signal" ]
}

# waits_for_archive CENTISECONDS: succeed if one call of restore_command lasts that long. The first call
# seen may be about to end.
waits_for_archive() {
	for _ in 1 2; do
		wait_for 10 0.02 is_restoring || return 1
		restore_pid=${FAMILY#" $STARTUP "}
		wait_for "$1" 0.05 has_call_ended || return 0
	done
	return 1
}

has_call_ended() { ! read_stat "/proc/${restore_pid%% *}"; }

# Succeed if the archive has WAL from FD_start on that the standby lacks. Otherwise return the status of
# the last fetch.
has_more_wal() {
	read_position "$FD_start"
	segment_number=$((BYTES / WAL_SEGMENT))
	while :; do
		segment_name "$FD_timeline" "$segment_number"
		limit_fetches "$FD_seconds"
		difference=$(fetch_archived "$SEGMENT" print_if_different) || return
		[ -z "$difference" ] || return 0
		segment_number=$((segment_number + 1))
	done
}

print_if_different() { [ "$(cksum <"$1")" = "$(cksum 2>/dev/null <"$DATA/pg_wal/$SEGMENT")" ] || echo different; }

# Get from the archive what a promotion needs of it. Exit if it has WAL that must be replayed first.
consult_archive() {
	if [ -n "$FD_start" ]; then
		limit_fetches "$FD_seconds"
		{ exec </dev/null >/dev/null 2>&1 3<&- && has_more_wal; } &
		wal_search=$!
	else
		limit_fetches 5
	fi
	find_later_timelines "$FD_timeline"
	[ "$?" -lt "$TIMED_OUT" ] || say unanswered timelines
	[ -n "$FD_start" ] || return 0
	# Of two calls for one segment, an asynchronous pgBackRest may answer only the server's.
	while read_stat "/proc/$wal_search"; do
		[ -e "$DATA/standby.signal" ] || finish 0 not_waiting ""
		sleep 0.05
	done
	wait "$wal_search" && finish 0 needed ""
	[ "$?" -lt "$TIMED_OUT" ] || say unanswered wal
}

# Restart the standby, which is the only way to end a call: PostgreSQL shuts down if restore_command is
# killed. Version 13 also needs it to read the prefix. Nothing is printed while the server is down,
# because that would end this program if the daemon has died.
restart_without_archive() {
	scan
	[ -z "$OTHER_MANAGER" ] || finish "$EXIT_OTHER_MANAGER" other_manager "$OTHER_MANAGER also manages this server"
	read_guard
	# A fenced node that was started to take over still runs under its guard.
	if [ "$GUARD" = ours ] && is_frozen; then check_stays_standby; else check_standby_restart; fi
	if accepts_connections; then check_would_come_back; else check_not_held_down; fi
	[ "$FD_verb" = bypass_truncated ] || is_restoring || return 0
	# A clean shutdown would remove WAL that the old primary may not have archived.
	stop_immediately || kill_all
	stop_fast || kill_all # This tells the service manager, which may have started the server again.
	# A promotion may have removed the file at the last moment. It is then simply repeated.
	{ create_standby_signal && owned "$DATA/standby.signal" && sync "$DATA"; } ||
		not_done not_started "$(unwritten "$DATA/standby.signal")"
	start_standby
	has_postmaster || not_done not_started "the server did not start: $(why_not_started)"
	say restarted yes
}

# Free a frozen standby that was started again, as after a power cut, and cannot be queried. It was
# consistent before, so its own WAL suffices to start it.
bypass_during_start() {
	{ is_frozen && RESTORE_COMMAND=$(configured restore_command) && [ -n "$RESTORE_COMMAND" ]; } || finish 0 not_waiting ""
	read_server_environment '[A-Za-z][A-Za-z0-9_]*'
	consult_archive
	take_lock
	take_epoch
	{ is_frozen && is_restoring && ! accepts_connections; } || finish 0 not_waiting ""
	begin_bypass || not_done not_bypassed "restore_command could not be changed"
	restart_without_archive
	finish 0 bypassed ""
}

# A standby ignores a truncated segment, but a promotion fetches the last one again, and then ends with a
# fatal error. Source: src/backend/access/transam/xlogarchive.c, RestoreArchivedFile.
verb_bypass_truncated() {
	need setsid ln cksum
	may_act
	exec 9<&-
	read_restore_command || finish 0 not_waiting ""
	read_position "$FD_start"
	segment_name "$FD_timeline" "$(((BYTES - 1) / WAL_SEGMENT))"
	limit_fetches 1
	fetch_archived "$SEGMENT"
	[ "$?" = "$TRUNCATED" ] || finish 0 not_waiting ""
	say truncated "$SEGMENT"
	bypass_while_running
	can_reload_command || restart_without_archive
	finish 0 bypassed ""
}

# Begin the bypass, and keep the data directory's lock.
bypass_while_running() {
	! is_frozen || consult_archive
	take_lock
	take_epoch
	[ -e "$DATA/standby.signal" ] || finish 0 not_waiting ""
	! is_frozen || show_later_timelines
	{ begin_bypass && reload true >/dev/null; } || not_done not_bypassed "restore_command could not be changed"
}

# Free a standby that waits for its archive. If it may lack WAL, FD_start is its position, and the archive
# gets FD_seconds to answer. FD_rate is the speed of replay in bytes per second.
verb_bypass_archive() {
	need setsid ln cksum
	may_act scan
	exec 9<&-
	STARTUP=$(titles_match -l '^postgres: (.*: )?startup' | head -n 1 | tr -c -d 0-9)
	read_now
	stalled_at=$NOW
	# Short calls add up, because a promotion makes one for each segment that it replays.
	if [ -z "$FD_start" ] && is_frozen && accepts_connections && can_reload_command; then patience=25; else patience=100; fi
	waits_for_archive "$patience" || finish 0 not_waiting ""
	accepts_connections || bypass_during_start
	read_restore_command || finish 0 not_waiting ""
	bypass_while_running
	exec 9<&-
	# A restart replays WAL again, so the call in progress gets as long as that would take.
	query not_bypassed "select 3 + least(30, (pg_last_wal_replay_lsn() - redo_lsn) / $FD_rate)::int from pg_control_checkpoint()"
	restart_at=$((stalled_at + output * 100))
	while waits_for_archive 100; do
		[ "$NOW" -ge "$restart_at" ] || continue
		take_lock
		take_epoch
		restart_without_archive
		break
	done
	finish 0 bypassed ""
}
