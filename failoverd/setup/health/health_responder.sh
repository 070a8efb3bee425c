# Answer one Patroni-compatible health check on standard input and output. The caller limits its
# duration. That is health_server.py or, on a host without Python, systemd. See
# docs/load-balancers.md.
#
#   --serve PYTHON   run health_server.py on the listening sockets from systemd
#   --facts          first print the facts on which health_server.py may repeat the response
#   --renew          the same, but do not use results that are about to expire
#
# `failoverd setup` prepends these variables:
#   bin_dir, socket_dir, port   where to find psql and the local server
#   role, passfile              the role for all queries, and its password for the upstream server
#   standby_file                exists from a start as a standby until failoverd confirms a promotion
#   unit, gate_file             the server's systemd unit, and the drop-in that runs the start gate
#   cache_file                  where the last known role is kept; other files are named CACHE_FILE.*
#   drain_file                  a file that takes this standby out of the read pools while it exists
#
# Starting psql costs more than all the rest, so most requests are answered from the results of an
# earlier one. Results that are about to expire are renewed after the response has been sent.
#
# The request is untrusted. It is only matched against patterns: no part of it is echoed or passed to
# another program, except for a lag limit that has been reduced to an integer.
set -uf
export LC_ALL=C PATH=/usr/local/bin:/usr/bin:/bin

MAX_REQUEST_BYTES=4096
MAX_READS=64
SILENCE_MS=10000 # a byte limit relies on the upstream's last message for this long
CACHE_MS=10000  # the role and the synchronous state are reused for this long
FAILURE_MS=4000 # a lasting failure is reused for this long
PRIMARY_MS=$CACHE_MS CONNECT_S=2 STATEMENT_S=1 PING_S=1 # see allow_for_overload
STANDBY_MS=60000 # a standby fails the primary check for this long without a query
REFUSAL_MS=500 # a refused connection is reused for this long; a timeout takes longer, so it never is
LASTING_FAILURES=3
RENEW_MS=1200 # results are renewed this long before they expire
NEVER=-4000000000000000000
CR=$(printf '\r')
LF='
'
METHOD=GET ROLE=unknown HAS_QUERIED=no
MARGIN_MS=0 # how much longer a result must stay valid to be reused
PRINTS_FACTS=no FACTS=''
LIFETIME_MS=0 # how long the response may be repeated while FACTS hold

# Everything that a repeatable response depends on must be noted, or be covered by LIFETIME_MS.
note_fact() { FACTS=$FACTS$*$LF; }

exists() {
	[ -e "$1" ] && note_fact present "$1" && return 0
	note_fact absent "$1"
	return 1
}

print_facts() {
	[ "$LIFETIME_MS" -le "$RENEW_MS" ] || note_fact renew "$((LIFETIME_MS - RENEW_MS))"
	printf '%sexpires %s\n\n' "$FACTS" "$LIFETIME_MS"
}

# respond STATUS REASON
respond() {
	body="{\"role\": \"$ROLE\", \"reason\": \"$2\"}$LF"
	length=${#body}
	case $METHOD in
	HEAD) body='' ;;
	OPTIONS) body='' length=0 ;;
	esac
	[ "$PRINTS_FACTS" = no ] || print_facts
	printf 'HTTP/1.0 %s\r\nContent-Type: application/json\r\nContent-Length: %s\r\nAllow: GET, HEAD, OPTIONS\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n%s' \
		"$1" "$length" "$body" 2>/dev/null
	case $1:$HAS_QUERIED:$MARGIN_MS in [25]*:no:0) renew_results ;; esac
	exit 0
}

# Repeat the check as if it were RENEW_MS later, so that the next request need not wait for a query.
renew_results() {
	exec </dev/null >/dev/null
	MARGIN_MS=$RENEW_MS
	run_check
}

pass() { respond '200 OK' ''; }
fail() { respond '503 Service Unavailable' "$1"; }
reject() { respond '400 Bad Request' "$1"; }

