#!/bin/sh
# Definitions shared by all verbs. Arguments arrive as shell assignments (FD_<name>) before this
# text, never on a command line, because some are secrets. The reply consists of key=value lines and
# ends with the nonce. Functions return their results in upper-case variables.
set -uf
export LC_ALL=C
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export PATH
umask 077
# Before version 5.1, bash writes each here-document to a file in TMPDIR, whose disk may be full.
[ -z "${BASH_VERSION-}" ] || for TMPDIR in /dev/shm /tmp /var/tmp "${HOME-}"; do
	true 2>/dev/null <<END && break
room
END
done
# Ignore login settings that could point psql at another server or change its output.
unset PGHOST PGHOSTADDR PGPORT PGUSER PGDATABASE PGPASSWORD PGPASSFILE PGSERVICE PGSERVICEFILE PGSYSCONFDIR \
	PGOPTIONS PGSSLMODE PGSSLNEGOTIATION PGGSSENCMODE PGREQUIREAUTH PGREQUIREPEER PGREQUIRESSL PGCHANNELBINDING \
	PGMINPROTOCOLVERSION PGMAXPROTOCOLVERSION PGTARGETSESSIONATTRS PGLOADBALANCEHOSTS PGCLIENTENCODING PGTZ \
	PGDATESTYLE PGGEQO PGDATA PSQLRC PG_COLOR LANGUAGE 2>/dev/null

: "${FD_verb=}" "${FD_nonce=}" "${FD_data_dir=}" "${FD_bin_dir=}" "${FD_port=}"
: "${FD_system_identifier=}" "${FD_socket_dir=}" "${FD_superuser=postgres}" "${FD_become=}"
: "${FD_service=}" "${FD_state_dir=}" "${FD_owner=}" "${FD_epoch=}" "${FD_incident=}" "${FD_boot_id=}"
: "${FD_claim=}" "${FD_expires=}" "${FD_mode=}" "${FD_fast_seconds=5}" "${FD_host=}" "${FD_server_log=}" "${FD_since=}" "${FD_seconds=1}"
: "${FD_debian_cluster=}" "${FD_unrelated_managers=}" "${FD_start_command=}" "${FD_stop_command=}" "${FD_command_seconds=10}"
: "${FD_immediate_seconds=2}" "${FD_start_seconds=60}"
: "${FD_timeline=}" "${FD_start=}" "${FD_until=}"
: "${FD_slots=}" "${FD_inherited=}" "${FD_segments=}" "${FD_pids=}" "${FD_names_b64=}" "${FD_forgotten=}"
: "${FD_count=}" "${FD_inline=}" "${FD_packer=}" "${FD_free_space=}" "${FD_explain_stall=}" "${FD_safeguards=}"
: "${FD_explain_silence=}"
: "${FD_arming=}" "${FD_sent=}" "${FD_ttl=}" "${FD_hold=}" "${FD_program=}"
: "${FD_peers=}" "${FD_witnesses=}" "${FD_role=}" "${FD_restarts=}"
: "${FD_source=}" "${FD_method=auto}" "${FD_history=}" "${FD_timeline=}" "${FD_slot=}" "${FD_total=}" "${FD_tablespaces=0}"
: "${FD_limit=3600}" "${FD_source_conninfo=}" "${FD_secret_passfile=}" "${FD_secret_settings=}" "${FD_forward=}"
: "${FD_request=}" "${FD_stall=600}" "${FD_rate=}" "${FD_in_place=}" "${FD_again=}" "${FD_restore=}" "${FD_copy_command=}"
: "${FD_copy_from=}" "${FD_copy_conninfo=}" "${FD_locations=}" "${FD_wal_location=}" "${FD_behind=}" "${FD_shutdown=}"
: "${FD_taken_from=}" "${FD_subscriptions=}"
: "${FD_file=}" "${FD_lines=}" "${FD_address=}" "${FD_interface=}" "${FD_root=}" "${FD_ask=yes}"
: "${FD_secret_logins=}" "${FD_certificates=}" "${FD_consumers=}" "${FD_tools_stamp=}" "${FD_pages=}" "${FD_oldest_wal=}"

EXIT_WRONG_CLUSTER=10
EXIT_NOT_DONE=11
EXIT_NO_DATA_DIR=12
EXIT_ALIVE=13
EXIT_STALE_EPOCH=14
EXIT_EXPIRED=15
EXIT_CANNOT=16
EXIT_FOREIGN_GUARD=17
EXIT_OTHER_MANAGER=18

LINE_END='
'

# say KEY VALUE...: print key=value lines. Each call becomes a separate network packet, so print
# related values in one call.
say() { printf '%s=%s\n' "$@"; }

