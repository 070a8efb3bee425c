# The watcher starts a primary without the daemon if every peer vouches for it (rule 19). It does
# that for a start that the gate holds or has held, for a server that it has killed, and for one that
# has crashed while no daemon looks after it.

RETRY_START=300 MOST_STARTS=20
# How long a crash is left to the daemon. With an armed lease, a daemon that cannot reach this host
# fails over too, but needs longer to begin. That would lose the restarted server's commits.
CRASH_WAIT=250 ARMED_CRASH_WAIT=500
# A daemon whose renewals were missing before the crash cannot see it. If the server listens again
# before that daemon's threshold, the standbys' hosts report it alive, and no failover begins.
UNATTENDED_CRASH_WAIT=100
MOST_CRASH_STARTS=3 CRASH_STARTS_EXPIRE=60000

# Request a start check once the postmaster, SERVER, is gone and no daemon has acted. While the server
# runs, this starts no process.
notice_exit() {
	[ "$RESTARTS" = yes ] || { SERVER='' GONE=0 EXITED=no && return; }
	if [ -n "$SERVER" ]; then
		# A zombie has no open files. This test is much cheaper than read_stat.
		if [ -L "/proc/$SERVER/fd/0" ] || read_stat "/proc/$SERVER"; then return 0; fi
		SERVER='' GONE=$NOW
	fi
	[ "$((NOW - SEARCHED))" -ge 45 ] || return 0
	SEARCHED=$NOW
	scan_without_forking
	each_process note_postmaster
	[ -z "$SERVER" ] && [ "$KILLED" = 0 ] || GONE=0 EXITED=no
	[ "$GONE" != 0 ] && has_waited_for_daemon || return 0
	[ "$((NOW - CRASH_STARTED))" -lt "$CRASH_STARTS_EXPIRE" ] || CRASH_STARTS=0
	GONE=0 EXITED=yes
	want_start
}

# A daemon that renews the lease can see the crash, and decides itself. The last renewal of a long
# lease is normally several seconds old.
has_waited_for_daemon() {
	if ! is_armed_phase "$PHASE"; then
		[ "$((NOW - GONE))" -ge "$CRASH_WAIT" ]
	elif [ "$((GONE - RENEWED))" -ge "$MISSED_AFTER" ] && { [ "$IS_LONG" = no ] || [ "$GONE" -ge "$MISSED_AT" ]; }; then
		[ "$((NOW - GONE))" -ge "$UNATTENDED_CRASH_WAIT" ]
	else
		is_missed && [ "$((NOW - GONE))" -ge "$ARMED_CRASH_WAIT" ]
	fi
}

note_postmaster() { ! is_in_scan "$3" || SERVER=$3; }

# Succeed if the server that has exited should be restarted. An immediate shutdown is deliberate, and
# may precede a promotion by hand. Unlike a crash, it removes postmaster.pid and exits with status 0.
has_crashed() {
	[ "$EXITED $GATE_STATE" = 'yes closed' ] && [ -z "$OTHER_MANAGER" ] && [ "$CRASH_STARTS" -lt "$MOST_CRASH_STARTS" ] || return 1
	case $CONTROL_STATE in 'in production' | 'in crash recovery') ;; *) return 1 ;; esac
	[ "$PID_FILE_STATUS" != stopping ] && { [ -n "$PROCESSES$PID_FILE_PID" ] || has_unit_crashed; }
}

want_start() { WANTS_START=yes WANTED_SINCE=$NOW CHECKED=0 LAST_REFUSAL='' STARTS=0; }

# Ask the peers twice a second, and every 2 s after the first minute.
keep_starting() {
	[ "$HAS_RECORD" = yes ] || WANTS_START=no
	[ "$WANTS_START" = yes ] || return 0
	[ "$CHECKED" = 0 ] || [ "$((NOW - CHECKED))" -ge "$((NOW - WANTED_SINCE < 6000 ? ASK_EVERY : 200))" ] || return 0
	[ "$CHECKS" -lt 5 ] || return 0 # They may be stuck on a hung disk.
	! is_starved || [ "$((NOW - CHECKED))" -ge 200 ] || return 0
	CHECKED=$NOW CHECKS=$((CHECKS + 1))
	in_background check_start
}

