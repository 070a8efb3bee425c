# The watcher's sessions: one with the local server, which carries the daemon's renewals, and one
# with a witness while those are missing.
#
# The watcher shows its lease and its clock in the session's application_name. The daemon reads them
# and answers in the application_name of its own session (effects/lease_session.py). That needs no
# SSH, no free disk space and no WAL. The name starts with failoverd_waiting while a renewal or
# every witness is missing, with failoverd_wavering while renewals are late on a starved host, and
# with failoverd_watcher otherwise.

# Each row of this statement is an event for the watcher. A sample is the WAL position up to which
# commits may have been acknowledged. If they wait for receivers, that is as far as those have
# flushed. The keeper does not count, because a failover gets its WAL. A sized renewal precedes the
# sample, which would otherwise count as a heartbeat that has not found it.
#
# If only failoverd is connected, the second statement ends the session for a smart shutdown. The
# lease stays armed. The backend reads postmaster.pid, because the main loop must not wait for the
# disk, and does so apart from the heartbeat, which must work even if no file can be read.
# shellcheck disable=SC2016 # these are SQL parameters
HEARTBEAT="prepare heartbeat(text, text) as
select substr(application_name, 11) || ' ' || pid from pg_stat_get_activity(null)
 where application_name ~ '^failoverd_renews_for [0-9]{1,15} [0-9]{1,15} [1-9][0-9]{2,3}\$' and pg_get_userbyid(usesysid) = :'role'
union all
select 'sample ' || \$1 || ' ' || (case
  when current_setting('synchronous_standby_names') = '' or current_setting('synchronous_commit') in ('off', 'local')
  then pg_current_wal_flush_lsn()
  else (select coalesce(max(flush_lsn), '0/0') from pg_stat_get_wal_senders() as sender, pg_stat_get_activity(sender.pid)
         where sync_priority > 0 and not starts_with(application_name, 'failoverd_keeper_')) end - '0/0')
  || ' ' || pg_backend_pid()
 where set_config('application_name', 'failoverd_' || \$2 || ' ' || \$1, false) <> '' and not pg_is_in_recovery()
union all
select substr(application_name, 11) || ' ' || pid from pg_stat_get_activity(null)
 where starts_with(application_name, 'failoverd_re') and pg_get_userbyid(usesysid) = :'role'
   and application_name ~ '^failoverd_(renews [0-9]{1,15} [0-9]{1,15}|retains [0-9a-z]{1,32} [0-9]{1,15}|releases [0-9]{1,15} [0-9a-z]{1,32})\$'
union all
select 'unused' where not exists (select from pg_stat_get_activity(null)
                                   where backend_type = 'client backend' and not starts_with(application_name, 'failoverd'));
prepare leave as select 'leaves' where case
  when position(convert_to(chr(10) || 'stopping', 'SQL_ASCII') in pg_read_binary_file('postmaster.pid', 0, 8192, true)) > 0
  then pg_terminate_backend(pg_backend_pid()) end;"

# Query the server once a second, or twice while a renewal is missing. A long lease needs fewer
# queries, which spares the overloaded host.
keep_session() {
	if has_ended "$PSQL" "$QUERIES"; then
		[ "$OPENED" = 0 ] || [ "$((NOW - OPENED))" -ge 100 ] || return 0
		open_session
	elif [ "$SENT" != "$SAMPLED" ]; then
		# A new login would wait beside a backend that is stuck. psql exits once that has ended.
		[ "$((NOW - SENT))" -lt 3000 ] || ! read_backend || kill -TERM "$BACKEND" 2>/dev/null
		return 0
	elif [ "$((NOW - SENT))" -lt 45 ] && [ "$SENT" -ge "$RELEASED" ]; then
		return 0
	elif [ "$PHASE $IS_LONG" = 'armed yes' ] && [ "$((NOW - SENT))" -lt "$((SLOW_HEARTBEAT - 50))" ] && ! is_missed; then
		return 0
	fi
	send_heartbeat
}