# finish STATUS VERDICT REASON: end the reply and exit. Do not call this inside $(...), where it
# would only exit the subshell.
finish() {
	if [ -z "$3" ]; then say verdict "$2" nonce "$FD_nonce"; else say verdict "$2" reason "$3" nonce "$FD_nonce"; fi
	exit "$1"
}

not_done() { finish "$EXIT_NOT_DONE" "$1" "$2"; }

first_line() { printf '%s\n' "${1%%"$LINE_END"*}"; }

cannot() { finish "$EXIT_CANNOT" cannot "$1"; }

need() {
	for tool in "$@"; do
		command -v "$tool" >/dev/null 2>&1 || cannot "$tool is missing on this host"
	done
}

is_number() {
	case $1 in '' | *[!0-9]*) return 1 ;; esac
}

say begin "$FD_nonce" # the daemon ignores any login shell output before this line
cd / || cannot "cannot change to the root directory"
[ "$FD_verb" = installation ] || is_number "$FD_port" || cannot "internal error: the daemon's request has no port"
is_number "$FD_fast_seconds" || cannot "the argument fast_seconds is not a number"
need timeout readlink stat sed id grep head tr sleep

# Set ME to our user ID. Read it from /proc, because starting `id` would slow down a failover.
while read -r key value _; do
	case $key in Uid:) ME=$value && break ;; esac # stop early: each byte costs a system call
done </proc/self/status
is_number "${ME=}" || cannot "cannot read the user ID from /proc"

# Set BOOT_ID, and set UPTIME to the seconds since boot in the format of /proc/uptime.
read_boot() {
	{ read -r BOOT_ID </proc/sys/kernel/random/boot_id && read -r UPTIME _ </proc/uptime; } 2>/dev/null ||
		cannot "cannot read the boot ID or the uptime from /proc"
}

# read_keys KEY:NAME...: read KEY=VALUE lines from standard input, and store the value of each KEY
# in the variable NAME.
read_keys() {
	while IFS='=' read -r key value; do
		for field in "$@"; do [ "${field%:*}" != "$key" ] || eval "${field#*:}=\$value"; done
	done
}

# Report the values from read_boot. The daemon uses them to compute when an action expires.
say_boot() { say boot_id "$BOOT_ID" uptime "$UPTIME"; }

# centiseconds SECONDS: convert seconds with two decimals, as in /proc/uptime, and set NUMBER.
# Leading zeros are removed, because the shell would read the number as octal.
centiseconds() {
	NUMBER=${1%.*}${1#*.}
	while :; do
		case $NUMBER in 0?*) NUMBER=${NUMBER#0} ;; *) return 0 ;; esac
	done
}

# Set NOW to the centiseconds since boot.
read_now() {
	read -r NOW _ </proc/uptime
	centiseconds "$NOW"
	NOW=$NUMBER
}

# wait_for CENTISECONDS PAUSE COMMAND...: retry COMMAND until it succeeds. Fail on timeout.
wait_for() {
	read_now
	wait_until=$((NOW + $1)) pause=$2
	shift 2
	until "$@"; do
		read_now
		[ "$NOW" -lt "$wait_until" ] || return 1
		sleep "$pause"
	done
}

# lock_within SECONDS DESCRIPTOR: lock an open file, or fail on timeout. BusyBox's flock cannot wait
# for a limited time, so it is retried instead. On NFS, a regular file must be open for writing.
# Source: flock(2).
lock_within() {
	flock -w "$1" "$2" 2>/dev/null && return
	flock --help 2>&1 | grep -q BusyBox && (wait_for "${1}00" 0.02 flock -n "$2")
}

# is_multi_call NAME: succeed if the utility is part of one large program, such as BusyBox or uutils.
# shellcheck disable=SC3013 # every supported shell has -ef
is_multi_call() { [ -L "/usr/bin/$1" ] || [ -L "/usr/local/bin/$1" ] || [ "/usr/bin/$1" -ef /bin/busybox ]; }

# portable_timeout -k GRACE SECONDS COMMAND...: run the `timeout` of BusyBox or uutils, and return
# 124 if time ran out. They return 143 or 125 then, but also for other reasons.
#
# BusyBox leaves a process behind for up to a second, which must not inherit our locks (descriptors 8
# and 9). The subshell holds them instead, for exactly as long as the command runs.
portable_timeout() {
	(
		read_now
		began=$NOW
		command timeout "$@" 8<&- 9<&-
		status=$?
		case $status in 125 | 143) ;; *) exit "$status" ;; esac
		[ "$1" != -k ] || shift 2
		case $1 in *.*) fraction=${1#*.}00 ;; *) fraction=00 ;; esac
		centiseconds "${1%.*}.${fraction%"${fraction#??}"}"
		limit=$NUMBER
		read_now
		[ $((NOW - began)) -lt "$limit" ] || exit 124
		exit "$status"
	)
}