# A check that began before the latest request or permit says nothing about it.
handle_start_event() {
	case $event in
	checked) [ "$CHECKS" = 0 ] || CHECKS=$((CHECKS - 1)) ;;
	requested) GONE=0 EXITED=no && want_start ;;
	passed) PASSED=$NOW KILLED=0 WANTS_START=no GONE=0 EXITED=no ;;
	unneeded) [ "$first" -lt "$WANTED_SINCE" ] || WANTS_START=no KILLED=0 EXITED=no ;;
	refused)
		[ "$WANTS_START" = no ] || [ "$first $second $third" = "$LAST_REFUSAL" ] || report "not starting PostgreSQL: $first $second $third $fourth."
		LAST_REFUSAL="$first $second $third"
		;;
	unopposed) [ "$WANTS_START" = no ] || [ "$first" -lt "$WANTED_SINCE" ] || LAST_REFUSAL='' CHECKED=0 ;;
	permitted | opened)
		[ "$first $WANTS_START" = "$ID yes" ] && [ "$second" -ge "$WANTED_SINCE" ] && [ "$((NOW - second))" -lt "$((WITNESS_GRANT - __LEAST_GRANT_LEFT_CS__))" ] ||
			return 0
		expiry=0 cause='its start gate is open'
		[ "$event" = opened ] || expiry=$((second + WITNESS_GRANT)) cause='every other node is still a standby of this primary'
		! is_armed_phase "$PHASE" || extend "$expiry"
		# The start may fail before it reaches the gate, so check again later.
		PASSED=$NOW WANTED_SINCE=$NOW CHECKED=$((NOW + RETRY_START)) STARTS=$((STARTS + 1))
		[ "$STARTS" -lt "$MOST_STARTS" ] || WANTS_START=no
		if [ "$EXITED" = yes ]; then
			CRASH_STARTED=$NOW CRASH_STARTS=$((CRASH_STARTS + 1))
			cause="it has exited and $cause (attempt $CRASH_STARTS of $MOST_CRASH_STARTS)"
		fi
		report "starting PostgreSQL, because $cause."
		in_background permit_start "$expiry"
		;;
	esac
}

check_start() {
	trap 'emit checked' EXIT
	[ "$IN_UNIT" = no ] || drop_priority # sshd must get the CPU too, or the daemon cannot salvage WAL
	ASK_PREFIX=''
	# shellcheck disable=SC2317 # called by the checks below
	finish() {
		emit refused "$3"
		exit
	}
	# shellcheck disable=SC2317
	cannot() { finish 1 cannot "$1"; }
	find_data_dir
	scan
	read_guard
	read_gate
	is_start_needed || { emit unneeded "$CHECKED" && return; }
	[ -z "$PROCESSES" ] && ! awaits_reaping || return 0 # they are still exiting
	if [ "$GATE_STATE $KILLED" = 'open 0' ] && ! is_armed_phase "$PHASE"; then
		check_not_held_down
		emit opened "$ID" "$CHECKED"
		return
	fi
	# A peer logs an error whenever it has no hold to drop, so a start that was refused first asks
	# without taking it. That permits nothing.
	if [ -n "$LAST_REFUSAL" ] && is_armed_phase "$PHASE"; then start_question=vouches; else start_question=grants; fi
	ask_all_peers "$start_question"
	FD_until='' FD_seconds=2
	if [ "$REQUIRED" -gt 0 ] && ! has_wal_pages "$REQUIRED"; then name_position "$REQUIRED" && FD_until=$POSITION; fi
	check_primary_restart
	check_not_held_down
	if [ "$start_question" = grants ]; then emit permitted "$ID" "$CHECKED"; else emit unopposed "$CHECKED"; fi
}

