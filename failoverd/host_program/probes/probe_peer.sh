# Probe a server from this host, with at most one login in flight (rule 35).
#
# Killing a client frees nothing on a server whose logins hang. So pg_isready runs in the background
# for as long as the server takes, and later callers wait for the same answer. It holds the lock on a
# file, which says `-` until it is replaced by the exit status: 0 (accepting), 1 (rejecting), 2 (no
# connection) or 3 (no attempt).

# pg_isready sends no password, and any refusal is an answer. A handshake would cost a busy server far
# more, and libpq would repeat the refused attempt without it.
WITHOUT_ENCRYPTION='sslmode=disable gssencmode=disable'

# name_login_probe HOST: set LOGIN_PROBE to that file. An empty HOST means the Unix socket.
name_login_probe() { LOGIN_PROBE=/dev/shm/failoverd-logins.$ME/${1##*/}.$FD_port; }

# start_login_probe HOST SECONDS: start the probe. Return 1 if one is in flight, and 2 if the file
# cannot be used. If the other host acknowledges nothing for that long, the probe ends.
start_login_probe() {
	{ [ -d "${LOGIN_PROBE%/*}" ] || mkdir -m 700 "${LOGIN_PROBE%/*}"; } 2>/dev/null
	# shellcheck disable=SC3067 # dash, bash, ksh and busybox have -O
	[ -O "${LOGIN_PROBE%/*}" ] && [ ! -L "${LOGIN_PROBE%/*}" ] && command -v flock >/dev/null || return 2
	(
		command exec 7<>"$LOGIN_PROBE" || exit 2
		flock -n 7 || exit 1
		echo - >&7 || exit 2
		centiseconds "$2"
		{
			"$FD_bin_dir/pg_isready" -q -t 0 -h "${1:-$FD_socket_dir}" -p "$FD_port" \
				-d "$WITHOUT_ENCRYPTION keepalives_idle=1 keepalives_interval=1 tcp_user_timeout=$((NUMBER * 10 + 500))"
			echo "$?" 1<>"$LOGIN_PROBE"
		} </dev/null >/dev/null 3<&- 4>&- 5>&- 6>&- 8<&- 9<&- &
	) 2>/dev/null
}

# await_login_probe SECONDS: set LOGIN_STATUS once no probe is in flight. Fail after that time.
await_login_probe() {
	{ wait_for_lock "$1" 7 && read -r LOGIN_STATUS <&7; } 7<>"$LOGIN_PROBE"
}

# wait_for_lock SECONDS DESCRIPTOR: like lock_within, for seconds with two decimals.
wait_for_lock() {
	flock -s -w "$1" "$2" 2>/dev/null && return
	is_multi_call flock && centiseconds "$1" && (wait_for "$NUMBER" 0.02 flock -s -n "$2")
}

# Succeed unless an earlier login on the Unix socket is unanswered, and stays so for as long as a new
# one would be given. Fail like psql then. The steps of a failover always try.
await_earlier_login() {
	case $FD_verb in stop | freeze | promote) return 0 ;; esac
	name_login_probe ''
	{ read -r LOGIN_STATUS <"$LOGIN_PROBE"; } 2>/dev/null && [ "$LOGIN_STATUS" = - ] || return 0
	case $1 in 0.*) await_login_probe 0.30 ;; *) await_login_probe 2.00 ;; esac && return 0
	say_timed_out
	echo 'psql: error: timeout expired while an earlier login was unanswered'
	return 1
}

# note_login_result STATUS OUTPUT: after psql has timed out, leave a probe that ends with the stall.
note_login_result() {
	case $1:$2 in 124:* | 137:* | 2:*'timeout expired'*) name_login_probe '' && start_login_probe '' 1.00 ;; esac
	case $2 in *'lock timeout'*) say_timed_out ;; esac
	return 0
}

verb_reach() {
	[ -x "$FD_bin_dir/pg_isready" ] || cannot "$FD_bin_dir/pg_isready is missing on this host"
	case $FD_seconds in *.*) fraction=${FD_seconds#*.}00 ;; *) fraction=00 ;; esac
	reach_seconds=${FD_seconds%.*}.${fraction%"${fraction#??}"}
	centiseconds "$reach_seconds"
	reach_left=$NUMBER
	read_now
	reach_until=$((NOW + reach_left))
	name_login_probe "$FD_host"
	while :; do
		start_login_probe "$FD_host" "$reach_seconds"
		probe_state=$?
		if [ "$probe_state" = 2 ]; then probe_alone; else await_login_probe "$((reach_left / 100)).$((reach_left / 10 % 10))$((reach_left % 10))" || LOGIN_STATUS=124; fi
		# An earlier caller's probe may have failed for a cause that has ended since.
		case $probe_state:$LOGIN_STATUS in 1:2 | 1:-) ;; *) break ;; esac
		read_now
		reach_left=$((reach_until - NOW)) LOGIN_STATUS=124
		[ "$reach_left" -gt 0 ] || break
	done
	case $LOGIN_STATUS in
	0) say answer accepting ;;
	1) say answer rejecting ;;
	2) say answer nobody ;;
	124 | 137) say answer no_response ;;
	*) cannot "pg_isready did not attempt a connection" ;;
	esac
	finish 0 tried ""
}

# Our timeout is shorter than pg_isready's, so that status 2 means a connection that failed outright.
probe_alone() {
	timeout -k 1 "$FD_seconds" "$FD_bin_dir/pg_isready" -q -t "$((${FD_seconds%.*} + 3))" -h "${FD_host:-$FD_socket_dir}" -p "$FD_port" \
		-d "$WITHOUT_ENCRYPTION"
	LOGIN_STATUS=$?
}
