#!/bin/sh
# failoverd-start-gate: keep a primary that may have been replaced from starting.
#
# Run it before PostgreSQL starts, and start the server only if it exits with status 0. While
# failoverd has closed the gate, a server may start as a primary only with a single-use permit. That
# comes from failoverd, or from the watcher once every other node has answered as a standby. Standbys
# and restores always pass. With --watch, this script is the watcher, and with --shutdown it
# announces the host's shutdown. See docs/dead-man.md.
#
# failoverd keeps the gate's state in STATE_DIR/gate/SYSTEM_IDENTIFIER/DATA_DIR. All of it can be
# written on a full disk. The last seven files are notes (write_note):
#   closed    an empty file that exists while the gate is closed
#   open.BOOT_ID  an empty file that opens a closed gate until the host reboots
#   permit    BOOT_ID,EXPIRY, in centiseconds since boot
#   request   BOOT_ID,PID of a start that is waiting for a permit, or that has given up waiting
#   passed    BOOT_ID,TIME,CALLER of the last start that passed
#   shutdown  BOOT_ID,PID of the announcement that the host is shutting down
#   handover  PID of the last step of the daemon's handover, for which that shutdown waits, or `withdrawn`
#   checkpoint  exists while the daemon runs a checkpoint; older releases know no `handover`
#   wal_needed  PID of the daemon's last request after which it needs WAL from that host
set -uf
export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
umask 077

USAGE='usage: failoverd-start-gate [--state-dir DIR] [--unit UNIT] [--register | --override | --release | --watch | --shutdown] DATA_DIR'
WAIT_CS=2000
NOTICE_CS=300
OVERRIDE_CS=6000

log() { printf 'failoverd-start-gate: %s\n' "$1" >&2; }

hold() {
	log "$1"
	exit 1
}

quoted() {
	case $1 in
	*[!A-Za-z0-9@_./-]*) printf "'%s'" "$(printf '%s' "$1" | sed "s/'/'\\\\''/g")" ;;
	*) printf '%s' "$1" ;;
	esac
}

