# The watcher lets a fast shutdown finish that waits for a synchronous standby (rule 34).
#
# A session drops its temporary tables as it exits, and that commit waits for a receiver. No client
# waits for it, but it ignores every signal, while the postmaster refuses receivers and reloads. Only
# the checkpointer can release it, by reading an empty synchronous_standby_names. Source:
# src/backend/replication/syncrep.c, `die` in src/backend/tcop/postgres.c.

# If that has not worked for this long, an immediate shutdown follows, which empties unlogged tables.
RELEASE_LIMIT=3000

# A server has a WAL writer or a startup process until its shutdown ends the sessions. While that
# process, SERVING_PROCESS, exists, this costs one test.
notice_shutdown() {
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	[ ! "$SERVING_PROCESS/cwd" -ef "$DATA" ] && [ "$((NOW - SHUTDOWN_SEARCHED))" -ge 45 ] || return 0
	SHUTDOWN_SEARCHED=$NOW
	if ! find_titled walwriter && ! find_titled startup; then
		find_titled checkpointer || return 0
		in_background follow_shutdown "$TITLED"
	elif [ -e "$RUN/shutdown.conf" ]; then
		in_background rm -f "$RUN/shutdown.conf" # A release was interrupted.
	fi
	SERVING_PROCESS=$TITLED
}

# follow_shutdown CHECKPOINTER: until that process in /proc has exited, look for stuck sessions.
follow_shutdown() {
	trap 'emit followed' EXIT
	IN_UNIT=no # report to syslog, because a background job has no standard error
	while sleep 0.3 && is_server_process "$1" && read_pid_file && [ "$PID_FILE_STATUS" = stopping ]; do
		find_stuck_sessions || continue
		# A session that still has a client ends at this signal, and acknowledges nothing.
		# shellcheck disable=SC2086 # one word per process
		kill -TERM $STUCK 2>/dev/null
		signaled=$STUCK
		if sleep 0.3 && find_stuck_sessions && [ "$STUCK" = "$signaled" ]; then end_stuck_sessions "$1"; fi
	done
}

# Set STUCK to the remaining sessions. Fail if there is none, or if one does anything but wait. That
# one may be flushing a client's commit, which must not skip the wait that follows.
find_stuck_sessions() {
	STUCK=''
	scan_without_forking
	each_process note_session && [ -n "$STUCK" ]
}

# note_session PID STATE PARENT. Without update_process_title, only the kernel shows the wait.
note_session() {
	[ "$1" != "$PID_FILE_PID" ] || return 0
	! has_title "/proc/$1" 'walsender ' || return 0
	for helper in checkpointer archiver logger 'stats collector' 'io worker'; do
		has_title "/proc/$1" "$helper" || continue
		# A session's title begins with its role, which may have such a name, and then names the client.
		case $title in *'[local]'* | *[0-9]\)*) ;; *) return 0 ;; esac
	done
	sleeps_in=''
	{ read -r sleeps_in <"/proc/$1/wchan"; } 2>/dev/null
	case "$2 $sleeps_in $title" in 'S ep_poll '* | 'S do_epoll_wait '* | 'S '*' waiting for '*/*) STUCK="$STUCK $1" ;; *) return 1 ;; esac
}

# Give the checkpointer an empty setting. The path leads through that process, so a line that a
# power cut leaves behind names no file.
end_stuck_sessions() {
	report "releasing sessions that keep PostgreSQL from shutting down, because they wait for a synchronous standby as they exit."
	read_own_setting include_if_exists || OWN_SETTING=$RUN/shutdown.conf
	case $OWN_SETTING in
	*"$RUN/shutdown.conf")
		set_to synchronous_standby_names '' >"$RUN/shutdown.conf" &&
			write_settings "$(set_to include_if_exists "$1/root$RUN/shutdown.conf")" && kill -HUP "${1#/proc/}"
		;;
	esac
	wait_for "$RELEASE_LIMIT" 0.1 have_sessions_ended
	rm -f "$RUN/shutdown.conf"
	case $OWN_SETTING in *"$RUN/shutdown.conf") write_settings include_if_exists ;; esac
	! have_sessions_ended || return 0
	report "shutting PostgreSQL down immediately, because those sessions could not be released."
	signal_postmaster QUIT "$PID_FILE_PID"
}

have_sessions_ended() {
	for stuck_pid in $STUCK; do ! is_server_process "/proc/$stuck_pid" || return 1; done
}
