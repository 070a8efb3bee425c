# Stop the server by signaling the processes that `scan` found, and verify that none remain.

# Ignore the exit status of kill: a failure only means that the process had already exited.
kill_one() { kill "-$1" "$2" 2>/dev/null || :; }

# Kill the processes that were found. An apply worker that sees its postmaster die stops waiting for
# a synchronous standby, and confirms its commits to the publisher. So all are suspended first.
# Source: SyncRepWaitForLSN in src/backend/replication/syncrep.c.
kill_processes() {
	each_process kill_one STOP
	each_process kill_one KILL
}

is_empty() {
	scan
	[ -z "$PROCESSES" ]
}

# Do a fast shutdown. Ask the service manager first, then signal the postmaster, because it may have
# been started outside its unit. During the host's shutdown, systemd would wait for our announcement.
stop_fast() {
	read_now
	fast_until=$((NOW + FD_fast_seconds * 100))
	[ -z "$FD_consumers" ] || { exec 9<&- && limit_consumers; } &
	read_gate
	is_host_shutting_down || service_stops || :
	scan
	! find_postmaster || kill -INT "$POSTMASTER" 2>/dev/null
	read_now
	[ "$NOW" -lt "$fast_until" ] || fast_until=$((NOW + 100))
	wait_for "$((fast_until - NOW))" 0.02 is_empty
}

# An immediate shutdown empties the unlogged relations, which only the shutdown checkpoint writes. Succeed
# if a shutdown has yet to do that. The daemon then repeats its request, because no call may last so long.
is_writing_unlogged_data() {
	find_postmaster && [ "$PID_FILE_STATUS" = stopping ] || return 1
	read_control
	[ "$CONTROL_STATE" != 'shut down' ] && [ "$(say_unlogged_files 2)" != unlogged_files= ]
}

finish_still_stopping() { not_done still_stopping "the server is still shutting down, and has unlogged data to write"; }

# Do an immediate shutdown. Fail at once if a process is suspended, because SIGQUIT would stay
# pending.
stop_immediately() {
	some_are_stopped && return 1
	find_postmaster || return 1
	kill -QUIT "$POSTMASTER" 2>/dev/null
	wait_for "$((FD_immediate_seconds * 100))" 0.02 is_empty
}

# Send SIGKILL until no process remains. A unit may restart the server each time. Stop killing once
# the server has started after the guard was created, because it is then a standby.
kill_all() {
	read_now
	give_up=$((NOW + 300))
	while [ -n "$PROCESSES" ] && [ "$NOW" -lt "$give_up" ] && ! started_after_guard; do
		kill_processes
		wait_for 10 0.02 is_empty
	done
	while [ -n "$PROCESSES" ] && [ "$NOW" -lt "$give_up" ] && ! runs_under_guard; do
		sleep 0.1
		scan
		read_now
	done
}

stopped_under_guard() {
	facts
	say in_recovery_under_guard yes
	say_wal_beside
	finish 0 stopped ""
}

verb_stop() {
	case $FD_mode in fast | immediate | dead_only) ;; *) cannot "unknown stop mode: $FD_mode" ;; esac
	is_number "$FD_immediate_seconds" || cannot "the argument immediate_seconds is not a number"
	may_act scan
	[ -z "$OTHER_MANAGER" ] ||
		finish "$EXIT_OTHER_MANAGER" other_manager "$OTHER_MANAGER also manages this server and would conflict with failoverd"
	under_guard=no
	if runs_under_guard; then
		under_guard=yes
	elif [ "$FD_mode" = dead_only ] && postmaster_lives; then
		facts
		finish "$EXIT_ALIVE" alive "PostgreSQL is running again on the primary's host, so failoverd did not stop it"
	fi
	guard_or_finish scan # scan again: a server started before the guard existed can write
	[ "$under_guard" = no ] || stopped_under_guard
	if [ -n "$PROCESSES" ] && [ "$FD_mode" = fast ] && ! some_are_stopped; then stop_fast; fi
	[ -z "$PROCESSES" ] || [ "$FD_method" != keep_unlogged ] || ! is_writing_unlogged_data || finish_still_stopping
	[ -z "$PROCESSES" ] || delay_shutdown wal_needed # Only a clean shutdown sends all WAL.
	[ -z "$PROCESSES" ] || [ "$FD_mode" = dead_only ] || stop_immediately
	[ -z "$PROCESSES" ] || kill_all
	read_control
	[ -z "$PROCESSES" ] || ! runs_under_guard || stopped_under_guard
	if [ -n "$PROCESSES" ]; then
		facts
		not_done not_stopped "some server processes are still running after SIGKILL"
	fi
	# A failover does not depend on the unlogged files, so it hardly waits for them.
	if [ "$CONTROL_STATE" = 'shut down' ]; then search_seconds=5; else search_seconds=0.5; fi
	say_wal_beside | { say_unlogged_files "$search_seconds" && cat; } | say_stopped # run all concurrently
	exit
}

# Finish the reply after all processes have exited. Copy the WAL report from standard input.
say_stopped() {
	facts
	[ "$listener" = no ] || not_done not_stopped "a process is still listening on port $FD_port"
	[ "$GUARD" = ours ] || not_done not_stopped "standby.signal or failoverd.guard was removed while the server was stopping"
	say unarchived "$(count_unarchived)"
	cat
	finish 0 stopped ""
}
