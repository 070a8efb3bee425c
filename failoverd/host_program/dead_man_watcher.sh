# The watcher of the dead-man switch. It is an independent process without standard streams, and it
# ignores the signals of a closing session. It polls every 0.2 s. Its clock is /proc/uptime, which
# keeps counting while the host is suspended.
#
# While it is being renewed, the watcher only keeps its SQL session open. Once the TTL passes
# without a renewal, it probes the standbys on every poll: it emits a WAL message and reads how far
# the named standbys have flushed. It fires when the newest message that a standby has confirmed is
# one second old. A standby that was frozen therefore delays firing by at most one second. No code
# here kills the watcher; it always exits by itself.
#
# With FD_mode=marked, the session also holds a marker: a temporary view named after this arming.
# Its catalog row is replicated, and PostgreSQL drops it when the session ends, as it does when the
# watcher is killed. If the host is lost or the watcher fires, the standbys keep the marker. It
# therefore tells any daemon that this watcher was running when replication ended.

ASKED_FOR=100 # centiseconds without a confirmation before firing
LOOKS_OWED=3 # minimum number of polls before firing

verb_dead_man_watch() {
	trap '' HUP INT QUIT TERM PIPE ALRM USR1 USR2
	read_boot
	find_data_dir
	find_dead_man || exit 1
	read_started "$$" || exit 1
	BEGAN=$STARTED
	# shellcheck disable=SC2317 # there is no caller to report to, so continue after a scan error
	cannot() { return 1; }
	exec 6<>"$DEAD_MAN/answers.$FD_arming"
	rm -f "$DEAD_MAN/answers.$FD_arming"
	ANSWERS=/proc/$$/fd/6 # usable even if the directory is removed
	NAMES=$(printf '%s\n' "$FD_standbys" | sed "s/'/''/g; s/.*/'&'/" | tr '\n' ',')
	NAMES=${NAMES%,} COUNT_MARKERS=$(count_markers "$FD_arming")
	read_now
	RENEWED=$FD_sent LAST_LOOK=$NOW ASKING=no PSQL='' OPENED=0 SENT=0 ANSWERED=0 WITHDRAWING=no WITHDRAWN=''
	watch
	close_session
	rm -f "$DEAD_MAN/beat.$FD_arming"
	exit 0
}

watch() {
	open_session
	while read_now && ! is_over; do
		read_renewed
		read_answers
		if [ "$NOW" -lt "$((RENEWED + FD_ttl))" ]; then
			ASKING=no
			[ "$WITHDRAWING" = no ] || close_session # the next session creates the marker again
			WITHDRAWING=no WITHDRAWN=''
			keep_session
		else
			ask || return 0
		fi
		write_heartbeat
		LAST_LOOK=$NOW
		sleep 0.2
	done
}

# Succeed if this arming was disarmed or replaced by another.
is_over() {
	[ ! -e "$DEAD_MAN/claim.$FD_arming" ] || return 0
	read_arming && [ "$ARMING" != "$FD_arming" ]
}

read_renewed() {
	{ read -r id sent <"$DEAD_MAN/renewed"; } 2>/dev/null || return 0
	if [ "$id" = "$FD_arming" ] && is_number "$sent" && [ "$sent" -gt "$RENEWED" ]; then RENEWED=$sent; fi
}

# Write the heartbeat in place and with a fixed length, so that it needs no new space and is never
# seen half written.
write_heartbeat() {
	session=no
	[ "$ANSWERED" = 0 ] || [ "$((NOW - ANSWERED))" -gt 300 ] || session=yes
	{ printf '%-12s %-20s %-16s %-3s .\n' "$$" "$BEGAN" "$NOW" "$session" 1<>"$DEAD_MAN/beat.$FD_arming"; } 2>/dev/null || :
}

# ---- probing the standbys

# Run one round of probing. Fail if the watcher should exit: either it has fired, or it has disarmed
# itself because FD_hold has passed and a standby still responds.
ask() {
	if [ "$ASKING" = no ]; then
		WOKE=no
		begin_asking
	elif overslept; then
		WOKE=yes
		begin_asking
	fi
	LOOKS=$((LOOKS + 1))
	known=$SINCE
	[ "$PROVED" -le "$known" ] || known=$PROVED
	if [ "$NOW" -ge "$((RENEWED + FD_hold))" ] && [ "$((NOW - PROVED))" -lt "$ASKED_FOR" ] && withdraw_marker; then
		claim "$FD_arming" disarmed || :
		return 1
	fi
	if [ "$LOOKS" -gt "$LOOKS_OWED" ] && [ "$((NOW - known))" -ge "$ASKED_FOR" ]; then
		# Disarming competes for the same claim file. If the directory is gone, nothing has disarmed the
		# switch, so fire.
		if claim "$FD_arming" fired || [ ! -e "$DEAD_MAN/claim.$FD_arming" ]; then fire; fi
		return 1
	fi
	send_question
}

