# Make `sync` and reading from a pipe behave as in GNU coreutils on every host. The prologue does
# the same for `timeout` and `flock`.

# sync FILE...: write these files and directories to disk, and fail if that is not possible.
sync() {
	[ -n "${SYNC-}" ] || choose_sync
	if [ "$SYNC" != dd ]; then
		$SYNC "$@"
		return
	fi
	for synced_file; do dd if=/dev/null conv=fsync 2>/dev/null 1<"$synced_file" || return 1; done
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