read_clock() {
	{ read -r BOOT_ID </proc/sys/kernel/random/boot_id && read -r uptime _ </proc/uptime; } ||
		hold "cannot read the boot id and uptime from /proc."
	NOW=$((${uptime%.*} * 100 + 1${uptime#*.} - 100))
}

# @UTILITIES@

# The state directory belongs to the owner of the data directory, so root never works in it.
run_as_owner() {
	if command -v runuser >/dev/null 2>&1; then
		runuser -u "$OWNER" -- "$SELF" "$@"
	else
		# shellcheck disable=SC2016 # the inner shell expands the arguments
		su -s /bin/sh -c 'exec "$0" "$@"' -- "$OWNER" "$SELF" "$@"
	fi
}

find_state() {
	state=$STATE_DIR
	if [ -z "$state" ]; then
		home=$({ getent passwd "$OWNER" || grep "^$OWNER:" /etc/passwd; } 2>/dev/null | cut -d : -f 6)
		state=$home/.failoverd
	fi
	[ -d "${state%/*}/" ] || hold "the directory ${state%/*} does not exist. Is its file system mounted?"
	LEASE=$state/lease$DATA SPARE_FILES=$state/spares
}

# Set GATE. The first eight bytes of pg_control are the system identifier.
find_gate() {
	identifier=$(od -A n -N 8 -t u8 "$DATA/global/pg_control" | tr -d ' ')
	case $identifier in '' | *[!0-9]*) hold "cannot read $DATA/global/pg_control." ;; esac
	GATE=$state/gate/$identifier$DATA
}

# Only one start can remove the permit, so only one can use it.
use_permit() {
	permit=$(read_note "$GATE/permit") && rm "$GATE/permit" 2>/dev/null || return 1
	[ "${permit%,*}" = "$BOOT_ID" ] && [ "$NOW" -le "${permit#*,}" ]
}

is_recovering() { [ -e "$DATA/standby.signal" ] || [ -e "$DATA/recovery.signal" ]; }

may_start() {
	is_recovering || [ ! -e "$GATE/closed" ] || [ -e "$GATE/open.$BOOT_ID" ] || { has_note "$GATE/permit" && use_permit; }
}

# The empty files tell the host program what this release of the gate can do.
register() {
	{ mkdir -p "$GATE" && create_empty_file "$SPARE_FILES" "$GATE/knows_lease"; } || { log "cannot write to $GATE." && return 1; }
}

# A gate whose directory cannot be searched, or is not mounted, may be closed. One whose directory
# only lacked the space to be created has never been closed.
is_state_known() {
	existing=$GATE
	while [ -n "$existing" ] && [ ! -e "$existing" ] && [ ! -L "$existing" ]; do existing=${existing%/*}; done
	[ -d "$existing" ] && [ -x "$existing" ] && { [ "$existing" = "$GATE" ] || [ -w "$existing" ]; }
}

# Pass an event to the watcher. This does not block if none is running.
tell_watcher() {
	for place in "/dev/shm/failoverd-lease.$(id -u)" "$state/run"; do
		# shellcheck disable=SC3067 # dash, bash, ksh and busybox have -O
		[ ! -O "$place" ] || [ ! -p "$place$DATA/events" ] || echo "$1" 1<>"$place$DATA/events"
	done
}

run_watcher() { "$SELF" --state-dir "$state" "--$1" "$DATA"; }

# Without a unit, nothing else starts the watcher at boot. A second watcher exits at once. systemd
# would kill a process that ExecStartPre leaves behind.
ensure_watcher() {
	[ -n "$UNIT" ] || [ ! -e "$LEASE/record" ] ||
		(setsid "$SELF" --state-dir "$state" --watch "$DATA" </dev/null >/dev/null 2>&1 3<&- 4<&- 5<&- 6<&- 7<&- 8<&- 9<&- &)
}

override_command() {
	printf '%s%s' "${UNIT:+sudo }" "$(quoted "$SELF")"
	[ -z "$STATE_DIR" ] || printf ' --state-dir %s' "$(quoted "$STATE_DIR")"
	[ -z "$UNIT" ] || printf ' --unit %s' "$(quoted "$UNIT")"
	printf ' --override %s' "$(quoted "$DATA")"
}

wait_for_permit() {
	trap 'rm -f "$GATE/request"; exit 1' HUP INT TERM # a cancelled start is no longer requested
	write_note "$SPARE_FILES" "$GATE/request" "$BOOT_ID,$$" || log "cannot write to $GATE. Is its disk full?"
	ensure_watcher
	tell_watcher requested
	began=$NOW logged=no
	while sleep 0.02 && read_clock; do
		if [ -e "$DATA/standby.signal" ]; then
			rm -f "$GATE/request"
			hold "not starting $DATA: failoverd has fenced this server. For the next step: failoverd status"
		fi
		! may_start || return 0
		if [ "$logged" = no ] && [ "$((NOW - began))" -ge "$NOTICE_CS" ]; then
			logged=yes
			if [ -e "$LEASE/record" ]; then who='failoverd or all other nodes'; else who=failoverd; fi
			log "waiting for $who to confirm that $DATA is still the primary."
			log "If you are sure that no other node was promoted, run: $(override_command)"
		fi
		[ "$((NOW - began))" -lt "$WAIT_CS" ] || break
	done
	# Without a record, only the daemon repeats this start, and not during a pause.
	[ -e "$LEASE/record" ] || hold "not starting $DATA yet. If failoverd is paused, as for a restore, repeat this start. See: failoverd status"
	hold "not starting $DATA yet. It will be started as soon as it is confirmed to be the primary."
}

# A node that starts in recovery is not the primary until failoverd confirms it, even if someone
# promotes it or a restore promotes itself.
note_recovery() {
	[ ! -e "$LEASE/record" ] || run_watcher forget
	[ ! -e "$GATE/closed" ] || [ ! -d "$LEASE/responder" ] || create_empty_file "$SPARE_FILES" "$LEASE/responder/standby" || :
	! grep -q -s "^restore_command = 'false held by failoverd'" "$DATA/postgresql.auto.conf" || drop_later_timelines
}

# Version 13 reads its archive despite a hold. With a restored timeline's history file, the standby
# would fail to start, or follow that timeline. These files sort after its newest WAL segment.
drop_later_timelines() {
	# shellcheck disable=SC2010 # only the names of WAL files are kept
	for name in $(ls -r "$DATA/pg_wal/" | grep -E '^[0-9A-F]{8}(\.history|[0-9A-F]{16})$'); do
		case $name in *.history) rm -f "$DATA/pg_wal/$name" ;; *) break ;; esac
	done
}

# PostgreSQL does not start while a stale postmaster.pid names any process of the same user, or on
# Debian one with "postgres" in its title. After a power cut, that can be the watcher or the daemon's
# SSH session, both of which stay. A boot also hands out the same PIDs again, so one that is unused
# now may be taken before the server starts.
# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
remove_misleading_pid_file() {
	read -r pid <"$DATA/postmaster.pid" || return 0
	if read -r name <"/proc/$pid/comm"; then
		case $name in *postgres* | *postmaster*) return 0 ;; esac
	else
		case $(read_note "$GATE/passed") in "$BOOT_ID",*) return 0 ;; esac
	fi
	set +f
	set -- /proc/[0-9]*
	set -f
	for process in "$@"; do
		[ ! "$process/cwd" -ef "$DATA" ] || return 0 # The file also guards against orphaned backends.
	done
	rm -f "$DATA/postmaster.pid"
}

override() {
	[ ! -e "$DATA/standby.signal" ] || hold "$DATA contains standby.signal, so it would start read-only. If no other node was\
 promoted, stop the server, remove standby.signal and failoverd.guard from that directory, and run this command again."
	register && run_watcher disarm && read_clock || exit 1
	write_note "$SPARE_FILES" "$GATE/permit" "$BOOT_ID,$((NOW + OVERRIDE_CS))" || hold "cannot write to $GATE. Is its disk full?"
	rm -f "$LEASE/responder/standby"
	logger -t failoverd-watcher "an operator has overridden the start gate of $DATA." 2>/dev/null
	finish_override
}

# Release a start that is waiting, or else start the unit. Without a unit, the caller starts it.
finish_override() {
	[ -n "$UNIT" ] && [ "$(id -u)" = 0 ] && log "starting $UNIT as a primary." && exec systemctl start "$UNIT"
	[ -n "${FAILOVERD_GATE_CHILD-}" ] || log "$DATA may start once as a primary within the next minute."
	exit 0
}

# Exit if the unit now starts a standby in another directory. Setup needs it running to adopt the path.
pass_moved_standby() {
	case $UNIT in
	postgresql@*-*)
		cluster=${UNIT#*@} && cluster=${cluster%.service}
		moved=$(pg_conftool -s "${cluster%%-*}" "${cluster#*-}" show data_directory 2>/dev/null)
		;;
	*) moved=${UNIT:+${PGDATA-}} ;;
	esac
	{ [ -n "$moved" ] && [ -e "$moved/PG_VERSION" ] && [ -e "$moved/standby.signal" ]; } || return 0
	log "the data directory has moved from $1 to $moved. For the next step: failoverd status"
	exit 0
}

SELF=$(readlink -f "$0") ACTION=pass STATE_DIR='' UNIT='' DATA=''
parse_arguments() {
	while [ "$#" -gt 1 ]; do
		case $1 in
		--state-dir) STATE_DIR=$2 && shift ;;
		--unit) UNIT=$2 && shift ;;
		--register | --override | --release | --watch | --disarm | --forget | --shutdown) ACTION=${1#--} ;;
		*) break ;;
		esac
		shift
	done
	case $#:${1-} in 1:[!-]*) ;; *) log "$USAGE" && exit 2 ;; esac
	while [ "$ACTION" = watch ] && [ ! -d "$1" ]; do sleep 1; done # a new standby has no data yet
	[ "$ACTION" != pass ] || [ -e "$1/PG_VERSION" ] || [ -n "${FAILOVERD_GATE_LOCATE-}" ] || pass_moved_standby "$1"
	{ DATA=$(readlink -f "$1") && [ -d "$DATA" ]; } ||
		hold "the data directory $1 does not exist. Mount it or move it back. Only a standby may start from another directory."
}

parse_arguments "$@"
OWNER=$(stat -c %U "$DATA")
cd / || exit 1
# The unit that runs this may also be stopped by itself.
[ "$ACTION" != shutdown ] || [ -n "${FAILOVERD_GATE_CHILD-}" ] || [ "$(systemctl is-system-running)" = stopping ] || exit 0
if [ "$(id -u)" = 0 ] && [ "$OWNER" != root ]; then
	set -- ${STATE_DIR:+--state-dir "$STATE_DIR"} ${UNIT:+--unit "$UNIT"}
	[ "$ACTION" = pass ] || set -- "$@" "--$ACTION"
	export FAILOVERD_GATE_CHILD=yes
	run_as_owner "$@" "$DATA" || exit
	unset FAILOVERD_GATE_CHILD
	[ "$ACTION" != override ] || finish_override
	exit 0
fi
find_state

run_gate() {
	find_gate
	# failoverd sets this variable to verify that a unit's command leads to the gate that it controls.
	if [ -n "${FAILOVERD_GATE_LOCATE-}" ]; then
		printf '%s\n' "$GATE"
		return
	fi
	read_clock
	case $ACTION in
	register) register ;;
	override) override ;;
	release) run_watcher disarm && rm -f "$GATE/closed" "$LEASE/responder/standby" && { [ ! -d "$GATE" ] || sync "$GATE"; } ;;
	pass)
		register 2>/dev/null || :
		is_state_known || hold "cannot use $GATE."
		may_start || wait_for_permit
		rm -f "$GATE/request" "$GATE/shutdown"
		remove_misleading_pid_file 2>/dev/null
		write_note "$SPARE_FILES" "$GATE/passed" "$BOOT_ID,$NOW,${UNIT:+unit}" || :
		if is_recovering; then note_recovery; else tell_watcher passed; fi
		return 0
		;;
	esac
}

case $ACTION in
watch) OVERRIDE_COMMAND=$(override_command) ;;
disarm | forget | shutdown) FD_mode=$ACTION ;;
*)
	run_gate
	exit
	;;
esac

# The rest of this file is the watcher.
# shellcheck disable=SC2034 # used by the code that follows
FD_verb=dead_man_watch FD_port=0 FD_data_dir=$DATA FD_state_dir=$state
exec >/dev/null
