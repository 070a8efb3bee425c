# Collect the facts for the readiness checks: programs, disk space and privileges.
READINESS_TOOLS='pg_ctl pg_controldata pg_isready psql pg_waldump pg_rewind pg_basebackup'

# Report the free bytes on the data and WAL file systems. Without a free inode, no space is usable.
say_free() {
	names='data_free wal_free'
	timeout -k 1 2 stat -f -c '%c %d %a %S' "$FD_data_dir" "$FD_data_dir/pg_wal/" 2>/dev/null | while read -r inodes free_inodes blocks size; do
		[ "$inodes" = 0 ] || [ "$free_inodes" != 0 ] || blocks=0
		say "${names%% *}" "$((blocks * size))"
		names=${names#* }
	done
}

# Report what rejoins and rebuilds have kept beside or inside the data directory and pg_wal.
say_kept_directories() {
	set +f
	for volume in "$DATA" "$(readlink -f "$DATA/pg_wal")"; do
		for area in "$volume.failoverd" "$volume/pgsql_tmp.failoverd" "$volume/pgsql_tmp.failoverd/pgsql_tmp"; do
			for kept in "$area"/old-* "$area"/wal-*; do [ ! -d "$kept" ] || say kept_directory "$kept"; done
		done
	done
	set -f
}

# Report the version of each program. Starting them is expensive, so that is skipped if neither
# their files nor the installed libraries have changed since the daemon got FD_tools_stamp.
say_tools() {
	# shellcheck disable=SC2086 # one tool per word
	stamp=$(cd "$FD_bin_dir" 2>/dev/null &&
		timeout -k 1 2 stat -L -c %i.%Z $READINESS_TOOLS /etc/ld.so.cache 2>/dev/null | tr '\n' -)
	say tools_stamp "$stamp"
	[ -z "$stamp" ] || [ "$stamp" != "$FD_tools_stamp" ] || return 0
	# shellcheck disable=SC2016,SC2086 # the inner shell expands the script; one tool per word
	timeout -k 1 5 sh -c 'for tool; do
		printf "tool_%s=" "$tool"
		"$0/$tool" -V 2>/dev/null || echo
	done' "$FD_bin_dir" $READINESS_TOOLS
}

# Report the systemd unit and whether sudo allows stopping it. Without sudo, that cannot be checked
# in advance.
say_unit() {
	find_unit
	if [ -n "$SHARED_UNIT" ]; then
		{ read -r pid <"$FD_data_dir/postmaster.pid"; } 2>/dev/null || pid=0
		say shared_unit "$SHARED_UNIT"
		say own_unit "$(sed -n 's,.*/\([^/]*\)\.service$,\1,p' "/proc/$pid/cgroup" 2>/dev/null | head -n 1)"
	fi
	[ -n "$UNIT" ] || return 0
	say unit "$UNIT"
	IFS=$LINE_END
	for line in $(timeout -k 1 3 systemctl show -p LoadState -p Restart "$UNIT" 2>/dev/null); do
		case $line in
		LoadState=*) say unit_load "${line#*=}" ;;
		Restart=*) say unit_restart "${line#*=}" ;;
		esac
	done
	unset IFS
	[ "$ME" != 0 ] && command -v sudo >/dev/null 2>&1 || return 0
	if output=$(timeout -k 1 3 sudo -n -l systemctl stop "$UNIT" 2>&1 >/dev/null); then
		say sudo yes
	else
		say sudo no sudo_error "${output##*"$LINE_END"}"
	fi
}

# Report whether systemd removes the server's shared memory when its owner logs out. Lingering users
# are exempt. Source: logind.conf(5), RemoveIPC.
say_shared_memory() {
	loses_shared_memory "$identity" || return 0
	case $(timeout -k 1 2 loginctl show-user -p RemoveIPC 2>/dev/null) in *=yes) say loses_memory_of "$OWNER_NAME" ;; esac
}

say_killed_at_logout() { ! is_killed_at_logout || say kills_processes_of "$session_user"; }

# Succeed if logind kills this session's processes at logout, which would include the dead-man
# switch's watcher. Lingering does not exempt them. Source: logind.conf(5), KillUserProcesses.
is_killed_at_logout() {
	session_uid=$(sed -n 's,.*/user-\([0-9]*\)\.slice/session-.*,\1,p' /proc/self/cgroup 2>/dev/null | head -n 1)
	[ -n "$session_uid" ] && session_user=$(id -un "$session_uid") || return 1
	timeout -k 1 2 loginctl show-user 2>/dev/null | logind_kills "$session_user"
}

# logind_kills USER: read logind's properties from standard input, and succeed if it kills the user.
logind_kills() {
	kills=no excluded='' only=''
	while IFS='=' read -r property value; do
		case $property in
		KillUserProcesses) kills=$value ;;
		KillExcludeUsers) excluded=$value ;;
		KillOnlyUsers) only=$value ;;
		esac
	done
	case " ${excluded:-root} " in *" $1 "*) return 1 ;; esac
	case " $only " in *" $1 "*) return 0 ;; esac
	[ -z "$only" ] && [ "$kills" = yes ]
}