# Set LINE to the request line. The headers are read too, because closing a socket with unread data
# resets the connection. Unlike the shell's `read`, dd can be given a size limit.
read_request() {
	request='' reads=0
	while :; do
		case $request in *"$LF$CR$LF"* | *"$LF$LF"*) break ;; esac
		[ "${#request}" -lt "$MAX_REQUEST_BYTES" ] || reject 'the request is too large'
		[ "$((reads += 1))" -le "$MAX_READS" ] || reject 'the request was split into too many network packets'
		part=$(dd bs="$((MAX_REQUEST_BYTES - ${#request}))" count=1 && echo .) 2>/dev/null
		case $part in '' | .) reject 'the request is incomplete' ;; esac
		request=$request${part%.}
	done 2>/dev/null
	IFS=$LF
	# shellcheck disable=SC2086 # split the request into lines
	set -- $request
	unset IFS
	LINE=${1-}
	LINE=${LINE%"$CR"}
}

# Set METHOD, CHECK, MAX_BYTES, MAX_MS, TAGGED and STREAMING from LINE.
parse_request() {
	case $LINE in *[!\ -~]* | *' '*' '*' '*) reject 'the request line is malformed' ;; esac
	case $LINE in
	[A-Z]*' /'*' HTTP/1.'[01]) ;;
	*) reject 'the request line is malformed' ;;
	esac
	case ${LINE%% *} in
	GET | HEAD | OPTIONS) METHOD=${LINE%% *} ;;
	*) respond '405 Method Not Allowed' 'use GET, HEAD or OPTIONS' ;;
	esac
	target=${LINE#* }
	target=${target% *}
	path=${target%%\?*}
	case ${path%/} in
	'' | / | /primary | /master | /leader | /read-write) CHECK=primary ;;
	/replica) CHECK=replica ;;
	/read-only) CHECK=read-only ;;
	/sync | /synchronous | /quorum) CHECK=sync ;;
	/read-only-sync | /read-only-synchronous | /read-only-quorum) CHECK=read-only-sync ;;
	/async | /asynchronous) CHECK=async ;;
	/health) CHECK=health ;;
	*) respond '404 Not Found' 'there is no such health check' ;;
	esac
	MAX_BYTES='' MAX_MS='' TAGGED=no STREAMING=''
	case $target in *\?*) ;; *) return ;; esac
	IFS='&'
	for parameter in ${target#*\?}; do
		case $parameter in
		lag=*) parse_lag "${parameter#lag=}" ;;
		tag_*) TAGGED=yes ;;
		replication_state=streaming) STREAMING=yes ;;
		replication_state=*) reject 'replication_state must be streaming' ;;
		esac
	done
	unset IFS
}

parse_lag() {
	number=${1%%[!0-9]*} decimals=0
	lag_unit=${1#"$number"}
	case $lag_unit in .[0-9]*)
		lag_unit=${lag_unit#.}
		decimals=${lag_unit%%[!0-9]*}
		lag_unit=${lag_unit#"$decimals"}
		;;
	esac
	case $lag_unit in %20*) lag_unit=${lag_unit#%20} ;; +*) lag_unit=${lag_unit#+} ;; esac
	# The product must fit in 63 bits, and a leading zero would make the number octal.
	bytes='' ms='' digits=9
	case $lag_unit in
	'' | [Bb]) bytes=1 digits=18 ;;
	[Kk][Bb]) bytes=1024 ;;
	[Mm][Bb]) bytes=1048576 ;;
	[Gg][Bb]) bytes=1073741824 ;;
	[Tt][Bb]) bytes=1099511627776 digits=6 ;;
	ms) ms=1 ;;
	s) ms=1000 ;;
	min) ms=60000 ;;
	h) ms=3600000 ;;
	*) number='' ;;
	esac
	case $number in '' | 0?*) digits=-1 ;; esac
	case $decimals in ?) decimals=${decimals}00 ;; ??) decimals=${decimals}0 ;; ???) ;; *) digits=-1 ;; esac
	[ "${#number}" -le "$digits" ] || reject 'lag must be a size such as 16MB or a duration such as 5s'
	limit=$((number * $bytes$ms + (1$decimals - 1000) * $bytes$ms / 1000))
	if [ -n "$bytes" ]; then MAX_BYTES=$limit; else MAX_MS=$limit; fi
}

# A login that waits for a lock stays on the server even if its client has gone. So one psql at a time
# queries each server, and keeps the lock on descriptor 9 until it is answered, however late that is.
# take_turn SERVER: wait for that lock. Without a usable file, go on without it.
take_turn() {
	{ true >>"$cache_file.turn.$1"; } 2>/dev/null || return 0
	exec 9<"$cache_file.turn.$1"
	flock -w "$CONNECT_S" 9 2>/dev/null || [ $? != 1 ]
}

