# Restart a running server at an operator's request, and report beforehand what a restart changes.

# The settings that must not be lower on a standby than on its primary, each with its label in the
# output of pg_controldata. Source: src/backend/access/transam/xlog.c, CheckRequiredParameterValues.
STANDBY_LIMITS='max_connections:max_connections max_worker_processes:max_worker_processes
	max_wal_senders:max_wal_senders max_prepared_transactions:max_prepared_xacts
	max_locks_per_transaction:max_locks_per_xact'

# The SQL that lists the settings which a restart would change. Reading pg_file_settings marks them
# as pending in this session, so they are found even if the configuration was not reloaded. Source:
# src/backend/utils/misc/guc.c, ProcessConfigFileInternal. Settings from the command line are left
# out, because they override the files.
FIND_PENDING="select count(*) as entries from pg_file_settings \\gset
select 'pending=' || coalesce(string_agg(name, ' ' order by name), '') from pg_settings
 where pending_restart and source <> 'command line';
select 'running=' || current_setting('server_version');
select 'hba_error=line ' || line_number || ': ' || error from pg_hba_file_rules where error is not null and type is null limit 1;"

# Report what the readiness check server_start would find, except for STANDBY_LIMITS, which depend on
# the order of the restarts. Call this in a subshell, whose exit removes the scratch directory.
say_start_problems() {
	NEXT_SETTINGS=$(say_next_settings)
	next_setting in_recovery
	[ -n "$VALUE" ] || return 0
	! make_scratch || say_trial_start
	say_later_start_problems
}

# Find out how the server would differ if it started now. Set START_PROBLEM to the reason why it
# would not start, PENDING to the settings that would change, NEXT_VERSION to the installed version
# if another one is running, and NEXT_LIMITS to NAME:VALUE for each of STANDBY_LIMITS that may change.
inspect_next_start() {
	START_PROBLEM='' PENDING='' NEXT_VERSION='' NEXT_LIMITS=''
	find_configuration
	if ! output=$(run_postgres 5 "$FD_bin_dir/postgres" -C port -D "$CONFIG_DIR" -c config_file="$CONFIG_FILE" \
		-c data_directory="$DATA" 2>&1); then
		output=$(first_line "$output")
		START_PROBLEM="the server's configuration has an error: ${output#*:  }"
		return 0
	fi
	may_change=$STANDBY_LIMITS
	if find_postmaster && output=$(printf '%s\n' "$FIND_PENDING" | sql); then
		PENDING=$(printf '%s\n' "$output" | sed -n 's/^pending=//p')
		START_PROBLEM=$(printf '%s\n' "$output" | sed -n 's/^hba_error=/pg_hba.conf has an error in /p')
		running=$(printf '%s\n' "$output" | sed -n 's/^running=//p')
		installed=$(timeout -k 1 5 "$FD_bin_dir/postgres" -V 2>/dev/null </dev/null 9<&-)
		installed=${installed#*) }
		[ "$installed" = "$running" ] || NEXT_VERSION=$installed
		may_change=$PENDING
		[ -n "$START_PROBLEM" ] ||
			START_PROBLEM=$(say_start_problems | sed -n 's/^start_problem=/it would not start again: /p' | head -n 1)
	fi
	for limit_entry in $STANDBY_LIMITS; do
		case $may_change in *"${limit_entry%:*}"*) ;; *) continue ;; esac
		NEXT_LIMITS="$NEXT_LIMITS ${limit_entry%:*}:$(configured "${limit_entry%:*}")"
	done
}

# Report what a restart would change. Changes nothing.
verb_next_start() {
	check_identity
	scan
	inspect_next_start
	say problem "$START_PROBLEM" pending "$PENDING" version "$NEXT_VERSION" limits "$NEXT_LIMITS"
	finish 0 seen ""
}

# Refuse to restart a standby that would not start, because a setting would be below the value that
# it has last seen in its primary's WAL.
check_standby_limits() {
	for next_limit in $NEXT_LIMITS; do
		limit_label=${STANDBY_LIMITS#*"${next_limit%:*}":}
		needed=$(control_value "${limit_label%%[!a-z_]*} setting")
		if is_number "$needed" && is_number "${next_limit#*:}" && [ "${next_limit#*:}" -lt "$needed" ]; then
			refuse_restart "${next_limit%:*} would be ${next_limit#*:} after the restart, but the standby needs at least $needed to replay its primary's WAL"
		fi
	done
}

# Stop the server cleanly and start it again in the role FD_mode: primary or standby. A standby that
# is down is only started. FD_since identifies the restart, so that a repeated call does not stop
# the server again. Nothing is printed between the stop and the start, because that would end this
# program if the daemon has died in the meantime.
verb_stop_and_start() {
	need setsid ln
	is_number "$FD_since" || cannot "the argument since, which identifies the restart, is not a number"
	may_act scan
	[ -z "$OTHER_MANAGER" ] || finish "$EXIT_OTHER_MANAGER" other_manager "$OTHER_MANAGER also manages this server"
	last_restart=$HOST_STATE/$SYSTEM_IDENTIFIER.$FD_port.restart stopping_note=stopping,$FD_since,$BOOT_ID
	if [ "$(read_note "$last_restart")" = "$FD_since" ] && wait_for 500 0.1 has_postmaster; then
		finish 0 started ""
	fi
	read_guard
	case $FD_mode in
	primary)
		# Only the verb `restart` checks whether it is safe to start a primary that is down, unless an
		# earlier call has left it shutting down.
		find_postmaster || [ "$(read_note "$last_restart")" = "$stopping_note" ] || refuse_restart "the server is not running"
		[ "$GUARD" = none ] || refuse_restart "$DATA contains standby.signal"
		;;
	standby) check_standby_restart ;;
	*) cannot "unknown role: $FD_mode" ;;
	esac
	check_not_held_down
	inspect_next_start
	[ -z "$START_PROBLEM" ] || refuse_restart "$START_PROBLEM"
	[ "$FD_mode" = primary ] || check_standby_limits
	mkdir -p "$HOST_STATE" 2>/dev/null
	rm -f "$last_restart"
	if [ -n "$PROCESSES" ] && ! stop_fast; then
		if [ "$FD_mode" = primary ] && is_writing_unlogged_data; then
			write_state_note "$last_restart" "$stopping_note"
			finish_still_stopping
		fi
		stop_immediately || is_empty || not_done not_stopped "the server did not stop"
	fi
	write_state_note "$last_restart" "$FD_since" # without it, a repeated call restarts the server again
	note_log
	if [ "$FD_mode" = primary ]; then permit_or_finish; else avoid_faulty_archive; fi
	exec 9<&- # a fence must not wait for the start
	start_and_finish
}

# Make a standby retry its replication connection now instead of after wal_retrieve_retry_interval.
# A reload wakes its startup process. That is harmless at any time, so it needs no epoch. Source:
# src/backend/access/transam/xlogrecovery.c, WaitForWALToBecomeAvailable.
verb_reconnect() {
	check_identity
	scan
	read_guard
	{ [ "$GUARD" = foreign ] && find_postmaster; } || not_done not_told "no standby is running"
	output=$(reload_unlocked 2) || not_done not_told "$(complaint "$output")"
	finish 0 told ""
}
