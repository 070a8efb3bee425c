# What the watcher does while the lease is expired: it kills any server that may accept writes.

# titles_match OPTION... PATTERN: run grep on the titles of the server's processes.
titles_match() {
	titles=''
	each_process add_title
	# shellcheck disable=SC2086 # one file per word
	grep -s -a -E "$@" /dev/null $titles
}

has_walwriter() { titles_match -q '^postgres: (.*: )?walwriter'; }

# The first kill loads no program and reads no file, because any disk may be hung.
keep_down() {
	kill_known_primary
	close_session
	close_witness_session
	SCAN_FAILED=no
	scan
	[ "$SCAN_FAILED" = no ] || scan_without_forking
	if [ -n "$PROCESSES" ] && { { has_just_expired && has_walwriter; } || may_accept_writes; }; then kill_scanned; fi
	# Without a start gate, only a guard keeps the server from starting again as a primary.
	[ "$MODE" = bare ] && [ "$DEADLINE" != 0 ] && [ "$((NOW - GUARDED))" -ge 100 ] || return 0
	GUARDED=$NOW
	in_background guard_without_gate
}

# Later, the server in this directory may belong to another cluster.
has_just_expired() { [ "$KILLED" = 0 ] && [ "$((NOW - DEADLINE))" -le 200 ]; }

# Prefer the server of the watcher's own session, because on an overloaded host a search takes seconds.
# The postmaster is suspended, so that it adds no child, and dies last, as kill_processes explains.
kill_known_primary() {
	read_backend || { has_just_expired && find_primary_process; } || return 0
	if ! { signal_postmaster STOP "$PARENT" && read_children "$PARENT"; }; then
		scan_without_forking # The kernel does not list children, or the postmaster has died.
		kill_scanned
		return
	fi
	# shellcheck disable=SC2086 # one word per process
	kill -KILL $CHILDREN "$PARENT" 2>/dev/null
	note_kill
}

# If only the backends of a dead postmaster are left, the server has crashed, and the switch has not
# stopped it. The daemon would otherwise restart it instead of replacing it.
kill_scanned() {
	kill_processes
	{ each_process has_no_parent_in_scan && ! find_postmaster; } || note_kill # It may have no child yet.
}

has_no_parent_in_scan() { ! is_in_scan "$3"; }

# Only a primary has a WAL writer. A crash recovery ends as a primary too, even if a guard was
# written after it had begun.
find_primary_process() {
	! find_titled walwriter || return 0
	[ ! -e "$DATA/recovery.signal" ] || return 1
	{ [ ! -e "$DATA/standby.signal" ] || [ -e "$DATA/failoverd.guard" ] || [ -L "$DATA/failoverd.guard" ]; } && find_titled startup
}

# find_titled NAME: find such a process of the server with builtins, and set STATE and PARENT. Any
# process of the server matches an empty name.
find_titled() {
	! has_title "$TITLED" "$1" || return 0
	set +f
	for TITLED in /proc/[0-9]*; do
		! has_title "$TITLED" "$1" || { set -f && return 0; }
	done
	set -f
	return 1
}

# The name comes first, because another program's working directory may be on a hung mount.
is_server_process() {
	{ read -r name <"$1/comm"; } 2>/dev/null || return 1
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	case $name in postgres | postmaster) [ "$1/cwd" -ef "$DATA" ] ;; *) return 1 ;; esac
}

has_title() {
	is_server_process "$1" || return 1
	title=''
	{ read -r title <"$1/cmdline"; } 2>/dev/null
	case $title in "postgres: $2"* | "postgres: "*": $2"*) read_stat "$1" ;; *) return 1 ;; esac
}

# The full scan also finds a server that has no children yet, or whose directory cannot be read.
server_runs() { find_titled '' || { scan && [ -n "$PROCESSES" ]; }; }

