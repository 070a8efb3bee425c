# Answer one Patroni-compatible health check on standard input and output. systemd starts one
# instance per connection, and limits its duration. See docs/load-balancers.md.
#
# `failoverd setup` prepends these variables:
#   bin_dir, socket_dir, port   where to find psql and the local server
#   role, passfile              the role for all queries, and its password for the upstream server
#   unit, gate_file             the server's systemd unit, and the drop-in that runs the start gate
#   cache_file                  where the last known role is kept between requests
#   drain_file                  a file that takes this standby out of the read pools while it exists
#
# The request is untrusted. It is only matched against patterns: no part of it is echoed or passed to
# another program, except for a lag limit that has been reduced to an integer.
set -uf
export LC_ALL=C PATH=/usr/local/bin:/usr/bin:/bin

MAX_REQUEST_BYTES=4096
MAX_READS=64
SILENCE_MS=5000 # a byte limit relies on the upstream's last message for this long
CACHE_S=10
CR=$(printf '\r')
LF='
'
METHOD=GET ROLE=unknown

# respond STATUS REASON
respond() {
	body="{\"role\": \"$ROLE\", \"reason\": \"$2\"}$LF"
	length=${#body}
	case $METHOD in
	HEAD) body='' ;;
	OPTIONS) body='' length=0 ;;
	esac
	printf 'HTTP/1.0 %s\r\nContent-Type: application/json\r\nContent-Length: %s\r\nAllow: GET, HEAD, OPTIONS\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n%s' \
		"$1" "$length" "$body" 2>/dev/null
	exit 0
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
		[ "$((reads += 1))" -le "$MAX_READS" ] || reject 'the request has too many fragments'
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

# Set METHOD, CHECK, MAX_BYTES, MAX_MS and TAGGED from LINE.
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
	case ${target%%\?*} in
	/ | /primary | /master | /leader | /read-write) CHECK=primary ;;
	/replica) CHECK=replica ;;
	/read-only) CHECK=read-only ;;
	/sync | /synchronous | /quorum) CHECK=sync ;;
	/read-only-sync | /read-only-quorum) CHECK=read-only-sync ;;
	/async | /asynchronous) CHECK=async ;;
	/health) CHECK=health ;;
	*) respond '404 Not Found' 'there is no such health check' ;;
	esac
	MAX_BYTES='' MAX_MS='' TAGGED=no
	case $target in *\?*) ;; *) return ;; esac
	IFS='&'
	for parameter in ${target#*\?}; do
		case $parameter in
		lag=*) parse_lag "${parameter#lag=}" ;;
		tag_*) TAGGED=yes ;;
		esac
	done
	unset IFS
}

parse_lag() {
	number=${1%%[!0-9]*}
	bytes='' ms=''
	case ${1#"$number"} in
	'' | B) bytes=1 ;;
	kB) bytes=1024 ;;
	MB) bytes=1048576 ;;
	GB) bytes=1073741824 ;;
	ms) ms=1 ;;
	s) ms=1000 ;;
	min) ms=60000 ;;
	h) ms=3600000 ;;
	*) number='' ;;
	esac
	# The product must fit in 63 bits, and a leading zero would make the number octal.
	digits=9
	[ "$bytes" != 1 ] || digits=18
	case $number in '' | 0?*) digits=-1 ;; esac
	[ "${#number}" -le "$digits" ] || reject 'lag must be a size such as 16MB or a duration such as 5s'
	if [ -n "$bytes" ]; then MAX_BYTES=$((number * bytes)); else MAX_MS=$((number * ms)); fi
}

# query HOST PORT [PSQL_ARGUMENT...]
query() {
	query_host=$1 query_port=$2
	shift 2
	PGCONNECT_TIMEOUT=2 PGAPPNAME=failoverd-health PGPASSFILE=$passfile PGGSSENCMODE=disable \
		PGOPTIONS='-c statement_timeout=1s -c search_path=pg_catalog -c default_transaction_read_only=on -c default_transaction_isolation=read\ committed' \
		exec "$bin_dir/psql" -XAtqw -v ON_ERROR_STOP=1 -h "$query_host" -p "$query_port" -U "$role" -d postgres "$@" 2>/dev/null
}