# Succeed if the session's backend exists, which shows that a primary runs. Set STATE and PARENT.
read_backend() {
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	! has_ended "$PSQL" "$QUERIES" && [ "$SAMPLED" -ge "$OPENED" ] && [ "/proc/$BACKEND/cwd" -ef "$DATA" ] &&
		read_stat "/proc/$BACKEND"
}

send_heartbeat() {
	if [ "$PHASE" = expired ] && is_suspended; then
		shown="wavering $ID"
	elif [ "$PHASE" != armed ]; then
		shown='watcher released'
	elif is_starved && [ "$((NOW - RENEWED))" -ge "$((MISSED_AFTER * 3 / 5))" ]; then
		shown="wavering $ID"
	elif is_missed || is_alone; then
		shown="waiting $ID"
	else
		shown="watcher $ID"
	fi
	[ -z "$PSQL" ] || printf "execute heartbeat('%s', '%s');\n" "$NOW" "$shown" >&8
	SENT=$NOW
}

# Start psql. It reads from a pipe that only this process holds open, so it exits with the watcher.
# Its login has no timeout, because the server would keep one that was given up.
open_session() {
	close_session
	OPENED=$NOW
	[ -p "$RUN/$QUERIES" ] || { in_background mkfifo "$RUN/$QUERIES" && return 0; }
	exec 8<>"$RUN/$QUERIES"
	CONNECT_SECONDS=0 run_psql exec 0 -v role="$FD_role" <"$RUN/$QUERIES" >&6 2>/dev/null 4>&- 7<&- 8>&- &
	PSQL=$!
	{
		printf 'set %s;\n' 'log_statement = none' 'log_min_duration_statement = -1' 'log_duration = off'
		printf '%s\n' "$SET_SESSION" "$HEARTBEAT"
		[ "$MODE" != gated ] || hold_view
	} >&8
}

# Nothing restarts this watcher, so it shows that it runs with a temporary view. The catalog row is
# replicated, and PostgreSQL drops it when the session ends. A crash leaves older views behind.
hold_view() {
	echo 'set session_replication_role = replica;' # so that no event trigger runs
	echo 'set synchronous_commit = local;'
	printf "select format('drop view %%s', oid::regclass) from pg_class where relpersistence = 't' and relkind = 'v'
		and starts_with(relname, '%s') \\\\gexec\n" "$MARKER"
	printf 'create temporary view "%s" as select;\n' "$MARKER$ID"
}

# has_ended PID FIFO: succeed if the psql that reads that FIFO has exited, even if its PID has been
# reused. Its standard input usually settles that without read_stat, which costs a system call per byte.
has_ended() {
	[ -n "$1" ] || return 0
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	! { [ "/proc/$1/fd/0" -ef "$RUN/$2" ] || { read_stat "/proc/$1" && [ "$PARENT" = "$$" ]; }; }
}

close_session() {
	[ -n "$PSQL" ] || return 0
	exec 8>&-
	if has_ended "$PSQL" "$QUERIES"; then
		forget_job "$PSQL"
	else
		end_job "$PSQL"
		replace_queries # It may still read before it dies.
	fi
	PSQL=''
}

# Like replace_questions, but one FIFO ahead, because a new lease needs its session at once.
replace_queries() {
	in_background rm -f "$RUN/$QUERIES"
	SESSION_NUMBER=$((SESSION_NUMBER + 1))
	QUERIES=queries.$$.$SESSION_NUMBER
	in_background mkfifo "$RUN/queries.$$.$((SESSION_NUMBER + 1))"
}

# ---- the session with a witness

