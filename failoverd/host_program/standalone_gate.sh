#!/bin/sh
# failoverd-start-gate: keep a primary that may have been replaced from starting.
#
# Run it before PostgreSQL starts, and start the server only if it exits with status 0. While
# failoverd has closed the gate, a server may start as a primary only with a single-use permit from
# failoverd. Standbys and restores always pass. See docs/start-gate.md.
#
# failoverd keeps the gate's state in STATE_DIR/gate/SYSTEM_IDENTIFIER/DATA_DIR. The small files are
# symbolic links, which are written atomically and need no free disk block:
#   closed    an empty file that exists while the gate is closed
#   permit    BOOT_ID,EXPIRY, in centiseconds since boot
#   request   BOOT_ID,PID of a start that is waiting for a permit, or that has given up waiting
#   passed    BOOT_ID,TIME,CALLER of the last start that passed
set -uf
export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
umask 077

USAGE='usage: failoverd-start-gate [--state-dir DIR] [--unit UNIT] [--register | --override] DATA_DIR'
WAIT_CS=2000
NOTICE_CS=300
OVERRIDE_CS=6000
RECOVERY_CS=360000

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

# write_link TEXT NAME
write_link() { ln -s "$1" "$GATE/$2.$$" && mv -f "$GATE/$2.$$" "$GATE/$2"; }

# The state directory belongs to the owner of the data directory, so root never works in it.
run_as_owner() {
	if command -v runuser >/dev/null 2>&1; then
		runuser -u "$OWNER" -- "$SELF" "$@"
	else
		# shellcheck disable=SC2016 # the inner shell expands the arguments
		su -s /bin/sh -c 'exec "$0" "$@"' -- "$OWNER" "$SELF" "$@"
	fi
}

# Set GATE. The first eight bytes of pg_control are the system identifier.
find_gate() {
	state=$STATE_DIR
	if [ -z "$state" ]; then
		home=$({ getent passwd "$OWNER" || grep "^$OWNER:" /etc/passwd; } 2>/dev/null | cut -d : -f 6)
		state=$home/.failoverd
	fi
	[ -d "${state%/*}/" ] || hold "the directory ${state%/*} does not exist. Is its file system mounted?"
	identifier=$(od -A n -N 8 -t u8 "$DATA/global/pg_control" | tr -d ' ')
	case $identifier in '' | *[!0-9]*) hold "cannot read $DATA/global/pg_control." ;; esac
	GATE=$state/gate/$identifier$DATA
}

# Only one start can remove the permit, so only one can use it.
use_permit() {
	permit=$(readlink "$GATE/permit") && rm "$GATE/permit" 2>/dev/null || return 1
	[ "${permit%,*}" = "$BOOT_ID" ] && [ "$NOW" -le "${permit#*,}" ]
}

may_start() {
	[ -e "$DATA/standby.signal" ] || [ -e "$DATA/recovery.signal" ] || [ ! -e "$GATE/closed" ] ||
		{ [ -L "$GATE/permit" ] && use_permit; }
}

override_command() {
	printf '%s%s' "${UNIT:+sudo }" "$(quoted "$SELF")"
	[ -z "$STATE_DIR" ] || printf ' --state-dir %s' "$(quoted "$STATE_DIR")"
	[ -z "$UNIT" ] || printf ' --unit %s' "$(quoted "$UNIT")"
	printf ' --override %s' "$(quoted "$DATA")"
}

wait_for_permit() {
	trap 'rm -f "$GATE/request"; exit 1' HUP INT TERM # a cancelled start is no longer requested
	write_link "$BOOT_ID,$$" request
	began=$NOW logged=no
	while sleep 0.05 && read_clock; do
		if [ -e "$DATA/standby.signal" ]; then
			rm -f "$GATE/request"
			hold "not starting $DATA: failoverd has fenced this server. It can rejoin as a standby."
		fi
		! may_start || return 0
		if [ "$logged" = no ] && [ "$((NOW - began))" -ge "$NOTICE_CS" ]; then
			logged=yes
			log "waiting for failoverd to confirm that $DATA is still the primary."
			log "If failoverd is unavailable and you are sure that no other node was promoted, run: $(override_command)"
		fi
		[ "$((NOW - began))" -lt "$WAIT_CS" ] || break
	done
	hold "not starting $DATA without failoverd's permission. failoverd will start it if it is still the primary."
}