# surrender EPOCH ID TIME: end the lease now, and void every renewal up to that time. The daemon has
# frozen the witnesses and stopped renewing, so the lease would expire anyway (rule 21h).
surrender() {
	is_armed_phase "$PHASE" && [ "$2" = "$ID" ] && [ "$1" -ge "$EPOCH" ] || return 0
	[ "$3" -ge "$RENEWED" ] && [ "$3" -le "$NOW" ] || return 0
	! is_recent "$PASSED" || return 0 # A start may be under way, with a permit that is still valid.
	RENEWED=$3 PHASE=expired
	[ "$DEADLINE" -le "$NOW" ] || DEADLINE=$NOW
	keep_down
	! is_suspended || continue_server
	[ "$WANTS_START" = no ] || want_start # The peers may have vouched for a start before their freeze.
}

read_children() {
	CHILDREN=''
	{ read -r CHILDREN <"/proc/$1/task/$1/children"; } 2>/dev/null
	[ -n "$CHILDREN" ]
}

# signal_postmaster SIGNAL PID: fail if that process does not belong to this server.
# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
signal_postmaster() { [ "/proc/$2/cwd" -ef "$DATA" ] && kill -"$1" "$2" 2>/dev/null; }

note_kill() {
	hint=" To override that, start the server and follow the start gate's message."
	[ -z "${OVERRIDE_COMMAND-}" ] || hint=" If you are sure that no other node was promoted, run: $OVERRIDE_COMMAND"
	[ "$MODE" != bare ] || hint=
	[ "$((NOW - KILLED))" -lt 100 ] || report "stopped PostgreSQL, because neither failoverd nor a standby vouches for this primary.$hint"
	KILLED=$NOW
	want_start
}

may_accept_writes() {
	[ "$SCAN_FAILED" = no ] || { [ ! -e "$DATA/standby.signal" ] && return; }
	is_same_cluster || [ ! -s "$DATA/global/pg_control" ] || return 1
	! has_walwriter || return 0
	read_pid_file
	read_guard
	# A node that was made a standby by hand may be promoted later.
	[ "$GUARD" != foreign ] || ! titles_match -q '^postgres: (.*: )?startup' || in_background forget_lease
	# A server that started before the guard has not seen it.
	{ [ "$GUARD" = none ] || { [ "$GUARD" = ours ] && ! started_after_guard; }; } && [ ! -e "$DATA/recovery.signal" ] || return 1
	case $PID_FILE_PID in -*) return 1 ;; esac # a single-user backend, which has no clients
	! is_finishing_shutdown
}

# Succeed if a clean shutdown has ended all sessions, and only has its last WAL left to send.
is_finishing_shutdown() {
	[ "$PID_FILE_STATUS" = stopping ] && is_in_scan "$PID_FILE_PID" &&
		[ "$(titles_match -L '^postgres: (.*: )?(checkpointer|walsender|archiver|logger|stats collector|io worker)' | grep -c /proc)" = 1 ]
}

guard_without_gate() {
	[ ! -e "$DATA/standby.signal" ] && is_same_cluster || return 0
	FD_epoch=$EPOCH FD_incident=dead_man
	find_data_dir
	lay_guard || return 0
	[ -L "$DATA/failoverd.guard" ] || { echo laid_by=dead_man >>"$DATA/failoverd.guard" && sync "$DATA/failoverd.guard"; }
}

scan_without_forking() {
	PROCESSES=''
	set +f
	for process in /proc/[0-9]*; do
		! { is_server_process "$process" && read_stat "$process"; } || add_process "$process"
	done
	set -f
}

# The shell exits if it cannot fork, and its successor may not be able to start. So hold the lease
# with builtins until it ends, or until a renewal shows that the daemon is there to notice the loss.
last_resort() {
	read_now
	failed_at=$NOW
	! is_suspended || [ "$PHASE" = expired ] || continue_server
	while [ "$PHASE" = armed ] && [ "$NOW" -lt "$DEADLINE" ]; do
		[ "$RENEWED" -le "$failed_at" ] || return 0
		has_ended "$PSQL" "$QUERIES" || [ "$((NOW - SENT))" -lt 45 ] || send_heartbeat
		emit drained
		while read -r event first second third _ <&6 && [ "$event" != drained ]; do
			read_now
			case $event in renews) renew "$first" "$second" ;; renews_for) renew "$first" "$second" "$third" ;; esac
		done
		read_now
	done
	is_armed_phase "$PHASE" && [ ! -e "$DATA/standby.signal" ] || return 0
	scan_without_forking
	kill_processes
}
