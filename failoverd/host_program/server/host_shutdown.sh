# Announce that this host is shutting down, and delay the shutdown so that the daemon can switch over
# (rule 34). systemd runs this before it stops PostgreSQL, sshd and the login sessions.
#
# The announcement proves nothing, and nothing here stops or guards the server. The daemon does that
# with its ordinary verbs.

# How long to wait, in centiseconds since the handover last advanced, or since the start if it never
# did. The daemon needs the host for a moment after the server has stopped. It disarms the dead-man
# switch after the redirects, and then only lists the unarchived WAL.
#
# Every host waits, even if no switchover can follow. If all shut down together, a primary would
# otherwise outlive its standbys, and acknowledge commits that they never get.
GUARD_WAIT=350 LONGEST_WAIT=430 WAIT_AFTER_DISARMING=100

# How long to wait for a step that is known to follow: the fence after the checkpoint, the disarming
# after the fence, or the next request for WAL. The fence interrupts a slow shutdown, which would
# have sent all WAL to a lagging standby, and the daemon then copies that WAL.
WAIT_FOR_NEXT_STEP=1000

# The limit of the whole delay. It ends before the unit's TimeoutStopSec, which would fail the unit.
DELAY_LIMIT=8500

# The daemon reads the session's name in its next poll, which the loss of its own session triggers.
ANNOUNCE="set application_name = 'failoverd_shutdown';
select count(pg_terminate_backend(pid)) from pg_stat_activity where application_name like 'failoverd/%' and state = 'idle';"

# PostgreSQL's shutdown would wait for a keeper that was lost together with the daemon, until its
# wal_sender_timeout. A keeper that runs replies every second, and the time in its reply changes.
KEEPERS="from pg_stat_replication where starts_with(application_name, 'failoverd_keeper_')"
NOTE_KEEPERS_REPLY="select coalesce(max(reply_time)::text, '') as reply $KEEPERS \\gset"
END_SILENT_KEEPER="select pg_terminate_backend(pid) $KEEPERS and reply_time::text = :'reply';"

# The daemon opens this session when it begins the handover. On a slow host, its first request over
# SSH takes seconds longer to arrive.
FIND_HANDOVER="select 'handover' from pg_stat_activity where application_name = 'failoverd_handover';"

FIND_CHECKPOINTER="select pid, exists (select from pg_stat_activity where application_name like 'failoverd/%'), pg_is_in_recovery()
  from pg_stat_activity where backend_type = 'checkpointer';"

# A host counts as slow if it needs this long to ask that.
SLOW_QUERY=50

announce_shutdown() {
	read_now
	began_at=$NOW advanced_at=$NOW needed_at=$NOW STEPS=''
	find_running_server || return 0
	read_gate
	if read_armed; then was_armed=yes; else was_armed=no; fi
	rm -f "$GATE/handover" "$GATE/checkpoint" "$GATE/wal_needed"
	write_state_note "$GATE/shutdown" "$BOOT_ID,$$" || return 0
	# An armed switch shows that a daemon is there to wait for.
	if [ "$was_armed" = yes ]; then CONNECT_SECONDS=8; else CONNECT_SECONDS=2; fi
	server=$(printf '%s\n' "$FIND_CHECKPOINTER" | sql "$CONNECT_SECONDS") || return 0
	case $server in *'|t') is_standby=yes ;; *'|f') is_standby=no ;; *) return 0 ;; esac
	CHECKPOINTER=${server%%|*} CONNECT_SECONDS=8 step_pause=0.05 query_pause=0.2
	read_now
	# On a slow host, the announcement and the daemon's first step take seconds, and so do these loops.
	case $server in *'|t|f') [ "$((NOW - began_at))" -lt "$SLOW_QUERY" ] ||
		GUARD_WAIT=$WAIT_FOR_NEXT_STEP advanced_at=$NOW step_pause=0.3 query_pause=1 ;;
	esac
	{
		printf '%s\n' "$SET_SESSION" "$ANNOUNCE" "$NOTE_KEEPERS_REPLY"
		[ "$is_standby" = yes ] || { sleep 3 && printf '%s\n' "$END_SILENT_KEEPER"; } &
		# systemd ignores SIGPIPE, so only the failed write shows that the session has ended.
		while [ -e "/proc/$$" ] && printf '%s\n' "$FIND_HANDOVER"; do sleep "$query_pause"; done
	} 2>/dev/null | run_psql exec 8 2>/dev/null | note_start_of_handover >/dev/null 2>&1 &
	while must_delay_shutdown; do sleep "$step_pause"; done
}