# After an override the server runs without a dead-man switch, but the standbys still show the old
# switch's marker, which failoverd would take as a fence proof. Wait for the server, then drop it.
drop_markers() {
	exec </dev/null >/dev/null 2>&1
	trap '' HUP
	began=$NOW
	while [ -L "$GATE/permit" ]; do
		sleep 0.1 && read_clock && [ "$((NOW - began))" -lt "$OVERRIDE_CS" ] || return
	done
	while sleep 0.1 && read_clock && [ "$((NOW - began))" -lt "$RECOVERY_CS" ] && [ -d "$DATA" ]; do
		# The layout of postmaster.pid is in src/include/utils/pidfile.h.
		{ read -r pid && read -r _ && read -r _ && read -r port && read -r socket && read -r _ &&
			read -r _ && read -r status; } <"$DATA/postmaster.pid" || continue
		[ "$status" = ready ] || continue
		server=$(readlink "/proc/$pid/exe") || continue
		"${server%/*}/psql" -X -w -h "$socket" -p "$port" -d postgres -v ON_ERROR_STOP=1 <<-'END' && return
			set search_path = pg_catalog;
			set synchronous_commit = local;
			select format('drop view %s', oid::regclass) from pg_class where relpersistence = 't'
			   and relkind = 'v' and starts_with(relname, 'failoverd_armed_') \gexec
		END
		sleep 5
	done
}

# Release a start that is waiting, or else start the unit. Without a unit, the caller starts it.
finish_override() {
	[ -n "$UNIT" ] && [ "$(id -u)" = 0 ] && exec systemctl start "$UNIT"
	[ -n "${FAILOVERD_GATE_CHILD-}" ] || log "$DATA may start once as a primary within the next minute."
	exit 0
}

SELF=$(readlink -f "$0") ACTION=pass STATE_DIR='' UNIT='' DATA=''
parse_arguments() {
	while [ "$#" -gt 1 ]; do
		case $1 in
		--state-dir) STATE_DIR=$2 && shift ;;
		--unit) UNIT=$2 && shift ;;
		--register | --override) ACTION=${1#--} ;;
		*) break ;;
		esac
		shift
	done
	case $#:${1-} in 1:[!-]*) ;; *) log "$USAGE" && exit 2 ;; esac
	{ DATA=$(readlink -f "$1") && [ -d "$DATA" ]; } || hold "the data directory $1 does not exist."
}

parse_arguments "$@"
OWNER=$(stat -c %U "$DATA")
cd / || exit 1
if [ "$(id -u)" = 0 ] && [ "$OWNER" != root ]; then
	set -- ${STATE_DIR:+--state-dir "$STATE_DIR"} ${UNIT:+--unit "$UNIT"}
	[ "$ACTION" = pass ] || set -- "$@" "--$ACTION"
	export FAILOVERD_GATE_CHILD=yes
	run_as_owner "$@" "$DATA" || exit
	unset FAILOVERD_GATE_CHILD
	[ "$ACTION" != override ] || finish_override
	exit 0
fi
find_gate

# failoverd sets this variable to verify that a unit's command leads to the gate that it controls.
if [ -n "${FAILOVERD_GATE_LOCATE-}" ]; then
	printf '%s\n' "$GATE"
	exit 0
fi

read_clock
case $ACTION in
register) mkdir -p "$GATE" || exit 1 ;;
override)
	{ mkdir -p "$GATE" && write_link "$BOOT_ID,$((NOW + OVERRIDE_CS))" permit; } || exit 1
	(drop_markers) &
	finish_override
	;;
pass)
	# A gate whose directory cannot be searched may be closed.
	{ mkdir -p "$GATE" && [ -x "$GATE" ]; } || hold "cannot use $GATE."
	may_start || wait_for_permit
	rm -f "$GATE/request"
	write_link "$BOOT_ID,$NOW,${UNIT:+unit}" passed 2>/dev/null || :
	;;
esac
