# The state that the verbs share with the watcher (watcher.sh).
#
# LEASE is a durable directory for each data directory. It contains:
#   record     shell assignments: the confirmed primary's timeline, its peers and its server settings
#   pgpass     the password for the peers; pgpass.other holds the previous one, or setup's next one
#   restarts   exists if the watcher may restart the primary after a crash
#   armed      a link to armed.ID, which exists while the lease is armed. It holds one line:
#              ID EPOCH GRANT HOLD MODE WITNESS...
#              On a full disk, it is a copy of that file instead of a link.
#   responder  a link to a directory that the health check responder can read, if one is installed
#
# RUN is on tmpfs if possible. It needs no new space once the watcher has started:
#   events     a FIFO on which the watcher receives one event per line
#   state      the watcher's heartbeat and deadline, overwritten in place
#   disarmed   the boot and the time of the last request to disarm, if there was room for it

BEAT_LIMIT=250 # centiseconds; an armed watcher writes its state every second
NEXT_WATCHER_WITHIN=3000 # how long systemd may take to restart the watcher on a starved host

# Set LEASE, and WATCHER_UID to the user that the watcher runs as. That user owns the state
# directory, because the watcher executes the record. AS_WATCHER is the prefix that switches to it.
find_lease() {
	find_host_state
	LEASE=$HOST_STATE/lease$DATA WATCHER_UID=$ME AS_WATCHER=''
	[ "$ME" != 0 ] || WATCHER_UID=$(stat -c %u "$HOST_STATE" 2>/dev/null) || WATCHER_UID=0
	[ "$WATCHER_UID" = "$ME" ] || AS_WATCHER=$FD_become
}

# run_places COMMAND: call COMMAND with each possible parent of RUN, until it succeeds.
run_places() { "$1" "/dev/shm/failoverd-lease.$WATCHER_UID" || "$1" "$HOST_STATE/run"; }

is_private() {
	[ -d "$1" ] && [ ! -L "$1" ] || return 1
	# shellcheck disable=SC3067 # dash, bash, ksh and busybox have -O
	if [ "$WATCHER_UID" = "$ME" ]; then [ -O "$1" ]; else [ "$(stat -c %u "$1")" = "$WATCHER_UID" ]; fi
}

# Load the watcher's state from this boot into RUN and the WATCHER_* variables. Fail if there is
# none. Call read_boot first.
read_watcher() {
	run_places read_watcher_in && return 0
	RUN='' WATCHER='' WATCHER_ID=- WATCHER_EPOCH=0 WATCHER_PHASE=none WATCHER_KILLED=0 WATCHER_SESSION=no WATCHER_UNIT=no
	return 1
}

read_watcher_in() {
	RUN=$1$DATA
	is_private "$1" && {
		read -r watcher_boot WATCHER WATCHER_BEGAN WATCHER_BEAT WATCHER_ID WATCHER_EPOCH WATCHER_PHASE WATCHER_RENEWED \
			WATCHER_DEADLINE WATCHER_KILLED WATCHER_SPARED WATCHER_SESSION WATCHER_UNIT <"$RUN/state"
	} 2>/dev/null && [ "$watcher_boot" = "$BOOT_ID" ] &&
		is_number "$WATCHER$WATCHER_BEAT$WATCHER_EPOCH$WATCHER_RENEWED$WATCHER_DEADLINE$WATCHER_KILLED"
}

# Like read_watcher, but wait for a watcher that holds its lock to write the state, which logind may
# have removed. Fail only if that watcher may be enforcing a lease unseen.
await_watcher() {
	read_watcher || ! read_armed || (flock -n 7) 2>/dev/null 7<"$LEASE" || wait_for 200 0.02 read_watcher
}

watcher_exists() { read_stat "/proc/$WATCHER" && read_started "$WATCHER" && [ "$STARTED" = "$WATCHER_BEGAN" ]; }

# Succeed if the watcher's process is running. Otherwise set WHY_NOT.
watcher_runs() {
	WHY_NOT='its watcher has not started'
	read_watcher || return 1
	WHY_NOT="its watcher, process $WATCHER, has exited"
	watcher_exists || return 1
	case $STATE in T | t) WHY_NOT="its watcher, process $WATCHER, is suspended" && return 1 ;; esac
	WHY_NOT=
}

is_armed_phase() { case $1 in armed | expired) ;; *) return 1 ;; esac; }

# send_event WORD...: pass an event to the watcher. This does not block if no watcher reads it.
send_event() { [ -p "$RUN/events" ] && printf '%s\n' "$*" 1<>"$RUN/events"; }

# Load the lease from disk into the ARMED_* variables. Fail if it is not armed.
read_armed() {
	{ read -r ARMED_ID ARMED_EPOCH ARMED_GRANT ARMED_HOLD ARMED_MODE ARMED_WITNESSES <"$LEASE/armed"; } 2>/dev/null &&
		is_number "$ARMED_EPOCH$ARMED_GRANT$ARMED_HOLD" && case $ARMED_ID in *[!0-9a-z]*) false ;; esac &&
		[ -e "$LEASE/armed.$ARMED_ID" ] && return 0
	ARMED_ID=- ARMED_EPOCH=0
	return 1
}