# A standby is usable once it has streamed since its start. That excludes a fenced old primary, which
# starts in recovery, and includes a standby whose primary has just failed.
ROLE_QUERY="
select pg_is_in_recovery(), pg_last_wal_replay_lsn() <= pg_last_wal_receive_lsn(),
       (select min(pid) from pg_stat_get_activity(null) where backend_type in ('walwriter', 'startup'))"

# The age of the last replayed commit is computed without comparing the clocks of two hosts. It
# overstates the lag after an idle period, so replay first gets 20 ms to reach the upstream's position.
receiver_query() {
	RECEIVER_QUERY="
select greatest(0, target - replayed)::int8,
       case when replayed >= target then 0
            when age_ms <= ${MAX_MS:-age_ms} then age_ms
            when ${MAX_MS:-null} is null or pg_sleep(0.02) is null then null
            when pg_last_wal_replay_lsn() >= target then 20
            else age_ms end,
       (extract(epoch from silence) * 1000)::int8, replayed - '0/0', sender_port, sender_host,
       encode(convert_to(coalesce(substring(conninfo from '(?:^| )application_name=(.*)'),
                                  substring(conninfo from '_application_name=(.*)')) || ' ', 'UTF8'), 'hex')
  from (select *, (extract(epoch from last_msg_send_time - pg_last_xact_replay_timestamp() + silence)
                   * 1000)::int8 as age_ms
          from (select *, greatest(latest_end_lsn, flushed_lsn) as target,
                       pg_last_wal_replay_lsn() as replayed,
                       clock_timestamp() - last_msg_receipt_time as silence
                  from pg_stat_get_wal_receiver() where status = 'streaming' offset 0) r) r"
}

