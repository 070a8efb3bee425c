# Change files so that a power cut leaves each one whole, and make `sync` and reading from a pipe
# behave as in GNU coreutils on every host. The steps of `failoverd setup` use these functions too.

# replace_file FILE [MODE [OWNER]]: replace the file with standard input, atomically and durably.
# Without MODE, an existing file keeps its owner and mode, and a new one is private. A pipe hides
# the failure of the command that feeds it, so compute the text first.
replace_file() {
	write_draft "$@" && put_in_place "$1.new" "$1"
}

# write_draft FILE [MODE [OWNER]]: write FILE.new, for a caller that checks it before put_in_place.
write_draft() {
	# shellcheck disable=SC2016 # for the inner shell
	${AS_WRITER-} sh -c 'umask 077 && rm -f "$1.new" && mode=$2 &&
		if [ -z "$mode" ] && [ -e "$1" ]; then mode=$(stat -L -c %a "$1") && cp -p "$1" "$1.new" && chmod u+w "$1.new"; fi &&
		cat >"$1.new" && { [ -z "$3" ] || chown "$3" "$1.new"; } && chmod "${mode:-600}" "$1.new" ||
		{ rm -f "$1.new"; exit 1; }' sh "$1" "${2-}" "${3-}"
}

# put_in_place DRAFT FILE [DIRECTORY]: rename a complete file durably. DIRECTORY is synced as well.
put_in_place() {
	sync "$1" && ${AS_WRITER-} mv -f "$1" "$2" && sync "${2%/*}/" ${3:+"$3"}
}

# overwrite_file FILE TEXT: replace the contents of a file in place, which needs no space while they fit
# in its blocks. A power cut may leave trailing spaces, and tears only a text of over 512 bytes.
overwrite_file() {
	printf "%-$(stat -L -c %s "$1")s" "$2" | ${AS_WRITER-} dd of="$1" bs=65536 conv=notrunc 2>/dev/null &&
		${AS_WRITER-} truncate -s "${#2}" "$1" && sync "$1"
}

# replace_with_spare SPARES FILE TEXT [MODE]: replace a file atomically and durably on a full disk.
# The draft is a file from the directory SPARES (spares.sh), which must be on the same mount. Its
# lock keeps two writers from taking the same one.
# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
replace_with_spare() {
	(
		spare_dir=$1 target=$2 contents=$3 spare_mode=${4-}
		rm -f "$target.new" # the draft that had no room
		set +f
		for spare_file in "$spare_dir"/*; do
			{ [ -s "$spare_file" ] && [ ! -L "$spare_file" ] && command exec 3<"$spare_file" && flock -n 3 && [ "$spare_file" -ef /proc/self/fd/3 ]; } || continue
			overwrite_file "$spare_file" "$contents" && { [ -z "$spare_mode" ] || ${AS_WRITER-} chmod "$spare_mode" "$spare_file"; } &&
				put_in_place "$spare_file" "$target"
			exit
		done
		exit 1
	) 2>/dev/null
}

# create_empty_file SPARES FILE: create the file unless it exists, even on a full disk.
create_empty_file() { [ -f "$2" ] || { true >>"$2"; } 2>/dev/null || { [ ! -e "$2" ] && replace_with_spare "$1" "$2" ''; }; }

# write_note SPARES FILE TEXT: replace a short text atomically, but not durably. A note is a symbolic
# link, which is all that earlier releases can read, or a regular file if the disk is full.
write_note() {
	{ ln -s "$3" "$2.$$" && mv -f "$2.$$" "$2"; } 2>/dev/null || replace_with_spare "$1" "$2" "$3"
}

# read_note FILE: print the text of a note. Fail if there is none.
read_note() { if [ -L "$1" ]; then readlink "$1"; else [ -f "$1" ] && cat "$1" 2>/dev/null; fi; }

has_note() { [ -L "$1" ] || [ -f "$1" ]; }

# remove_files FILE...: remove files durably. They need not exist.
remove_files() {
	${AS_WRITER-} rm -f "$@" && sync_parents "$@"
}

sync_parents() {
	for synced_child; do ${AS_WRITER-} test ! -d "${synced_child%/*}/" || sync "${synced_child%/*}/" || return 1; done
}

# create_directory PATH: create a directory and its missing parents durably.
create_directory() {
	[ -d "$1/" ] || { create_directory "$(dirname "$1")" && ${AS_WRITER-} mkdir -p "$1" && sync "$1" "${1%/*}/"; }
}

# Make the links durable that `systemctl enable`, `disable`, `mask` or `unmask` has changed.
sync_unit_links() {
	(
		set +f
		set -- /etc/systemd/system/*.wants
		[ -d "$1" ] || shift
		sync /etc/systemd/system "$@"
	)
}

# remove_shutdown_unit NAME: uninstall the unit that announces the host's shutdown, if it exists.
remove_shutdown_unit() {
	! systemctl is-active --quiet "$1" || systemctl stop "$1"
	remove_files "/etc/systemd/system/$1" "/etc/systemd/system/session-.scope.d/$1.conf"
	rmdir /etc/systemd/system/session-.scope.d 2>/dev/null || :
}

# print_replaced_gate_sum PID: print the SHA-256 of the script that a watcher still runs, if that file
# has been replaced. A shell keeps its script open.
print_replaced_gate_sum() {
	# shellcheck disable=SC2012 # only the links' targets matter
	for open_script in $(ls -l "/proc/$1/fd" 2>/dev/null | sed -n 's,.* \([0-9]*\) -> .*/failoverd-start-gate (deleted)$,\1,p'); do
		sha256sum 2>/dev/null <"/proc/$1/fd/$open_script" | cut -d ' ' -f 1
		break
	done
}

# Print the enabled or running units of known VPN tunnels. Unlike the services that configure the
# network, they are not ordered before its targets, so a shutdown stops them at once.
list_tunnel_units() {
	(
		set +f
		for link in /etc/systemd/system/*.wants/* /run/systemd/generator/*.wants/* /run/systemd/units/invocation:*; do
			link=${link##*/} && link=${link#invocation:}
			case $link in
			*[!A-Za-z0-9@_.:-]*) ;;
			wg-quick@?*.service | openvpn*@?*.service | tinc@?*.service | nebula*.service) echo "$link" ;;
			strongswan*.service | ipsec.service | tailscaled.service | netbird.service | zerotier-one.service) echo "$link" ;;
			esac
		done
	)
}