# Drop the marker, and succeed once a standby has flushed that. Until then the switch stays armed,
# because a daemon that finds the marker on every standby relies on it.
withdraw_marker() {
	[ "$FD_mode" = marked ] || return 0
	WITHDRAWING=yes
	[ -z "$WITHDRAWN" ] || [ "$PROVED" -lt "$WITHDRAWN" ] || return 0
	has_ended || drop_markers >&8
	return 1
}

# Print the SQL that drops all marker views, including those left behind by a crashed session.
drop_markers() {
	printf "select format('drop view %%s', oid::regclass) from pg_class where relpersistence = 't' and relkind = 'v'
		and starts_with(relname, '%s') and not pg_is_in_recovery() \\gexec\n" "$MARKER"
}

# Succeed if the watcher or the host was suspended, so that earlier probes are stale and probing
# must start over. On an overloaded host every poll is late, and that must not postpone firing
# forever. So probing starts over a second time only after the minimum number of polls.
overslept() {
	[ "$((NOW - LAST_LOOK))" -gt "$ASKED_FOR" ] && { [ "$WOKE" = no ] || [ "$LOOKS" -gt "$LOOKS_OWED" ]; }
}

begin_asking() {
	ASKING=yes LOOKS=0 PROVED=0 PENDING='' FIRST=$NOW
	SINCE=$((RENEWED + FD_ttl))
	[ "$((NOW - SINCE))" -le 50 ] || SINCE=$NOW
}

# Send one probe. Its result row holds the time it was sent, the end LSN of its WAL message (0 in
# recovery, where nothing can commit), the highest flush LSN of the named standbys, and the number
# of markers.
send_question() {
	if has_ended; then open_session; fi
	printf "select %s, case when pg_is_in_recovery() then 0 else
		pg_wal_lsn_diff(pg_logical_emit_message(true, 'failoverd', 'dead-man'), '0/0') end,
		coalesce((select max(pg_wal_lsn_diff(flush_lsn, '0/0')) from pg_stat_replication
		where state = 'streaming' and application_name in (%s)), 0), (%s and not pg_is_in_recovery());\n" \
		"$NOW" "$NAMES" "$COUNT_MARKERS" >&8
	SENT=$NOW
}

# Process each result once, in the order sent. Set PROVED to the send time of the newest message
# that a standby has flushed.
read_answers() {
	while read -r sent lsn flushed markers; do
		for number in "$sent" "$lsn" "$flushed"; do is_number "$number" || continue 2; done
		[ "$sent" -gt "$ANSWERED" ] || continue
		ANSWERED=$sent
		[ "$WITHDRAWING$markers" != yes0 ] || : "${WITHDRAWN:=$sent}"
		if [ "$ASKING" = yes ] && [ "$sent" -ge "$FIRST" ]; then prove; fi
	done <"$ANSWERS"
	# Truncate the file when no query is pending, so that no result is lost. psql appends to it.
	[ "$ANSWERED" != "$SENT" ] || printf '' >"$ANSWERS"
}

prove() {
	left=
	for message in $PENDING $sent:$lsn; do
		# The messages are in order, so the last one that was flushed is the newest.
		if [ "${message#*:}" -le "$flushed" ]; then PROVED=${message%:*}; else left="$left $message"; fi
	done
	PENDING=$left
}

# ---- the SQL session

# Start psql. It reads from a pipe that only this process holds open, so it exits with the watcher.
open_session() {
	close_session
	OPENED=$NOW
	mkfifo "$DEAD_MAN/questions.$FD_arming" || return 0
	exec 8<>"$DEAD_MAN/questions.$FD_arming"
	rm -f "$DEAD_MAN/questions.$FD_arming"
	run_psql exec 0 -F ' ' <"/proc/$$/fd/8" >>"$ANSWERS" 2>/dev/null 6>&- 8>&- &
	PSQL=$!
	SENT=$ANSWERED # the previous session's pending queries are lost
	set_session >&8
}

