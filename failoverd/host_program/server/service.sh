# Start and stop the server the way this host does: with the operator's commands, a systemd unit,
# Debian's pg_ctlcluster, or directly. None of this is on the fast path of a crash failover.

# Set UNIT to the server's systemd unit. It is empty if there is none or systemd is not running. A
# unit that controls other servers goes into SHARED_UNIT instead, because stopping it would stop
# them. Source: sd_booted(3); postgresql@.service.
find_unit() {
	name_unit
	SHARED_UNIT=
	[ -z "$UNIT" ] || ! runs_others || SHARED_UNIT=$UNIT UNIT=
}

# Succeed if UNIT is an umbrella for other units, like Debian's postgresql.service, or if it runs a
# different server.
runs_others() {
	unit_properties=$(timeout -k 1 3 systemctl show -p Type -p ConsistsOf -p MainPID -p ControlPID -p SubState "$UNIT" 2>/dev/null </dev/null 9<&-)
	case $unit_properties in *Type=oneshot*) case $unit_properties in *ConsistsOf=[a-zA-Z0-9]*) return 0 ;; esac ;; esac
	pid=${unit_properties#*MainPID=}
	pid=${pid%%"$LINE_END"*}
	{ is_number "$pid" && read -r name <"/proc/$pid/comm"; } 2>/dev/null || return 1
	# shellcheck disable=SC3013 # as in works_here
	case $name in postgres | postmaster) [ ! "/proc/$pid/cwd" -ef "$FD_data_dir" ] ;; *) return 1 ;; esac
}

# unit VERB SECONDS: run systemctl VERB on UNIT with a timeout. Errors go to standard output.
unit() {
	as_root=
	{ [ "$ME" = 0 ] || ! command -v sudo >/dev/null 2>&1; } || as_root='sudo -n'
	# shellcheck disable=SC2086 # split the command prefix into words
	timeout -k 1 "$2" $as_root systemctl "$1" "$UNIT" 2>&1 </dev/null 9<&-
}

# run_command SECONDS LINES [setsid]: run a command that is given as one word per line. Its output
# goes to a file, so that a server that it starts does not hold our pipe open. It does not inherit
# the lock either.
run_command() {
	output_file=$HOST_STATE/said
	seconds=$1 away=${3-}
	IFS=$LINE_END
	# shellcheck disable=SC2086 # one word per line
	set -- $2
	unset IFS
	# Write a first line, because on a full disk the command could fail on its own output.
	{ echo >"$output_file"; } 2>/dev/null || output_file=/dev/null
	# shellcheck disable=SC2086 # may be empty
	timeout -k 1 "$seconds" $away "$@" >>"$output_file" 2>&1 </dev/null 9<&-
	ended=$?
	# The message is public, and the operator's own command may print a password.
	case $ended:$1:$output_file in
	0:*) ;;
	*:pg_ctlcluster:* | *:/dev/null) MESSAGE="$1 exited with status $ended: $(tail -n 1 "$output_file" 2>/dev/null)" ;;
	*) MESSAGE="$1 exited with status $ended; its output is in $output_file on that host" ;;
	esac
	return "$ended"
}

# Stop the server with the stop command or the unit. If this fails, the caller must use signals. The
# unit is preferred to signals because systemd would treat those as a failure and restart the
# server.
service_stops() {
	find_unit
	if [ -n "$FD_stop_command" ]; then
		run_command "$FD_command_seconds" "$FD_stop_command"
	elif [ -n "$UNIT" ]; then
		# systemd skips ExecStop while a unit starts. Its SIGTERM would be a smart shutdown, which may hang.
		case $unit_properties in *SubState=start*) scan && find_postmaster && kill -INT "$POSTMASTER" 2>/dev/null ;; esac
		MESSAGE=$(unit stop "$FD_fast_seconds")
	else
		return 1
	fi
}

# Cancel a start that can never end, because a new start would only wait for it. Debian's unit has no
# timeout, and keeps waiting for the PID file of a server that was killed while it started.
cancel_stuck_start() {
	case $unit_properties in *SubState=start"$LINE_END"* | *SubState=start) ;; *) return 0 ;; esac
	case $unit_properties in *MainPID=[1-9]* | *ControlPID=[1-9]*) ;; *) unit stop 10 >/dev/null || : ;; esac
}

# Start the server. On failure, MESSAGE holds the reason if one is known.
start_service() {
	remove_placeholders
	MESSAGE=
	find_unit
	release_service || return 1
	[ -z "$UNIT" ] || cancel_stuck_start
	remove_stale_locks
	if [ -n "$FD_start_command" ]; then
		run_command "$FD_command_seconds" "$FD_start_command" setsid
	elif [ -n "$UNIT" ] && MESSAGE=$(unit start "$FD_start_seconds"); then
		return 0
	elif [ -n "$UNIT" ] && read_gate && { [ -n "$FD_service" ] || [ "$GATE_STATE" != none ]; }; then
		# The fallbacks below would bypass the unit, and the start gate with it.
		MESSAGE="systemctl start $UNIT: $(first_line "$MESSAGE")"
		return 1
	elif [ -n "$FD_debian_cluster" ]; then
		# Debian keeps the configuration in /etc/postgresql, where pg_ctl would not find it.
		words="pg_ctlcluster --skip-systemctl-redirect ${FD_debian_cluster%%/*} ${FD_debian_cluster#*/} start"
		run_command "$FD_start_seconds" "$(printf '%s' "$words" | tr ' ' '\n')" setsid
	else
		start_by_itself
	fi
}

# comes_up SECONDS COMMAND...: wait until COMMAND succeeds. Fail on timeout, or if the process from
# start_postgres exits first.
comes_up() {
	read_now
	until=$((NOW + $1 * 100))
	shift
	while read_stat "/proc/$STARTING" && [ "$NOW" -lt "$until" ]; do
		scan
		! find_postmaster || ! "$@" || return 0
		sleep 0.05
		read_now
	done
	return 1
}

# Set LOG to the most recently written server log and LOG_SIZE to its size. The server lists its log
# files in current_logfiles.
note_log() {
	LOG=$(newest_log)
	LOG_SIZE=$(stat -L -c %s "$LOG" 2>/dev/null) || LOG_SIZE=0
}

# Print the last fatal error that the server has logged since note_log.
new_log_errors() {
	newest=$(newest_log) from=0
	[ "$newest" != "$LOG" ] || from=$LOG_SIZE
	tail -c "+$((from + 1))" "$newest" 2>/dev/null | last_words
}

why_not_started() {
	words=$(new_log_errors)
	printf '%s' "${MESSAGE:-${words:-see its log}}"
	# Errors before the logging collector starts go only to the journal, which we may not read.
	[ -n "$words" ] || [ -z "${UNIT-}" ] || printf '%s' "; for its output, run as root: journalctl -u $UNIT"
	[ -z "$MESSAGE" ] || [ -z "$words" ] || printf '; %s' "$words"
}