# write_as PREFIX FUNCTION ARGUMENT...: run one of these functions as the user that PREFIX switches
# to. Root must not write where another user could have put a symbolic link.
# shellcheck disable=SC2030 # only for that function
write_as() { (AS_WRITER=$1 && shift && "$@"); }

# sync FILE...: write these files and directories to disk, and fail if that is not possible.
# shellcheck disable=SC2016,SC2031 # for the inner shell; write_as calls this in its subshell
sync() {
	[ -n "${SYNC-}" ] || choose_sync
	if [ "$SYNC" = dd ]; then
		${AS_WRITER-} sh -c 'for file; do dd if=/dev/null conv=fsync 2>/dev/null 1<"$file" || exit 1; done' sh "$@"
	elif [ -n "${AS_WRITER-}" ]; then
		$AS_WRITER sh -c "$SYNC"' "$@"' sh "$@"
	else
		$SYNC "$@"
	fi
}

# Set SYNC to the command that syncs single files. Given a file name, the `sync` of uutils and of
# GNU coreutils before 8.24 flushes every file system and reports no errors.
choose_sync() {
	SYNC='command sync'
	# b2sum came with GNU coreutils 8.26. Testing for it saves starting a process in a failover.
	[ -L /usr/bin/sync ] || [ ! -x /usr/bin/b2sum ] || return 0
	probe_sync
}

probe_sync() {
	case $(command sync --version 2>/dev/null) in
	*uutils*) if command -v gnusync >/dev/null 2>&1; then SYNC=gnusync; else SYNC='command sync -d'; fi ;;
	*'coreutils) 8.2'[0-3]*) SYNC='dd' ;;
	esac
}

# slot_room_mb DIRECTORY: print how much more WAL replication slots may retain there: half of the free
# space, but at least 64 MB. Without a free inode, no space is usable. Fail if the size is unknown.
slot_room_mb() {
	# shellcheck disable=SC2046 # split into fields
	set -- $(stat -f -c '%c %d %b %a %S' "$1/" 2>/dev/null)
	[ "$#" = 5 ] && [ "$3" != 0 ] || return 1
	set -- "$(($1 > 0 && $2 == 0 ? 0 : $4 * $5 / 2097152))"
	echo "$(($1 > 64 ? $1 : 64))"
}

# read_bytes COUNT: copy COUNT bytes from standard input, and leave the rest there for the next
# reader. BusyBox's `head` would consume more than it prints.
read_bytes() {
	[ -n "${HEAD_IS_EXACT-}" ] || choose_reader
	if [ "$HEAD_IS_EXACT" = yes ]; then
		head -c "$1"
	else
		dd bs=65536 count="$1" iflag=count_bytes,fullblock 2>/dev/null
	fi
}

choose_reader() {
	HEAD_IS_EXACT=yes
	! is_multi_call head || [ "$(printf ab | { head -c 1 >/dev/null && cat; })" = b ] || HEAD_IS_EXACT=no
}

# Print a psql script. If a reload would change a value that may hold a secret, it returns the lines that
# muted_reload.sh describes, except the first, and quits. No statement contains them, so none can log them.
# NEW_SECRETS forces that.
find_secret_changes() {
	printf '%s\n' "select count(*) > 0 ${NEW_SECRETS:+or true} as must_mute, coalesce(string_agg(name || ' = ''' ||
			replace(replace(replace(setting, chr(92), chr(92) || chr(92)), chr(10), chr(92) || 'n'), '''', '''''') || '''' || chr(10), ''), '')
		|| 'log_MIN_messages = ' || quote_literal(coalesce((select setting from pg_file_settings
			where applied and lower(name) = 'log_min_messages' order by seqno desc limit 1), 'warning')) as muted
	from (@SECRET_CHANGES@) changes \\gset" '\if :must_mute' '\echo muted=:muted' '\quit' '\endif'
}