# Ubuntu installs GNU timeout as gnutimeout. Its default, from uutils, adds up to 100 ms to each call.
if command -v gnutimeout >/dev/null 2>&1; then
	timeout() { gnutimeout "$@"; }
elif is_multi_call timeout; then
	timeout() { portable_timeout "$@"; }
fi

# Settings for our SQL sessions, overriding the defaults of the role, the database and the server.
# The search path allows only built-in functions and operators, because any user could have created
# others with the same names. The rest makes a statement parse and run the same way on every server.
SESSION='-c search_path=pg_catalog,pg_temp -c client_min_messages=error -c standard_conforming_strings=on'
SESSION="$SESSION -c default_transaction_isolation=read\\\\ committed -c default_transaction_read_only=off"
# Routine work waits for no lock.
case $FD_verb in status | server_status | readiness | describe | rehearse) LOCK_TIMEOUT_MS=50 ;; *) LOCK_TIMEOUT_MS=0 ;; esac
SESSION="$SESSION -c idle_in_transaction_session_timeout=0 -c lock_timeout=$LOCK_TIMEOUT_MS"
# These settings are applied conditionally: some versions lack them, and some need a superuser.
SET_SESSION="select count(set_config(name, value, false)) as own from (values ('transaction_timeout', '0'),
	('idle_session_timeout', '0'), ('lc_messages', 'C')) as own(name, value) where current_setting(name, true) is not null
	and (name <> 'lc_messages' or current_setting('is_superuser') = 'on') \\gset"

# Set NO_TRIGGERS to the option that skips login event triggers, which exist from version 17. One that
# writes would wait for a synchronous standby before any SET could run.
choose_trigger_option() {
	NO_TRIGGERS=
	{ read -r server_major <"$FD_data_dir/PG_VERSION" && [ "$server_major" -ge 17 ]; } 2>/dev/null || return 0
	NO_TRIGGERS='-c event_triggers=off'
}

# run_psql PREFIX SECONDS ARGUMENT...: run psql as the data directory's owner over the Unix socket.
# PREFIX is a wrapper command such as `timeout`. SECONDS is the statement timeout; 0 disables it.
run_psql() {
	choose_trigger_option
	words=$1 session="dbname=postgres application_name=failoverd-host connect_timeout=${CONNECT_SECONDS:-2} options='$SESSION $NO_TRIGGERS -c statement_timeout=${2}s'"
	shift 2
	# shellcheck disable=SC2086 # split the command prefix into words
	$words $FD_become "$FD_bin_dir/psql" -X -q -A -t -h "$FD_socket_dir" -p "$FD_port" -U "$FD_superuser" -d "$session" "$@"
}

# sql [SECONDS]: run the SQL on standard input, for at most 10 s by default. Print only the result
# rows, followed by psql's error output on failure. Fail if the server on that port has a different
# system identifier than the data directory.
sql() {
	limit=${1:-10}
	await_earlier_login "$limit" || return 124
	{
		complaints=$({
			printf "%s\nselect case when '%s' not in ('', system_identifier::text)
				then (system_identifier || ', another cluster, answers on this port')::int end
				from pg_control_system() \\\\gset stranger_\n" "$SET_SESSION" "${SYSTEM_IDENTIFIER-}"
			cat
		} | run_psql "timeout -k 1 $limit" "$limit" -v ON_ERROR_STOP=1 -f - 2>&1 >&5 5>&-)
	} 5>&1
	answered=$?
	note_login_result "$answered" "$complaints"
	[ "$answered" = 0 ] || printf '%s\n' "${complaints:-psql: error: no answer within $limit s}"
	return "$answered"
}

# query VERDICT SQL: run SQL and store its output in `output`. On failure, exit with VERDICT.
query() { output=$(printf '%s\n' "$2" | sql 10) || not_done "$1" "$(complaint "$output")"; }

# complaint TEXT: print the first error in the output of `sql`, or else its last line.
complaint() {
	output=$(printf '%s\n' "$1" | grep -m 1 -E '^psql:.*(ERROR|FATAL|error)') || output=$(printf '%s\n' "$1" | tail -n 1)
	case $output in 'psql:<stdin>:'* | 'psql: '*) output=${output#*: } ;; esac
	printf 'psql: %s' "$output"
}