# Configure the session so that its statements are not logged and never wait for a standby.
set_session() {
	printf 'set %s;\n' 'application_name = failoverd_dead_man' 'synchronous_commit = local' 'log_statement = none' \
		'log_min_duration_statement = -1'
	printf '%s\n' "$SET_SESSION"
	[ "$FD_mode" = marked ] || return 0
	echo 'set session_replication_role = replica;' # so that no event trigger runs
	drop_markers
	[ "$WITHDRAWING" = yes ] || printf 'create temporary view "%s" as select;\n' "$MARKER$FD_arming"
}

# Send a trivial query once a second, to detect a dead session before it is needed.
keep_session() {
	if has_ended; then
		[ "$((NOW - OPENED))" -lt 100 ] || open_session
	elif [ "$SENT" != "$ANSWERED" ]; then
		[ "$((NOW - SENT))" -lt 300 ] || close_session
	elif [ "$((NOW - SENT))" -ge 100 ]; then
		printf 'select %s, 0, 0;\n' "$NOW" >&8
		SENT=$NOW
	fi
}

# Succeed if psql has exited. Check the parent too, because the PID may have been reused.
has_ended() { ! { [ -n "$PSQL" ] && read_stat "/proc/$PSQL" && [ "$PARENT" = "$$" ]; }; }

close_session() {
	exec 8>&-
	has_ended || kill -KILL "$PSQL" 2>/dev/null
	PSQL=
}

# ---- firing

# Fence the server. First create the guard, but wait at most 0.3 s, because a hung disk must not
# keep the server alive. Then send SIGKILL to all of the server's processes. The first round of
# signals does not read from that disk.
fire() {
	read_boot
	fired_at=$UPTIME killed_at='' killed=0
	lay_guard_aside
	wait_for 30 0.02 test -e "$GUARDED"
	scan
	each_process kill_one KILL
	killed=$(printf '%s' "$PROCESSES" | grep -c .)
	tell_fired
	keep_down
	tell_fired
}

# Create the guard in a background process, which may hang. It writes its outcome to GUARDED.
lay_guard_aside() {
	GUARDED=$DEAD_MAN/guarded.$FD_arming
	rm -f "$GUARDED"
	(
		if (lay_guard); then word=laid; else word=not_laid; fi
		printf '%s\n' "$word" >"$GUARDED"
		[ "$word" != laid ] || [ -L "$DATA/failoverd.guard" ] ||
			{ echo laid_by=dead_man >>"$DATA/failoverd.guard" && sync "$DATA/failoverd.guard"; }
	) &
}

# Keep killing until no writable server remains and the guard is in place. If the guard cannot be
# created, continue until FD_hold has passed since the last renewal.
keep_down() {
	quiet=0
	while [ "$quiet" -lt 2 ]; do
		scan
		if [ -n "$PROCESSES" ] && ! is_guarded_since_before; then
			each_process kill_one KILL
			quiet=0
		else
			[ -n "$killed_at" ] || { read_boot && killed_at=$UPTIME && tell_fired; }
			read_guard
			if [ "$GUARD" != none ]; then quiet=$((quiet + 1)); elif [ -e "$GUARDED" ]; then lay_guard_aside; fi
		fi
		may_stay || return 0
		if [ -n "$killed_at" ]; then sleep 0.2; else sleep 0.02; fi
	done
}

is_guarded_since_before() { read_guard && [ "$GUARD" = ours ] && started_after_guard; }

may_stay() {
	read_now
	write_heartbeat
	[ "$NOW" -lt "$((RENEWED + FD_hold))" ] || return 1
	! read_arming || [ "$ARMING" = "$FD_arming" ]
}

tell_fired() {
	word=
	{ read -r word <"$GUARDED"; } 2>/dev/null || :
	{
		printf 'fired_at_uptime=%s\nfired_renewed_at=%s\nfired_guard=%s\nfired_killed=%s\nfired_all_gone_at_uptime=%s\n' \
			"$fired_at" "$RENEWED" "${word:-unknown}" "$killed" "$killed_at" >"$DEAD_MAN/fired.new" &&
			mv -f "$DEAD_MAN/fired.new" "$DEAD_MAN/fired"
	} 2>/dev/null || :
}