end_turn() { exec 9<&-; }

# query ON_ANSWER HOST PORT [PSQL_ARGUMENT...]: set ROWS, or fail. Status 2 means that psql is still
# waiting. It outlives this script, and ON_ANSWER is called with its ROWS even then.
query() {
	ROWS=$(
		{
			(
				trap '' TERM # systemd sends it when a request's service ends
				on_answer=$1
				shift
				ROWS=$(run_psql "$@") && "$on_answer" && printf '%s\n' "$ROWS"
			) </dev/null 2>/dev/null &
		} | timeout "$((CONNECT_S + STATEMENT_S))" cat
	) || return 2
	[ -n "$ROWS" ]
}

# The TCP timeouts end psql if the server's host is lost. If the standby requires TLS, its upstream must
# prove its identity by channel binding.
run_psql() {
	query_host=$1 query_port=$2 tls=''
	shift 2
	[ "$query_host" = "$socket_dir" ] || [ "$BINDING" != t ] ||
		tls='sslmode=require channel_binding=require sslrootcert=/nonexistent sslcert=/nonexistent'
	PGCONNECT_TIMEOUT=0 PGAPPNAME=failoverd-health PGPASSFILE=$passfile PGGSSENCMODE=disable \
		PGOPTIONS="-c statement_timeout=${STATEMENT_S}s"' -c search_path=pg_catalog -c default_transaction_read_only=on -c default_transaction_isolation=read\ committed' \
		exec "$bin_dir/psql" -XAtqw -v ON_ERROR_STOP=1 -h "$query_host" -p "$query_port" -U "$role" \
		-d "dbname=postgres tcp_user_timeout=${CONNECT_S}000 keepalives_idle=1 keepalives_interval=1 $tls" "$@"
}

# A standby is usable once it has streamed since its start. That excludes a fenced old primary, which
# starts in recovery, and includes a standby whose primary has just failed. The second column
# is t if it is usable, p if it would be but its replay is paused, and otherwise f.
ROLE_QUERY="
select pg_is_in_recovery(),
       case when pg_is_in_recovery() and pg_last_wal_replay_lsn() <= pg_last_wal_receive_lsn()
            then case when pg_is_wal_replay_paused() then 'p' else 't' end else 'f' end,
       (select min(pid) from pg_stat_get_activity(null) where backend_type in ('walwriter', 'startup'))"

# The age of the last replayed commit is computed without comparing the clocks of two hosts. It
# overstates the lag after an idle period, so replay first gets 20 ms to reach the upstream's position.
receiver_query() {
	RECEIVER_QUERY="
select pid, target - '0/0',
       case when replayed >= target then 0
            when age_ms <= ${MAX_MS:-age_ms} then age_ms
            when ${MAX_MS:-null} is null or pg_sleep(0.02) is null then null
            when pg_last_wal_replay_lsn() >= target then 0
            else age_ms end,
       (extract(epoch from silence) * 1000)::int8, replayed - '0/0', sender_port, sender_host,
       conninfo ~ '(^| )sslmode=(require|verify)' and sender_host !~ '^[/@]',
       encode(convert_to(coalesce(substring(conninfo from '(?:^| )application_name=(.*)'),
                                  substring(conninfo from '_application_name=(.*)')) || ' ', 'UTF8'), 'hex')
  from (select *, (extract(epoch from last_msg_send_time - pg_last_xact_replay_timestamp() + silence)
                   * 1000)::int8 as age_ms
          from (select *, greatest(latest_end_lsn, flushed_lsn) as target,
                       pg_last_wal_replay_lsn() as replayed,
                       clock_timestamp() - last_msg_receipt_time as silence
                  from pg_stat_get_wal_receiver() where status = 'streaming' offset 0) r) r"
}

