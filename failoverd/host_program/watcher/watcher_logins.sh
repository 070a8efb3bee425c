# Keep the watcher from filling a peer whose logins hang, for example behind a lock on pg_authid.
#
# Killing psql frees nothing on the server. So a psql that waits for the server outlives its time
# limit, and the watcher starts no other login on that peer meanwhile. A psql that waits for the
# network holds nothing back, because after an outage a new login succeeds sooner than TCP retransmits.
#
# Each psql has the file $RUN/login.PEER open as descriptor 5, by which it is found.

# count_waiting /proc/PID...: print how many connections of these processes wait for their server. Its
# host has acknowledged all that was sent, and at most one keepalive is on its way. Source: proc(5).
count_waiting() {
	sockets=$(for client in "$@"; do ls -l "$client/fd"; done 2>/dev/null | sed -n 's/.*socket:\[\([0-9]*\)\]$/\1/p' | tr '\n' '|')
	cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | grep -c -E " 01 0{8}:0{8} [^ ]+ [^ ]+ +[0-9]+ +[01] (${sockets}none) "
}

# Succeed unless a login waits on that peer. If the lease is about to end, a second one is allowed,
# because only the first one's process may be stuck.
has_room_for_login() {
	login_file=$RUN/login.$1 most_logins=1
	if is_suspended || { [ "$PHASE" = armed ] && [ "$((DEADLINE - NOW))" -le "$OVERSLEPT_GRACE" ]; }; then most_logins=2; fi
	set +f --
	for descriptor in /proc/[0-9]*/fd/5; do
		[ "$HAS_ANSWERED $descriptor" != "yes /proc/$WITNESS_PSQL/fd/5" ] || continue
		# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
		[ ! "$descriptor" -ef "$login_file" ] || set -- "$@" "${descriptor%/fd/5}"
	done
	set -f
	[ "$#" -lt "$most_logins" ] || [ "$(count_waiting "$@")" -lt "$most_logins" ]
}

# may_log_in NAME. A healthy login also waits for the server, but only for a moment.
may_log_in() { has_room_for_login "$1" || { sleep 0.2 && has_room_for_login "$1"; }; }

exec_marked() {
	! { true >>"$RUN/login.$ASKED_PEER"; } 2>/dev/null || exec "$@" 5<"$RUN/login.$ASKED_PEER"
	exec "$@"
}

exec_peer_session() { may_log_in "$ASKED_PEER" && exec_marked "$@"; }

# abandon_login PID: kill a psql whose time is up, unless it waits for the server.
abandon_login() { [ "$(count_waiting "/proc/$1")" != 0 ] || kill -KILL "$1" 2>/dev/null; }

# run_peer_command COMMAND...: run psql, and wait ASK_SECONDS for its output. After that, nobody reads
# the output, so a late answer grants nothing. A late login notices that, and drops no slot.
run_peer_command() {
	may_log_in "$ASKED_PEER" || return 1
	for word in "$@"; do
		shift
		# shellcheck disable=SC2016 # psql's shell expands it
		case $word in DROP_*) set -- "$@" '\! trap "" PIPE; echo || kill -KILL $PPID' -c ;; esac
		set -- "$@" "$word"
	done
	# shellcheck disable=SC2086 # split the command prefix into words
	psql_output=$(
		{
			{ read -r pid _ </proc/self/stat && printf '%s;' "$pid" && exec_marked $ASK_PREFIX "$@" -c '\echo failed=:ERROR'; } 2>&1 &
		} | timeout -k 1 "$ASK_SECONDS" cat
	) || { abandon_login "${psql_output%%;*}"; return 1; }
	psql_output=${psql_output#*;}
	printf '%s\n' "${psql_output%"$LINE_END"failed=*}"
	[ "${psql_output##*"$LINE_END"}" = failed=false ]
}
