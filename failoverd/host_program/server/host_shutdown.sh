# Announce that this host is shutting down, and delay the shutdown so that the daemon can switch over
# (rule 34). systemd runs this before it stops PostgreSQL, sshd and the login sessions.
#
# The announcement proves nothing, and nothing here stops or guards the server. The daemon does that
# with its ordinary verbs.

# How long to wait, in centiseconds. Time in which PostgreSQL does what its own shutdown would have
# to do is not counted. The daemon needs the host for a moment after the server has stopped. It
# disarms the dead-man switch after the redirects, and then only lists the unarchived WAL.
#
# Every host waits, even if no switchover can follow. If all shut down together, a primary would
# otherwise outlive its standbys, and acknowledge commits that they never get.
GUARD_WAIT=350 LONGEST_WAIT=430 WAIT_AFTER_DISARMING=100

# The fence interrupts a slow shutdown, which would have sent all WAL to a lagging standby. The daemon
# then copies that WAL, so each of its requests for WAL extends the wait, up to the unit's timeout.
WAIT_FOR_SALVAGE=1000

# The daemon reads the session's name in its next poll, which the loss of its own session triggers.
ANNOUNCE="set application_name = 'failoverd_shutdown';
select count(pg_terminate_backend(pid)) from pg_stat_activity where application_name like 'failoverd/%' and state = 'idle';"

# PostgreSQL's shutdown would wait for a keeper that was lost together with the daemon, until its
# wal_sender_timeout. A keeper that runs replies every second, and the time in its reply changes.
KEEPERS="from pg_stat_replication where starts_with(application_name, 'failoverd_keeper_')"
NOTE_KEEPERS_REPLY="select coalesce(max(reply_time)::text, '') as reply $KEEPERS \\gset"
END_SILENT_KEEPER="select pg_terminate_backend(pid) $KEEPERS and reply_time::text = :'reply';"

FIND_CHECKPOINTER="select pid, pg_is_in_recovery() from pg_stat_activity where backend_type = 'checkpointer';"

announce_shutdown() {
	read_now
	WAITED=0 COUNTED=$NOW needed_at=$NOW last_reader=''
	find_running_server || return 0
	read_gate
	if read_armed; then was_armed=yes; else was_armed=no; fi
	rm -f "$GATE/checkpoint" "$GATE/wal_needed"
	write_state_note "$GATE/shutdown" "$BOOT_ID,$$" || return 0
	server=$(printf '%s\n' "$FIND_CHECKPOINTER" | sql 2) || return 0
	case $server in *'|t') is_standby=yes ;; *'|f') is_standby=no ;; *) return 0 ;; esac
	CHECKPOINTER=${server%|*}
	{
		printf '%s\n' "$SET_SESSION" "$ANNOUNCE" "$NOTE_KEEPERS_REPLY"
		[ "$is_standby" = yes ] || { sleep 3 && printf '%s\n' "$END_SILENT_KEEPER"; }
		while [ -e "/proc/$$" ]; do sleep 0.2; done
	} | run_psql exec 2 >/dev/null 2>&1 &
	while must_delay_shutdown; do sleep 0.05; done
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
	! is_wal_needed || return 0
	if [ "$was_armed" = no ] || [ -e "$DATA/postmaster.pid" ] || read_armed; then needed_at=$NOW; fi
	[ "$((NOW - needed_at))" -lt "$WAIT_AFTER_DISARMING" ] || return 1
	{ [ "$is_standby" = no ] && is_finishing_work; } || WAITED=$((WAITED + NOW - COUNTED))
	COUNTED=$NOW
	if [ -e "$DATA/standby.signal" ]; then
		[ "$WAITED" -lt "$LONGEST_WAIT" ]
	else
		[ "$WAITED" -lt "$GUARD_WAIT" ]
	fi
}

# After a rollback, which removes the guard, only the reboot can bring writes back.
is_wal_needed() {
	[ -e "$DATA/standby.signal" ] && has_note "$GATE/wal_needed" && reader=$(read_note "$GATE/wal_needed") || return 1
	if [ "$reader" != "$last_reader" ] || [ -e "/proc/$reader" ]; then last_reader=$reader read_at=$NOW; fi
	[ "$((NOW - ${read_at:-0}))" -lt "$WAIT_FOR_SALVAGE" ]
}

# Succeed if the daemon's checkpoint is being written, or its fence is shutting the server down.
# Other checkpoints do not count, because a busy server may write one after another.
is_finishing_work() {
	if has_note "$GATE/checkpoint" && read_stat "/proc/$CHECKPOINTER"; then case $STATE in R | D) return 0 ;; esac; fi
	[ -e "$DATA/standby.signal" ] || return 1
	read_pid_file
	[ "$PID_FILE_STATUS" = stopping ] && read_stat "/proc/$PID_FILE_PID"
}