is_in_unit() {
	while read -r group; do
		case $group/ in */"$unit"/*) return 0 ;; esac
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
		! is_in_unit "$SERVER_PID" || return 0
	done
	return 1
}

# A server that has no free connection is still up. Failing its check would make the load balancer
# drop every session, so its role is taken from its processes: only a primary has a WAL writer.
read_role_from_processes() {
	"$bin_dir/pg_isready" -q -t 1 -h "$socket_dir" -p "$port" -U "$role" -d postgres </dev/null 2>/dev/null ||
		fail 'PostgreSQL does not accept connections'
	if find_process walwriter; then
		ROLE=primary
	elif find_process walreceiver; then
		ROLE=replica HAS_STREAMED=t
	else
		fail 'PostgreSQL refused the connection of the health check'
	fi
}

# A new connection costs more than all the rest, so a query's result is reused for CACHE_S, as long as
# the process that goes with the role exists. A primary's WAL writer ends when the server stops or
# crashes, and a standby's startup process also ends when it is promoted.
read_role_from_cache() {
	read -r queried_s cached_role SERVER_PID <"$cache_file" || return 1
	[ "$NOW_S" -lt "$((queried_s + CACHE_S))" ] || return 1
	title=''
	read -r title <"/proc/$SERVER_PID/cmdline"
	case $cached_role:$title in
	primary:postgres:*' walwriter'* | replica:postgres:*' startup'*) ;;
	*) return 1 ;;
	esac
	is_in_unit "$SERVER_PID" && ROLE=$cached_role HAS_STREAMED=t
} 2>/dev/null

# Set ROLE, HAS_STREAMED and SERVER_PID. If the check needs it, set RECEIVER to the receiver's row.
read_local_server() {
	RECEIVER=''
	set -- -c "$ROLE_QUERY"
	case $MAX_BYTES$MAX_MS:$CHECK in
	*:primary | *:health | :replica | :read-only) needs_receiver=no ;;
	*) needs_receiver=yes && receiver_query && set -- "$@" -c "$RECEIVER_QUERY" ;;
	esac
	read -r NOW_S _ </proc/uptime
	NOW_S=${NOW_S%.*}
	if read_role_from_cache && [ "$ROLE:$needs_receiver" != replica:yes ]; then return; fi
	ROLE=unknown
	if ! rows=$(query "$socket_dir" "$port" "$@" </dev/null); then
		read_role_from_processes
		return
	fi
	case $rows in *"$LF"*) RECEIVER=${rows#*"$LF"} ;; esac
	IFS='|'
	# shellcheck disable=SC2086 # split the row into columns
	set -- ${rows%%"$LF"*}
	unset IFS
	ROLE=replica HAS_STREAMED=${2-} SERVER_PID=${3:-0}
	[ "${1-}" != f ] || ROLE=primary HAS_STREAMED=t
	[ "$HAS_STREAMED" != t ] || { echo "$NOW_S $ROLE $SERVER_PID" >"$cache_file"; } 2>/dev/null
}

# Only a server that was started through the start gate cannot be a replaced primary.
check_primary() {
	[ -e "$gate_file" ] || fail 'the start gate is not installed; run failoverd setup again'
	[ "$SERVER_PID" != 0 ] || fail 'PostgreSQL is starting or stopping'
	is_in_unit "$SERVER_PID" || fail 'PostgreSQL was started outside its systemd unit, which bypasses the start gate'
	pass
}

# Set UPSTREAM_LSN and SYNCHRONOUS, or fail the check. The standby's row is identified by its address
# and its application_name. NAME_HEX is the receiver's conninfo from that name onwards, in hexadecimal
# so that it needs no quoting.
read_upstream() {
	row=$(query "$SENDER_HOST" "$SENDER_PORT" -c "
select case when not pg_is_in_recovery() then pg_current_wal_flush_lsn()
            else (select flushed_lsn from pg_stat_get_wal_receiver()) end - '0/0',
       bool_or(w.sync_state in ('sync', 'quorum'))
  from pg_stat_get_wal_senders() w, pg_stat_get_activity(w.pid) a
 where a.client_addr is not distinct from inet_client_addr()
   and starts_with(convert_from(decode('$NAME_HEX', 'hex'), 'UTF8'), a.application_name || ' ')
" </dev/null) || fail 'the upstream server does not answer'
	UPSTREAM_LSN=${row%|*} SYNCHRONOUS=${row#*|}
	[ -n "$UPSTREAM_LSN" ] || fail 'the upstream server is a standby that is not streaming'
	[ -n "$SYNCHRONOUS" ] || fail 'the upstream server does not list this standby'
}

check_standby() {
	[ "$HAS_STREAMED" = t ] || fail 'this standby has not streamed since it started'
	[ ! -e "$drain_file" ] || fail 'this standby has been taken out of the read pools'
	[ "$TAGGED" = no ] || fail 'failoverd has no tags'
	case $MAX_BYTES$MAX_MS:$CHECK in :replica | :read-only) pass ;; esac
	[ -n "$RECEIVER" ] || fail 'this standby is not streaming'
	IFS='|'
	# shellcheck disable=SC2086 # split the row into columns
	set -- $RECEIVER
	unset IFS
	lag_bytes=$1 lag_ms=$2 silence_ms=$3 replayed=$4 SENDER_PORT=$5 SENDER_HOST=$6 NAME_HEX=${7-}
	check_lag
	# An idle upstream and a broken network both look like silence, so the upstream is asked.
	case $CHECK in
	*sync) ;;
	*) [ "$silence_ms" -gt "${MAX_MS:-$SILENCE_MS}" ] || pass ;;
	esac
	read_upstream
	if [ "$silence_ms" -gt "${MAX_MS:-$SILENCE_MS}" ] && [ "$UPSTREAM_LSN" -gt "$replayed" ]; then
		lag_bytes=$((UPSTREAM_LSN - replayed)) lag_ms=$silence_ms
		check_lag
	fi
	case $CHECK:$SYNCHRONOUS in
	async:t) fail 'this standby is synchronous' ;;
	sync:f | read-only-sync:f) fail 'this standby is asynchronous' ;;
	esac
	pass
}

check_lag() {
	[ -z "$MAX_BYTES" ] || [ "$lag_bytes" -le "$MAX_BYTES" ] || fail "the lag is $lag_bytes bytes"
	[ -n "$MAX_MS" ] || return 0
	[ -n "$lag_ms" ] || fail 'the lag is unknown'
	[ "$lag_ms" -le "$MAX_MS" ] || fail "the lag is $lag_ms ms"
}

read_request
parse_request
read_local_server
case $ROLE:$CHECK in
*:health) pass ;;
primary:primary | primary:read-only*) check_primary ;;
primary:*) fail 'this node is the primary' ;;
replica:primary) fail 'this node is a standby' ;;
*) check_standby ;;
esac
