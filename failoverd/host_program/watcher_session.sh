# The watcher's session with the local server, which carries the daemon's renewals.
#
# The watcher shows its lease and its clock in the session's application_name. The daemon reads them
# and answers in the application_name of its own session (effects/lease_session.py). That needs no
# SSH, no free disk space and no WAL. The name starts with failoverd_waiting while a renewal or
# every witness is missing, and with failoverd_watcher otherwise.

# Each row of this statement is an event for the watcher.
# shellcheck disable=SC2016 # these are SQL parameters
HEARTBEAT="prepare heartbeat(text, text) as
select 'sample ' || \$1 || ' ' || (pg_current_wal_flush_lsn() - '0/0')
 where set_config('application_name', 'failoverd_' || \$2 || ' ' || \$1, false) <> '' and not pg_is_in_recovery()
union all
select substr(application_name, 11) from pg_stat_get_activity(null)
 where starts_with(application_name, 'failoverd_re') and pg_get_userbyid(usesysid) = :'role'
   and application_name ~ '^failoverd_(renews [0-9]{1,15} [0-9]{1,15}|releases [0-9]{1,15} [0-9a-z]{1,32})\$';"

# Query the server once a second, or twice while a renewal is missing.
keep_session() {
	if has_ended; then
		[ "$OPENED" = 0 ] || [ "$((NOW - OPENED))" -ge 100 ] || return 0
		open_session
	elif [ "$SENT" != "$SAMPLED" ]; then
		[ "$((NOW - SENT))" -lt 300 ] || close_session
		return 0
	elif [ "$((NOW - SENT))" -lt 45 ] && [ "$SENT" -ge "$RELEASED" ]; then
		return 0
	fi
	send_heartbeat
}

send_heartbeat() {
	if [ "$PHASE" != armed ]; then shown='watcher released'; elif is_missed || is_alone; then shown="waiting $ID"; else shown="watcher $ID"; fi
	[ -z "$PSQL" ] || printf "execute heartbeat('%s', '%s');\n" "$NOW" "$shown" >&8
	SENT=$NOW
}

# Start psql. It reads from a pipe that only this process holds open, so it exits with the watcher.
open_session() {
	close_session
	OPENED=$NOW
	rm -f "$RUN/queries" && mkfifo "$RUN/queries" || return 0
	exec 8<>"$RUN/queries"
	run_psql exec 0 -v role="$FD_role" <"$RUN/queries" >&6 2>/dev/null 7<&- 8>&- &
	PSQL=$!
	{
		printf 'set %s;\n' 'synchronous_commit = local' 'log_statement = none' 'log_min_duration_statement = -1' 'log_duration = off'
		printf '%s\n' "$SET_SESSION" "$HEARTBEAT"
		[ "$MODE" != gated ] || hold_view
	} >&8
}

# Nothing restarts this watcher, so it shows that it runs with a temporary view. The catalog row is
# replicated, and PostgreSQL drops it when the session ends. A crash leaves older views behind.
hold_view() {
	echo 'set session_replication_role = replica;' # so that no event trigger runs
	printf "select format('drop view %%s', oid::regclass) from pg_class where relpersistence = 't' and relkind = 'v'
		and starts_with(relname, '%s') \\\\gexec\n" "$MARKER"
	printf 'create temporary view "%s" as select;\n' "$MARKER$ID"
}

# Succeed if psql has exited, even if its PID has been reused. Its standard input usually settles
# that without read_stat, which costs a system call per byte.
has_ended() {
	[ -n "$PSQL" ] || return 0
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	! { [ "/proc/$PSQL/fd/0" -ef "$RUN/queries" ] || { read_stat "/proc/$PSQL" && [ "$PARENT" = "$$" ]; }; }
}

close_session() {
	[ -n "$PSQL" ] || return 0
	exec 8>&-
	has_ended || kill -KILL "$PSQL" 2>/dev/null
	wait "$PSQL" 2>/dev/null
	PSQL=''
}