# shellcheck disable=SC2094 # note_fact writes no file
is_in_unit() {
	while read -r group; do
		case $group/ in */"$unit"/*) note_fact contains "/proc/$1/cgroup" "$group" && return 0 ;; esac
	done <"/proc/$1/cgroup"
	return 1
} 2>/dev/null

# Succeed if the server's unit has the given background process, and set SERVER_PID.
find_process() {
	set +f
	files=$(grep -l -s -z -E "^postgres: (.*: )?$1( +| +streaming [0-9A-F/]+ *)?\$" /proc/[0-9]*/cmdline)
	set -f
	for file in $files; do
		SERVER_PID=${file#/proc/}
		SERVER_PID=${SERVER_PID%/*}
		is_in_unit "$SERVER_PID" || continue
		note_fact contains "$file" " $1"
		return 0
	done
	return 1
}

# A server that has no free connection is still up. Failing its check would make the load balancer
# drop every session, so its role is taken from its processes: only a primary has a WAL writer.
read_role_from_processes() {
	"$bin_dir/pg_isready" -q -t "$PING_S" -h "$socket_dir" -p "$port" -U "$role" -d postgres </dev/null 2>/dev/null || {
		# Status 1 is a rejection, as in a smart shutdown. Unlike a timeout, it ends every cached pass.
		[ $? != 1 ] || [ ! -f "$cache_file" ] || rm -f "$cache_file" 2>/dev/null
		fail 'PostgreSQL does not accept connections'
	}
	if find_process walwriter; then
		ROLE=primary LIFETIME_MS=$PRIMARY_MS
	elif find_process walreceiver; then
		ROLE=replica HAS_STREAMED=t LIFETIME_MS=$FAILURE_MS
	else
		fail 'PostgreSQL refused the connection of the health check'
	fi
}

# Set TITLE to the title of a process of the server's unit, or fail if there is no such process.
read_title() {
	TITLE=''
	read -r TITLE <"/proc/$1/cmdline"
	[ -n "$TITLE" ] && is_in_unit "$1"
} 2>/dev/null

# Succeed if something that happened at time $1 is at most $2 milliseconds old.
is_recent() { [ "$((NOW_MS + MARGIN_MS - $1))" -le "$2" ]; }

# The role is reused only as long as the process that goes with it exists. A primary's WAL writer ends
# when the server stops or crashes, and a standby's startup process also ends when it is promoted.
# note_role TIME: set ROLE_PROCESS and LIFETIME_MS for a role that was queried at that time.
note_role() {
	case $ROLE:$CHECK:$HAS_STREAMED in
	primary:*) ROLE_PROCESS=walwriter valid_ms=$PRIMARY_MS ;;
	replica:primary:*) ROLE_PROCESS=startup valid_ms=$STANDBY_MS ;;
	replica:*:t) ROLE_PROCESS=startup valid_ms=$CACHE_MS ;;
	replica:*) ROLE_PROCESS=startup valid_ms=$FAILURE_MS ;;
	*) return 1 ;;
	esac
	LIFETIME_MS=$(($1 + valid_ms - NOW_MS))
	exists "$cache_file"
	note_fact contains "/proc/$SERVER_PID/cmdline" " $ROLE_PROCESS"
}

read_role_from_cache() {
	read -r role_at ROLE SERVER_PID HAS_STREAMED <"$cache_file" || return 1
	{ note_role "$role_at" && [ "$LIFETIME_MS" -gt "$MARGIN_MS" ]; } || return 1
	read_title "$SERVER_PID" || return 1
	case $TITLE in postgres:*" $ROLE_PROCESS"*) ;; *) return 1 ;; esac
} 2>/dev/null

# What is known about a standby's replication. Times are milliseconds since the host's boot.
#   RECEIVER_PID         the WAL receiver that all of this belongs to, or 0 if none was streaming
#   QUERIED_AT           when the standby was last queried
#   FAILURES             how many of the last queries, in a row, made a check fail
#   REPLAYED             the position that the standby had replayed by then
#   UPSTREAM, HEARD_AT   the upstream server's position, and when it was reported
#   CURRENT_AT           the standby has replayed every commit up to this time
#   SYNCHRONOUS, SYNCHRONOUS_AT   whether the upstream lists it as synchronous, and when it did
#   NAME_HEX, BINDING, SENDER_PORT, SENDER_HOST   how the standby connects to its upstream
forget_replication() {
	RECEIVER_PID=0 QUERIED_AT=$NEVER FAILURES=0 REPLAYED=0 UPSTREAM=0 HEARD_AT=$NEVER CURRENT_AT=$NEVER
	SYNCHRONOUS='' SYNCHRONOUS_AT=$NEVER NAME_HEX='' BINDING='' SENDER_PORT='' SENDER_HOST=''
}

load_replication() {
	IFS='|' read -r RECEIVER_PID QUERIED_AT FAILURES REPLAYED UPSTREAM HEARD_AT CURRENT_AT SYNCHRONOUS \
		SYNCHRONOUS_AT NAME_HEX BINDING SENDER_PORT SENDER_HOST <"$cache_file.lag" || forget_replication
} 2>/dev/null

save_replication() {
	printf '%s|%s|%s|%s|%s|%s|%s|%s|%s|%s|%s|%s|%s\n' "$RECEIVER_PID" "$QUERIED_AT" "$FAILURES" "$REPLAYED" \
		"$UPSTREAM" "$HEARD_AT" "$CURRENT_AT" "$SYNCHRONOUS" "$SYNCHRONOUS_AT" "$NAME_HEX" \
		"$BINDING" "$SENDER_PORT" "$SENDER_HOST" >"$cache_file.lag"
} 2>/dev/null

# Succeed if the known WAL receiver is still streaming, and set RECEIVED to its position.
read_received() {
	read_title "$RECEIVER_PID" || return 1
	case $TITLE in postgres:*' walreceiver '*'streaming '[0-9A-F]*/[0-9A-F]*) ;; *) return 1 ;; esac
	position=${TITLE##*streaming }
	position=${position%%[!0-9A-F/]*}
	RECEIVED=$((0x${position%/*} << 32 | 0x${position#*/}))
}