is_start_needed() {
	[ "$GUARD" = none ] && [ "$SYSTEM_IDENTIFIER" = "$FD_system_identifier" ] || return 1
	if find_postmaster && read_started "$POSTMASTER" && [ "$STARTED" -gt "$KILLED" ]; then return 1; fi
	{ [ "$KILLED" != 0 ] && ! was_shutting_down; } || read_start_request || has_crashed
}

# A server that was killed during its shutdown was meant to stop. It may also have finished, and removed
# postmaster.pid, between the watcher's scan and the kill.
was_shutting_down() { [ "$PID_FILE_STATUS" = stopping ] || { [ -z "$PID_FILE_PID" ] && [ "$CONTROL_STATE" = 'shut down' ]; }; }

# PostgreSQL takes a zombie for a running postmaster, and some init processes are slow to reap one.
awaits_reaping() {
	[ "$KILLED" != 0 ] && [ "$((CHECKED - KILLED))" -lt 1000 ] && read_pid_file && is_number "$PID_FILE_PID" &&
		! read_stat "/proc/$PID_FILE_PID" && [ -n "$STATE" ]
}

# ask_all_peers grants|vouches: exit unless every peer agrees. Set REQUIRED to the highest of their WAL positions.
ask_all_peers() {
	[ -n "$FD_peers" ] || refuse_restart "there is no other node to ask"
	peers=$(printf '%s\n' "$FD_peers" | cut -d ' ' -f 1)
	# Slow peers could otherwise be free in turns, and never answer in the same round.
	for peer_name in $peers; do may_log_in "$peer_name" || refuse_restart "$peer_name does not answer"; done
	answers=$(
		ASK_BY_NAME=yes # After a power cut, another node may have a peer's last known address.
		for peer_name in $peers; do
			if "$1" "$peer_name"; then echo "$PEER_BYTES"; else echo "$PEER_PROBLEM"; fi &
		done
		wait
	)
	answers=$(printf '%s\n' "$answers" | sort)
	REQUIRED=0
	# shellcheck disable=SC2086 # one word per peer
	set -- $peers
	IFS=$LINE_END
	for answer in $answers; do
		is_number "$answer" || { unset IFS && refuse_restart "$answer"; }
		[ "$answer" -le "$REQUIRED" ] || REQUIRED=$answer
		shift
	done
	unset IFS
	[ "$#" = 0 ] || refuse_restart "some nodes could not be asked"
}

# has_wal_pages BYTES: succeed if the page headers alone show that the WAL reaches that position.
# That avoids reading all the WAL that a lagging standby lacks. It also accepts a position inside an
# unfinished record, which a standby receives in whole pages. A page header holds its own address at
# offset 8. Source: src/include/access/xlog_internal.h.
has_wal_pages() {
	page=$(($1 % WAL_BLOCK == 0 ? $1 - WAL_BLOCK : ($1 / WAL_BLOCK + 1) * WAL_BLOCK))
	read_history && find_segment "$((page / WAL_SEGMENT))" &&
		[ "$(od -A n -j "$((page % WAL_SEGMENT + 8))" -N 8 -t u8 "$DATA/pg_wal/$SEGMENT" | tr -d ' ')" = "$page" ]
}

# Give up the unit's priority, so that a server does not inherit it. The kernel could otherwise
# never kill a backend for lack of memory.
drop_priority() {
	echo 0 >/proc/self/oom_score_adj
	read -r pid _ </proc/self/stat && renice 0 -p "$pid"
}

# permit_start EXPIRY: let a waiting start pass the gate, or else start the server.
permit_start() {
	[ "$IN_UNIT" = no ] || drop_priority
	IN_UNIT=no # report to syslog, because a background job has no standard error
	trap - HUP INT QUIT PIPE ALRM USR1 USR2 # the server must not inherit ignored signals
	find_data_dir
	read_gate
	if is_start_waiting; then was_waiting=yes; else was_waiting=no; fi
	[ "$GATE_STATE" != closed ] || [ "$1" = 0 ] || write_permit "$1"
	exec 6>&-
	[ "$was_waiting" = yes ] || start_service || report "could not start PostgreSQL: ${MESSAGE:-see its log}"
}