# Read the output of the announcing session. Any client can choose its application_name, so the
# daemon's session counts only once, and as a step that has ended: no process has the PID 0.
note_start_of_handover() {
	while read -r row; do
		[ "$row" != handover ] || has_note "$GATE/handover" || write_state_note "$GATE/handover" 0
	done
}

# A standby has no record, so take the server's settings from the files that its postmaster wrote.
find_running_server() {
	{
		{ read -r _ && read -r _ && read -r _ && read -r FD_port && read -r FD_socket_dir; } <"$DATA/postmaster.pid" &&
			read -r postmaster_command <"$DATA/postmaster.opts"
	} 2>/dev/null || return 1
	postmaster_command=${postmaster_command%% \"*}
	FD_bin_dir=${postmaster_command%/*} FD_superuser=${FAILOVERD_SUPERUSER:-postgres}
	SYSTEM_IDENTIFIER=$(od -A n -N 8 -t u8 "$DATA/global/pg_control" | tr -d ' ')
}

must_delay_shutdown() {
	read_now
	[ "$((NOW - began_at))" -lt "$DELAY_LIMIT" ] || return 1
	# After a rollback, which removes the guard, only the reboot can bring writes back.
	if [ -e "$DATA/standby.signal" ]; then
		longest=$LONGEST_WAIT awaited=wal_needed
	else
		longest=$GUARD_WAIT awaited=handover
	fi
	read_steps
	if [ "$HAS_ADVANCED" = yes ] || is_finishing_work; then advanced_at=$NOW needed_at=$NOW; fi
	if [ "$was_armed" = no ] || [ -e "$DATA/postmaster.pid" ] || read_armed; then needed_at=$NOW; fi
	case $STEPS in
	*" $awaited="*) longest=$WAIT_FOR_NEXT_STEP ;;
	*) [ "$((NOW - needed_at))" -lt "$WAIT_AFTER_DISARMING" ] || return 1 ;;
	esac
	case $was_armed:$STEPS in yes:*" handover="*) longest=$WAIT_FOR_NEXT_STEP ;; esac
	[ "$((NOW - advanced_at))" -lt "$longest" ]
}

# Set STEPS to the handover's last steps (note_handover_step), each as " NOTE=PID". Set HAS_ADVANCED
# if one of them is running, or has run since the last call.
read_steps() {
	earlier_steps=$STEPS STEPS='' HAS_ADVANCED=no
	for step_note in handover wal_needed; do
		{ has_note "$GATE/$step_note" && step_pid=$(read_note "$GATE/$step_note") && is_number "$step_pid"; } || continue
		STEPS="$STEPS $step_note=$step_pid"
		! read_stat "/proc/$step_pid" || HAS_ADVANCED=yes
		case "$earlier_steps " in *" $step_note=$step_pid "*) ;; *) HAS_ADVANCED=yes ;; esac
	done
}

# Succeed if the daemon's checkpoint is being written, or its fence is shutting the server down. Other
# checkpoints do not count, because a busy server may write one after another.
is_finishing_work() {
	[ "$is_standby" = no ] || return 1
	if has_note "$GATE/checkpoint" && read_stat "/proc/$CHECKPOINTER"; then case $STATE in R | D) return 0 ;; esac; fi
	[ -e "$DATA/standby.signal" ] || return 1
	read_pid_file
	[ "$PID_FILE_STATUS" = stopping ] && read_stat "/proc/$PID_FILE_PID"
}