# Update what is known about replication from the receiver query's row, which may be empty.
note_receiver() {
	IFS='|'
	# shellcheck disable=SC2086 # split the row into columns
	set -- $1
	unset IFS
	[ "${1:-0}" = "$RECEIVER_PID" ] || forget_replication
	QUERIED_AT=$NOW_MS
	[ $# -gt 0 ] || return 0
	replayed_before=$REPLAYED
	RECEIVER_PID=$1 REPLAYED=$5 SENDER_PORT=$6 SENDER_HOST=$7 BINDING=$8 NAME_HEX=${9-}
	lag_ms=$3 silence_ms=$4
	if [ "$((NOW_MS - silence_ms))" -ge "$HEARD_AT" ]; then
		UPSTREAM=$2 HEARD_AT=$((NOW_MS - silence_ms))
	elif [ "$2" -gt "$UPSTREAM" ]; then
		UPSTREAM=$2
	fi
	[ -n "$lag_ms" ] || return 0
	# While a huge record crosses a slow link, its old send times keep lag_ms small.
	[ "$lag_ms" = 0 ] || [ "$REPLAYED" != "$replayed_before" ] || return 0
	current_at=$((NOW_MS - (lag_ms > silence_ms ? lag_ms : silence_ms)))
	[ "$current_at" -le "$CURRENT_AT" ] || CURRENT_AT=$current_at
}

parse_role() {
	IFS='|'
	# shellcheck disable=SC2086 # split the row into columns
	set -- ${ROWS%%"$LF"*}
	unset IFS
	ROLE=replica HAS_STREAMED=${2:-f} SERVER_PID=${3:-0}
	[ "${1-}" != f ] || ROLE=primary HAS_STREAMED=t
}

# shellcheck disable=SC2317 # query calls it
save_role() {
	parse_role
	echo "$NOW_MS $ROLE $SERVER_PID $HAS_STREAMED" >"$cache_file" || :
}

# Set ROLE, HAS_STREAMED and SERVER_PID. If the check needs it, also query the WAL receiver.
query_local_server() {
	ROLE=unknown HAS_QUERIED=yes FACTS='' LIFETIME_MS=$CACHE_MS
	case $socket_dir in
	/*) exists "$socket_dir/.s.PGSQL.$port" || fail 'PostgreSQL does not accept connections' ;;
	esac
	has_turn=yes facts_so_far=$FACTS
	take_turn local || has_turn=no
	# Another request may have got the answer meanwhile.
	if [ "$NEEDS_RECEIVER" = no ] && read_role_from_cache; then end_turn && return; fi
	ROLE=unknown FACTS=$facts_so_far LIFETIME_MS=$REFUSAL_MS
	[ "$has_turn" = yes ] || fail 'PostgreSQL does not accept connections'
	set -- -c "$ROLE_QUERY"
	[ "$NEEDS_RECEIVER" = no ] || { receiver_query && set -- "$@" -c "$RECEIVER_QUERY"; }
	query save_role "$socket_dir" "$port" "$@"
	query_status=$?
	end_turn
	[ "$query_status" != 2 ] || fail 'PostgreSQL does not accept connections'
	if [ "$query_status" != 0 ]; then
		forget_replication
		read_role_from_processes
		return
	fi
	if [ "$NEEDS_RECEIVER" = yes ]; then
		case $ROWS in *"$LF"*) note_receiver "${ROWS#*"$LF"}" ;; *) note_receiver '' ;; esac
	fi
	parse_role
	note_role "$NOW_MS"
}

# Succeed unless the process is an orphan. One that waits for a hung disk outlives a fence.
has_postmaster() {
	read -r _ _ _ parent process_group _ <"/proc/$1/stat" && read -r name <"/proc/$parent/comm" || return 1
	note_fact contains "/proc/$1/stat" " $parent $process_group "
	case $name in *postgres* | *postmaster*) ;; *) return 1 ;; esac
} 2>/dev/null

fail_without_gate() {
	[ ! -d "${gate_file%/*}" ] || [ -x "${gate_file%/*}" ] ||
		fail 'the start gate cannot be verified, because other users may not enter the directory of its drop-in; run failoverd setup again'
	fail 'the start gate is not installed, so a replaced primary could start; run failoverd setup again'
}

# Pass the primary check only for a server that was started through the start gate. Any other server
# could be an old primary that has been replaced.
check_primary() {
	exists "$gate_file" || fail_without_gate
	! exists "$standby_file" || fail 'failoverd has not confirmed this node as the primary since a promotion or a restore began'
	has_postmaster "$SERVER_PID" || fail 'PostgreSQL is starting or stopping'
	is_in_unit "$SERVER_PID" || fail 'PostgreSQL was started outside its systemd unit, which bypasses the start gate (the check that it has not been replaced as primary)'
	pass
}

# Ask the upstream server for its position and this standby's synchronous state, or fail the check.
# The standby's row is identified by its address and its application_name. NAME_HEX is the receiver's
# conninfo from that name onwards, in hexadecimal so that it needs no quoting.
query_upstream() {
	HAS_QUERIED=yes
	take_turn "${SENDER_HOST##*/}.$SENDER_PORT" || fail 'the upstream server does not answer'
	query true "$SENDER_HOST" "$SENDER_PORT" -c "
select case when not pg_is_in_recovery() then pg_current_wal_flush_lsn()
            else (select flushed_lsn from pg_stat_get_wal_receiver()) end - '0/0',
       bool_or(w.sync_state in ('sync', 'quorum'))
  from pg_stat_get_wal_senders() w, pg_stat_get_activity(w.pid) a
 where a.client_addr is not distinct from inet_client_addr()
   and starts_with(convert_from(decode('$NAME_HEX', 'hex'), 'UTF8'), a.application_name || ' ')
" || fail 'the upstream server does not answer'
	end_turn
	[ -n "${ROWS%|*}" ] || fail 'the upstream server is a standby that is not streaming'
	[ -n "${ROWS#*|}" ] || fail 'the upstream server does not list this standby'
	UPSTREAM=${ROWS%|*} HEARD_AT=$NOW_MS SYNCHRONOUS=${ROWS#*|} SYNCHRONOUS_AT=$NOW_MS
	[ "$UPSTREAM" -gt "$REPLAYED" ] || CURRENT_AT=$NOW_MS
}

# judge_lag TIME: set PROBLEM to a message unless the lag at that time is known to be within the
# limits. This assumes that nothing was replayed since the last query, so it never understates the
# lag.
judge_lag() {
	lag_bytes=$(((RECEIVED > UPSTREAM ? RECEIVED : UPSTREAM) - REPLAYED)) PROBLEM=''
	if [ "$RECEIVER_PID" = 0 ]; then
		PROBLEM='this standby is not streaming'
	elif [ -n "$MAX_BYTES" ] && [ "$lag_bytes" -gt "$MAX_BYTES" ]; then
		PROBLEM="the standby's replication lag is $lag_bytes bytes, above the requested limit"
	elif [ -n "$MAX_MS" ] && [ "$CURRENT_AT" = "$NEVER" ]; then
		PROBLEM="the standby's replication lag is unknown"
	elif [ -n "$MAX_MS" ] && [ "$(($1 - CURRENT_AT))" -gt "$MAX_MS" ]; then
		PROBLEM="the standby's replication lag is $(($1 - CURRENT_AT)) ms, above the requested limit"
	fi
}

# Query the standby's replication state, unless the cached results already decide the check or only
# the upstream server could decide it.
update_receiver() {
	if [ "$FAILURES" -ge "$LASTING_FAILURES" ] && is_recent "$QUERIED_AT" "$FAILURE_MS"; then
		judge_lag "$QUERIED_AT"
		[ -z "$PROBLEM" ] || fail "$PROBLEM"
	fi
	if read_received; then
		[ "$RECEIVED" -gt "$REPLAYED" ] || return 0
		judge_lag "$((NOW_MS + MARGIN_MS))"
		[ -n "$PROBLEM" ] || is_silent || return 0
	fi
	RECEIVED=0
	query_local_server
	check_role
}

# Succeed if a lag limit applies and the upstream has been silent for too long. An idle upstream
# looks the same as a broken network, so the caller must then query the upstream.
is_silent() { [ -n "$MAX_BYTES$MAX_MS" ] && ! is_recent "$HEARD_AT" "${MAX_MS:-$SILENCE_MS}"; }

check_replication() {
	RECEIVED=0
	[ "$HAS_QUERIED" = yes ] || update_receiver
	if [ "$RECEIVER_PID" != 0 ]; then
		case $CHECK in *sync) is_recent "$SYNCHRONOUS_AT" "$CACHE_MS" || query_upstream ;; esac
		[ "$HEARD_AT" = "$NOW_MS" ] || ! is_silent || query_upstream
	fi
	judge_lag "$NOW_MS"
	if [ "$HAS_QUERIED" = yes ]; then
		if [ -z "$PROBLEM" ]; then FAILURES=0; else FAILURES=$((FAILURES + 1)); fi
		save_replication
	fi
	[ -z "$PROBLEM" ] || fail "$PROBLEM"
	case $CHECK:$SYNCHRONOUS in
	async:t) fail 'this standby is synchronous' ;;
	sync:f | read-only-sync:f) fail 'this standby is asynchronous' ;;
	esac
	pass
}

