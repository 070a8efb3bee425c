# Keep recovery working on a full disk (rule 32).
#
# A full XFS creates no file, not even an empty one or a symbolic link, and neither does an ext4
# without free inodes. Both can still overwrite and rename a file. So the state directory and the
# data directory each hold spare files, which replace_with_spare (utilities.sh) uses as drafts.
# Freeing reserved space instead would fail whenever another process took it first.

STATE_SPARES=64 DATA_SPARES=16
# A failover and the rejoin or restart that follows it take no more than these.
STATE_SPARES_NEEDED=16 DATA_SPARES_NEEDED=7
# Base backups skip names with this prefix.
DATA_SPARES_NAME=pgsql_tmp.failoverd-spares

# stock_spares DIRECTORY COUNT BYTES: create the spares that are missing, as far as there is room,
# and set SPARES to the number that exist. They get their parent's owner, and its group's access.
# They need no sync, because one that a power cut has emptied counts as missing.
stock_spares() {
	count_spares "$1" "$2"
	[ "$SPARES" -lt "$2" ] || return 0
	(
		[ -d "${1%/*}" ] || mkdir -p "${1%/*}" || exit
		case $(stat -L -c %a "${1%/*}") in *50) umask 027 ;; esac
		[ ! -L "$1" ] && { [ -d "$1" ] || mkdir "$1"; } || exit
		while [ "$SPARE_NUMBER" -gt 0 ] && SPARE=$1/$SPARE_NUMBER && [ ! -L "$SPARE" ]; do
			[ -s "$SPARE" ] || printf "%${3}s" '' >>"$SPARE" || break
			SPARE_NUMBER=$((SPARE_NUMBER - 1))
		done
		[ "$ME" != 0 ] || chown -h -R "$(stat -L -c %u:%g "${1%/*}")" "$1"
	) 2>/dev/null
	count_spares "$1" "$2"
}

count_spares() {
	SPARES=0 SPARE_NUMBER=0
	while [ "$SPARE_NUMBER" -lt "$2" ]; do
		SPARE_NUMBER=$((SPARE_NUMBER + 1))
		[ ! -s "$1/$SPARE_NUMBER" ] || SPARES=$((SPARES + 1))
	done
}

stock_state_spares() {
	find_host_state
	stock_spares "$HOST_STATE/spares" "$STATE_SPARES" 4096
}

# Replace the spares that were used. A rejoin must find the data directory as it left it, and another
# manager's is not ours to change. Call `facts` first.
keep_spares() {
	stock_state_spares
	[ "$GATE_STATE" = none ] || [ -d "$LEASE" ] || write_as "$AS_WATCHER" create_directory "$LEASE" 2>/dev/null
	[ "$PID_FILE_STATUS" = ready ] && is_in_scan "$PID_FILE_PID" && [ "$GUARD" != ours ] && [ -z "$OTHER_MANAGER" ] || return 0
	stock_spares "$DATA/$DATA_SPARES_NAME" "$DATA_SPARES" 16384
}

# is_full PATH: succeed if the file system of that path, which need not exist, has less than 1 MB or
# no inode free. Set FILE_SYSTEM to its type. Some file systems report no inodes, or no size.
is_full() {
	existing=$1
	while [ -n "$existing" ] && [ ! -e "$existing" ]; do existing=${existing%/*}; done
	# shellcheck disable=SC2046 # split into fields
	set -- $(stat -f -c '%c %d %b %a %S %T' "${existing:-/}" 2>/dev/null)
	[ "$#" -ge 6 ] || return 1
	FILE_SYSTEM=$6
	{ [ "$1" != 0 ] && [ "$2" = 0 ]; } || { [ "$3" != 0 ] && [ "$(($4 * $5))" -lt 1048576 ]; }
}

# unwritten PATH: print the reason of an action that could not write that file or directory.
unwritten() {
	printf '%s cannot be written' "$1"
	! is_full "$1" || printf ', because its disk is full'
}

# Report the directories whose disks are full: as `on_spares` while recovery can still write there,
# and as `full_directory` otherwise.
say_full_directories() {
	find_host_state
	say_if_full "$HOST_STATE" spares "$STATE_SPARES" "$STATE_SPARES_NEEDED"
	say_if_full "$DATA" "$DATA_SPARES_NAME" "$DATA_SPARES" "$DATA_SPARES_NEEDED"
}

# say_if_full DIRECTORY NAME COUNT NEEDED. Copy-on-write file systems need space even to overwrite.
say_if_full() {
	is_full "$1" || return 0
	case $FILE_SYSTEM in xfs | ext* | tmpfs) count_spares "$1/$2" "$3" ;; *) SPARES=0 ;; esac
	if [ "$SPARES" -ge "$4" ]; then say on_spares "$1"; else say full_directory "$1"; fi
}

# write_state_file FILE TEXT: replace a private file in the state directory with a line, durably.
write_state_file() {
	{ printf '%s\n' "$2" | replace_file "$1" 600 || replace_with_spare "$HOST_STATE/spares" "$1" "$2$LINE_END" 600; } 2>/dev/null
}

# create_state_file FILE: create an empty file in the state directory, unless it exists.
create_state_file() { create_empty_file "$HOST_STATE/spares" "$1"; }

# write_state_note FILE TEXT: see write_note.
write_state_note() { write_note "$HOST_STATE/spares" "$@"; }

create_standby_signal() { create_empty_file "$DATA/$DATA_SPARES_NAME" "$DATA/standby.signal"; }