# Report a problem if the state directory is not writable, because every failover begins by storing
# its epoch there. This creates no files.
say_epoch_kept() {
	state=${FD_state_dir:-${HOME:-/}/.failoverd}
	while [ ! -e "$state" ] && [ "$state" != / ] && [ -n "$state" ]; do state=${state%/*}; done
	state=${state:-/}
	if [ ! -d "$state" ] || [ ! -w "$state" ] || [ ! -x "$state" ]; then
		say epoch_kept "$state is not writable as $(id -un)"
	fi
}

say_local_sql() {
	say_if_interrupted "$output" # that of say_settings
	output=$(echo 'select 1' | sql)
	[ "$output" = 1 ] || say local_sql "$(complaint "$output")"
}

# Report a configuration error that would block a reload, and try a standby's restore_command. Fail
# if the server cannot be queried.
say_settings() {
	output=$(printf '%s\n' "$FIND_MISTAKE" \
		"select current_setting('restore_command') where pg_is_in_recovery() and current_setting('restore_command') <> ''" |
		sql) || return 1
	case $output in mistake=*)
		printf '%s\n' "$output" | sed 2q
		output=$(printf '%s\n' "$output" | sed 1,2d)
		;;
	esac
	STEP=
	try_restore_command "$output"
}

# Report files that the server cannot read. They make pg_basebackup and pg_rewind fail when this
# server is the source.
say_unreadable() {
	# shellcheck disable=SC2086,SC2016 # the inner shell expands the script; split the prefix
	timeout -k 1 2 $FD_become sh -c 'for file in "$1"/* "$1"/.[!.]*; do
		[ -r "$file" ] || [ ! -e "$file" ] || printf "unreadable=%s\n" "$file"; done' sh "$FD_data_dir"
}

# Report the WAL files that wait for the archiver. A hanging archive_command shows only in their age.
say_unarchived() {
	waiting_files=$(count_unarchived)
	say unarchived "$waiting_files"
	[ "$waiting_files" = 0 ] || [ -z "$(find "$DATA/pg_wal/archive_status" -name '*.ready' -cmin +2 2>/dev/null)" ] || say archiver_late yes
}

say_address() {
	[ -n "$FD_address" ] || return 0
	secondary=$(timeout -k 1 2 ip -o addr show 2>/dev/null | grep -F " $FD_address/" | grep ' secondary ') || return 0
	# shellcheck disable=SC2086 # the interface is the second word, and the address the fourth
	set -- $secondary
	say address secondary
	say main_address "$(timeout -k 1 2 ip -o addr show dev "$2" primary to "$4" 2>/dev/null | sed -n '1s,.* inet \([0-9.]*\)/.*,\1,p')"
}

# Report a server that uses this data directory from another PID namespace.
# shellcheck disable=SC3013 # as in works_here
say_container() {
	{ read -r pid <"$FD_data_dir/postmaster.pid"; } 2>/dev/null || return 0
	[ ! "/proc/$pid/cwd" -ef "$FD_data_dir" ] || return 0
	own_namespace=$(readlink /proc/self/ns/pid) || return 0
	set +f
	for process in /proc/[0-9]*; do
		{ [ "$process/cwd" -ef "$FD_data_dir" ] && read -r name <"$process/comm"; } 2>/dev/null || continue
		case $name in postgres | postmaster) ;; *) continue ;; esac
		namespace=$(readlink "$process/ns/pid") || continue
		[ "$namespace" = "$own_namespace" ] || say container yes
		break
	done
	set -f
}

# Inspecting the databases takes longer the more relations they have. The mode `databases` does only
# that, as do the scopes of say_databases, and the mode `routine` does everything else.
verb_readiness() {
	case $FD_mode in databases | unlogged | emptied)
		begin_step databases
		say_databases "$FD_seconds" "${FD_mode#databases}"
		finish 0 seen ""
		;;
	esac
	read_now
	began=$NOW
	DATA=$FD_data_dir
	identity=$(stat -L -c %u "$FD_data_dir" 2>/dev/null) ||
		finish "$EXIT_NO_DATA_DIR" no_data_dir "no data directory at $FD_data_dir"
	say user "$(id -un)"
	say program "$DIGEST" stale_pins "${STALE_PINS-}"
	say knows_gate yes knows_describe yes knows_rehearsal yes knows_relations yes knows_slots yes
	say_utilities # before begin_step replaces `timeout`
	clean_up_bypass 1
	begin_step tools
	say_tools
	if [ "$ME" = 0 ] || [ "$ME" = "$identity" ]; then
		say owns_data yes
		{ read -r major <"$FD_data_dir/PG_VERSION"; } 2>/dev/null ||
			finish "$EXIT_NO_DATA_DIR" no_data_dir "no data directory at $FD_data_dir"
		say major "$major"
		begin_step disk
		say_free
		(DATA=$(readlink -f "$DATA") && { say_full_directories; say_kept_directories; })
		say_unreadable
		begin_step local_sql
		say_settings || say_local_sql
		[ "$FD_mode" = routine ] || { begin_step databases && say_databases 5; }
		say_unarchived
		say_epoch_kept
	else
		say owns_data no
	fi
	begin_step unit
	say_unit
	begin_step logind
	say_shared_memory
	say_killed_at_logout
	begin_step address
	say_address
	say_container
	begin_step neighbors
	say_neighbors
	say clock "$(date +%s)"
	read_now
	say took "$((NOW - began))"
	finish 0 seen ""
}