# Answer the check, unless this is a usable standby and the answer depends on its replication.
check_role() {
	case $ROLE:$CHECK in
	*:health) pass ;;
	primary:primary | primary:read-only*) check_primary ;;
	primary:*) fail 'this node is the primary' ;;
	replica:primary) fail 'this node is a standby' ;;
	esac
	[ "$HAS_STREAMED" != p ] || fail 'replay is paused on this standby'
	[ "$HAS_STREAMED" = t ] || fail 'this standby has not streamed since it started'
	! exists "$drain_file" || fail 'this standby has been taken out of service for read queries'
	[ "$TAGGED" = no ] || fail 'the request asks for a Patroni tag, and failoverd does not support tags'
	[ "$NEEDS_RECEIVER" = yes ] || pass
	LIFETIME_MS=0 # replication changes all the time, so each request is judged anew
}

# On an overloaded host a login can take many seconds, and failing the primary check would end every
# session. Under health_server.py, its renewal therefore starts early and may take long.
allow_for_overload() {
	PRIMARY_MS=30000 RENEW_MS=15000
	[ "$MARGIN_MS" = 0 ] || MARGIN_MS=$RENEW_MS CONNECT_S=15 STATEMENT_S=10 PING_S=15
}

run_check() {
	[ "$PRINTS_FACTS:$CHECK" != yes:primary ] || allow_for_overload
	read -r uptime _ </proc/uptime
	NOW_MS=$((${uptime%.*} * 1000 + (1${uptime#*.} - 100) * 10))
	case $MAX_BYTES$MAX_MS$STREAMING:$CHECK in
	*:primary | *:health | :replica | :read-only) NEEDS_RECEIVER=no ;;
	*) NEEDS_RECEIVER=yes && load_replication ;;
	esac
	read_role_from_cache || query_local_server
	check_role
	check_replication
}

# If Python has been removed since `setup`, or fapolicyd denies the file, the checks must still be answered.
serve() {
	LISTEN_FDS=0 "$1" -I -S "$0.py" "$0" && exec "$1" -I -S "$0.py" "$0"
	echo "$1 cannot run $0.py, so each health check starts a process. If Python was removed, run failoverd setup again." >&2
	exec systemd-socket-activate --accept --inetd timeout -s KILL 6 "$0" 2>/dev/null
}

case ${1-} in
--serve) serve "$2" ;;
--facts) PRINTS_FACTS=yes ;;
--renew) PRINTS_FACTS=yes MARGIN_MS=$RENEW_MS ;;
esac
read_request
parse_request
run_check