# Set RECORDED_TIMELINE from the first line of the record, or to 0 if this cluster has none.
read_recorded_timeline() {
	{ read -r _ recorded_cluster RECORDED_TIMELINE <"$LEASE/record"; } 2>/dev/null &&
		[ "$recorded_cluster" = "$SYSTEM_IDENTIFIER" ] && is_number "$RECORDED_TIMELINE" || RECORDED_TIMELINE=0
}

in_quotes() { printf "'%s'" "$(printf '%s' "$1" | sed "s/'/'\\\\''/g")"; }

# store NAME TEXT: replace a file in LEASE durably. An unchanged file needs no free space.
store() {
	[ ! -e "$LEASE/$1" ] || [ "$(cat "$LEASE/$1" 2>/dev/null)" != "$2" ] || return 0
	write_as "$AS_WATCHER" create_directory "$LEASE" 2>/dev/null && write_as "$AS_WATCHER" write_state_file "$LEASE/$1" "$2"
}

record_text() {
	printf '# %s %s\n' "$SYSTEM_IDENTIFIER" "$FD_timeline"
	[ -z "$AS_WATCHER" ] || FD_become=
	for name in bin_dir port system_identifier socket_dir superuser become service debian_cluster start_command \
		command_seconds start_seconds server_log unrelated_managers timeline role peers; do
		eval "value=\$FD_$name"
		case $value in *\'*) value=$(in_quotes "$value") ;; *) value="'$value'" ;; esac
		printf 'FD_%s=%s\n' "$name" "$value"
	done
}

# Record this server as the confirmed primary on FD_timeline. FD_peers has one line for each other
# node: its name and a connection string without secrets. FD_role is the daemon's SQL role.
write_record() {
	is_number "$FD_timeline" || cannot "internal error: the daemon's request has no timeline"
	read_guard
	[ "$GUARD" = none ] || not_done "$1" "$DATA contains standby.signal, so the server may not be running as a primary"
	find_lease
	rm -f "$LEASE/responder/standby"
	{ IFS= read -r stored_line <"$LEASE/pgpass"; } 2>/dev/null || stored_line=
	# A standby that lags still has the previous password.
	case $stored_line in '' | "$FD_secret_passfile") ;; *) store pgpass.other "$stored_line" || : ;; esac
	{ store pgpass "$FD_secret_passfile" && store record "$(record_text)"; } || not_done "$1" "$(unwritten "$LEASE")"
	! watcher_runs || send_event load 0
}

# A promoted standby still has the markers of the old primary's lease.
drop_own_markers() {
	echo "select pg_drop_replication_slot(slot_name) from pg_replication_slots where starts_with(slot_name, '$MARKER')" |
		sql 2 >/dev/null || :
}

verb_record() {
	may_act
	find_lease
	if [ "$FD_restarts" = yes ]; then
		store restarts yes || : # On a full disk, the record matters more.
	elif [ -e "$LEASE/restarts" ]; then
		remove_files "$LEASE/restarts" || not_done not_recorded "$(unwritten "$LEASE")"
	fi
	write_record not_recorded
	exec 9<&-
	[ -z "$FD_slots" ] || drop_own_markers
	finish 0 recorded ""
}

# release_lease [VOUCHER]: release the lease, if it is armed. After a success the watcher stops no server.
# Without a voucher, this fails while the server is suspended because its lease has ended.
# shellcheck disable=SC2120 # only the start gate names one
release_lease() {
	find_lease
	await_watcher || return 1
	if is_armed_phase "$WATCHER_PHASE" && watcher_exists; then
		send_event releases "$WATCHER_EPOCH" "$WATCHER_ID" "${1-}"
		wait_for 150 0.01 is_released
	else
		[ -n "${1-}" ] || ! awaits_next_watcher || return 1
		! read_armed || remove_files "$LEASE/armed.$ARMED_ID" 2>/dev/null || [ "$ARMED_ID $WATCHER_PHASE" = "$WATCHER_ID released" ]
	fi
}

# Succeed if a watcher has just died, and left the server suspended beyond its lease. The next one
# would continue the server if it found no lease.
awaits_next_watcher() {
	is_armed_phase "$WATCHER_PHASE" && [ -e "$RUN/suspended" ] && [ ! -s "$RUN/suspended" ] && read_now || return 1
	[ "$NOW" -ge "$WATCHER_DEADLINE" ] && [ "$((NOW - WATCHER_BEAT))" -lt "$NEXT_WATCHER_WITHIN" ]
}

is_released() { read_watcher && ! is_armed_phase "$WATCHER_PHASE"; }

# Remove the record and the lease of a server that is becoming a standby.
forget_lease() {
	find_lease
	[ -e "$LEASE/record" ] || return 0
	remove_files "$LEASE/record" "$LEASE/armed" "$LEASE/restarts"
	release_lease || :
	! watcher_runs || send_event load 0
}