# ask_in_session [COMMAND]: send what COMMAND writes and ask the witness, unless QUESTION, the time of
# the last question, is still unanswered. Fail if the session cannot be relied on. After an outage, a
# new login succeeds sooner than TCP retransmits.
ask_in_session() {
	if [ -n "$WITNESS_PSQL" ] && { has_ended "$WITNESS_PSQL" "$QUESTIONS" || [ "$((QUESTION == 0 ? 0 : NOW - QUESTION))" -ge 600 ]; }; then
		close_witness_session
		return 1
	fi
	if [ "$QUESTION" != 0 ]; then
		[ "$((NOW - QUESTION))" -lt 90 ] || { is_starved && [ "$((NOW - QUESTION))" -lt 150 ]; }
		return
	fi
	[ -n "$WITNESS_PSQL" ] || open_witness_session || return 1
	QUESTION=$NOW
	[ "$#" = 0 ] || "$@"
	[ "$((NOW - HOLD_TAKEN))" -lt "$TAKE_HOLD_EVERY" ] || drop_in_session "$MARKER$ID$HOLD_SUFFIX" took
	printf '%s \\gset\n' IDENTIFY_SYSTEM 'SHOW primary_slot_name' 'SHOW transaction_read_only' >&4
	printf '\\echo answered %s :systemid :timeline :xlogpos :transaction_read_only :primary_slot_name\n' "$NOW" >&4
}

# Drop the marker before the question, as withdraw_marker does.
withdraw_in_session() {
	WITHDRAWS=sent
	drop_in_session "$MARKER$ID" withdrew
}

# drop_in_session SLOT EVENT: drop a slot, and report the SQLSTATE. 42704 is undefined_object.
drop_in_session() { printf '%s\n' '\set ON_ERROR_STOP off' "DROP_REPLICATION_SLOT $1;" "\\echo $2 $NOW :SQLSTATE" '\set ON_ERROR_STOP on' >&4; }

# An error ends psql, so that it never repeats the values of an earlier answer.
open_witness_session() {
	SESSION_WITNESS=${BEST_WITNESS:-${WITNESSES%% *}}
	[ -p "$RUN/$QUESTIONS" ] || { in_background mkfifo "$RUN/$QUESTIONS" && return 1; }
	exec 4<>"$RUN/$QUESTIONS"
	ASK_CONNECT_S=5 peer_psql exec_peer_session "$SESSION_WITNESS" -v ON_ERROR_STOP=1 <"$RUN/$QUESTIONS" >&6 2>/dev/null 4>&- 7<&- 8>&- &
	WITNESS_PSQL=$!
}

# note_answer SYSTEM_IDENTIFIER TIMELINE 'POSITION READ_ONLY SLOT'. After a refusal the question
# stays open, so that the other witnesses are asked.
note_answer() {
	HAS_ANSWERED=yes
	# shellcheck disable=SC2086 # split into columns
	judge_peer "$SESSION_WITNESS" "$1" "$2" $3 || { note_refusal && return; }
	asked_at=$QUESTION QUESTION=0 withdrawal=$WITHDRAWS WITHDRAWS=no
	if [ "$withdrawal" = dropped ] && [ "$NOW" -lt "$DEADLINE" ]; then
		release "$WHY_RELEASE"
		return
	fi
	[ "$((asked_at - HOLD_TAKEN))" -lt "$TAKE_HOLD_EVERY" ] || asked_at=0 # The hold may still be there.
	note_witness "$asked_at" "$SESSION_WITNESS" "$PEER_BYTES"
}

close_witness_session() {
	[ -n "$WITNESS_PSQL" ] || return 0
	exec 4>&-
	if has_ended "$WITNESS_PSQL" "$QUESTIONS"; then
		forget_job "$WITNESS_PSQL"
	elif [ "$HAS_ANSWERED" = yes ]; then
		end_job "$WITNESS_PSQL"
		replace_questions
	else
		in_background abandon_login "$WITNESS_PSQL"
		forget_job "$WITNESS_PSQL"
		replace_questions
	fi
	WITNESS_PSQL='' QUESTION=0 WITHDRAWS=no HAS_ANSWERED=no HOLD_TAKEN=0
}

# Give the next session a FIFO that no earlier psql can read. It is made in advance, because the main
# loop must not wait for a program to be loaded from a hung disk.
replace_questions() {
	[ -z "$QUESTIONS" ] || in_background rm -f "$RUN/$QUESTIONS"
	FIFO_NUMBER=$((FIFO_NUMBER + 1))
	QUESTIONS=questions.$$.$FIFO_NUMBER
	in_background mkfifo "$RUN/$QUESTIONS"
}
