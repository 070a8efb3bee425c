# The process that brings a data directory back as a standby: it belongs to no session, and whoever
# kills it at any instant leaves a directory that starts as a standby or not at all. While
# pg_rewind is at work, which removes standby.signal, the directory may be searched by others (mode
# o+x): no server starts on such a one. Source: src/backend/utils/init/miscinit.c, checkDataDir.
#
# Three ways, the first that does: follow (nothing was written past the fork: it need only stream),
# rewind, copy.

verb_rejoin_run() {
	trap '' HUP PIPE
	find_work
	# shellcheck disable=SC2153 # assigned in rejoin.sh
	exec 8<"$WORK/lock"
	flock -w 5 8 || exit 1
	read_rejoin
	# shellcheck disable=SC2317 # there is no caller, so errors go to the state file
	finish() { rejoin_failed "$3"; }
	# shellcheck disable=SC2317
	cannot() { rejoin_failed "$1"; }
	find_data_dir
	read_boot
	with_right
	keep_guard
	stop_what_runs
	exec 9<&-
	keep_passfile || rejoin_failed "cannot write to $WORK"
	find_configuration
	# It was ended before a rewind began.
	[ -e "$WORK/spoiled" ] || [ -e "$WORK/rewound" ] || put_back "$DATA"
	if [ -e "$WORK/rewound" ] && [ "$FD_method" = auto ]; then
		METHOD=rewind
	elif [ -e "$WORK/spoiled" ] || [ "$FD_method" = copy ]; then
		copy
	else
		find_end
		if is_followed; then METHOD=follow; else rewind_or_copy; fi
	fi
	[ "$METHOD" != rewind ] || put_back "$DATA"
	dress "$DATA"
	with_right
	enter starting
	exec 9<&-
	start_as_standby
	enter started
	exit 0
}

rejoin_failed() {
	REJOIN_REASON=$(first_line "$1")
	rm -f "$WORK/passfile"
	enter failed
	exit 1
}

# Before each act on the directory: alone, of this cluster, and not overtaken by a later incident.
with_right() {
	[ "$SYSTEM_IDENTIFIER" = "$FD_system_identifier" ] || rejoin_failed "$DATA belongs to another cluster ($SYSTEM_IDENTIFIER)"
	exec 9<"$DATA"
	flock -w 30 9 || rejoin_failed "another action on $DATA is in progress"
	read_epoch
	# Before the first incident nobody has written an owner.
	{ [ "$SEEN_EPOCH" = "$FD_epoch" ] && { [ -z "$SEEN_OWNER" ] || [ "$SEEN_OWNER" = "$FD_owner" ]; }; } ||
		rejoin_failed "a later failover (number $SEEN_EPOCH) has acted there"
}

# A standby.signal of anybody keeps it from starting read-write; without one, ours is laid.
keep_guard() {
	read_guard
	[ "$GUARD" != none ] || lay_guard 2>/dev/null || rejoin_failed "standby.signal could not be written in $DATA"
}

stop_what_runs() {
	scan
	[ -n "$PROCESSES" ] || return 0
	[ "$(echo 'select pg_is_in_recovery()' | sql)" != f ] || rejoin_failed "it takes writes, and must be stopped first (failoverd fence)"
	FD_fast_seconds=30
	some_are_stopped || stop_fast || :
	[ -z "$PROCESSES" ] || stop_immediately || kill_all
	scan
	[ -z "$PROCESSES" ] || rejoin_failed "the server does not stop"
	read_control
}

keep_passfile() {
	[ -n "$FD_secret_passfile" ] || return 0
	printf '%s\n' "$FD_secret_passfile" >"$WORK/passfile" && owned "$WORK/passfile"
}

# What lies in the data directory and is not PostgreSQL's: its configuration, certificates, logs. A rewind or a
# copy brings the other's in its place. is_of_this_node NAME
is_of_this_node() {
	case $1 in
	pg_hba.conf | pg_ident.conf | pg_log) ;;
	'*' | '.[!.]*' | lost+found | PG_VERSION | base | global | pg_* | backup_label* | tablespace_map* | backup_manifest* | \
		postmaster.* | *.signal | failoverd.* | current_logfiles* | promote | fallback_promote | logrotate) return 1 ;;
	esac
}

# each_own_file DIRECTORY COMMAND...: call it with the path of each; stops where it fails.
each_own_file() {
	folder=$1
	shift
	set +f
	set -- "$folder"/* "$folder"/.[!.]* -- "$@"
	set -f
	own_files=
	while [ "$1" != -- ]; do
		! is_of_this_node "${1##*/}" || own_files=$own_files${own_files:+$LINE_END}${1##*/}
		shift
	done
	shift
	IFS=$LINE_END
	for name in $own_files; do
		unset IFS
		"$@" "$folder/$name" || return 1
	done
	unset IFS
}

# move_into DIRECTORY FILE: whatever it is and whosever, as long as the folders are ours.
move_into() {
	rm -rf "${1:?}/${2##*/}"
	mv "$2" "$1/" 2>/dev/null
}

# What the owner may not read stays in the old directory, and so do logs.
copy_into() {
	case ${2##*/} in log | pg_log) return 0 ;; esac
	rm -rf "${1:?}/${2##*/}"
	cp -Rp "$2" "$1/" 2>/dev/null || :
}

# All or none: a folder of somebody else's cannot be moved. Logs may be large: not to another file system.
put_aside() {
	mkdir -p "$WORK/saved" && each_own_file "$DATA" put_one_aside && return 0
	put_back "$DATA"
	return 1
}

put_one_aside() {
	case ${1##*/} in log | pg_log) [ "$(stat -c %d "$WORK")" = "$(stat -c %d "$DATA")" ] || return 0 ;; esac
	move_into "$WORK/saved" "$1"
}

put_back() {
	[ ! -d "$WORK/saved" ] || each_own_file "$WORK/saved" move_into "$1" ||
		rejoin_failed "what is its own cannot be put back in $1 from $WORK/saved"
}

as_owner() {
	# shellcheck disable=SC2086 # split the command prefix into words
	timeout -k 5 "$FD_limit" $FD_become "$@" 9<&- </dev/null
}

# END: where its WAL ends. After a clean stop as a primary that is the shutdown checkpoint. Else it
# is started once, as a standby of nobody that nobody can reach, which replays what there is, and
# is stopped again: pg_rewind takes nothing that was not shut down, and its own crash recovery
# fails where a standby.signal lies.
find_end() {
	END=$CHECKPOINT_LSN END_IS=start
	[ "$CONTROL_STATE" != 'shut down' ] || return 0
	enter recovering
	# $TMPDIR may be missing, or too long for a socket.
	room=$(mktemp -d /tmp/failoverd.XXXXXX) || rejoin_failed "mktemp failed"
	owned "$room"
	set -- -c listen_addresses= -c unix_socket_directories="$room" -c primary_conninfo= -c primary_slot_name= \
		-c restore_command= -c recovery_target_timeline=current -c hot_standby=on -c archive_mode=off -c recovery_target= \
		-c recovery_target_time= -c recovery_target_xid= -c recovery_target_lsn= -c recovery_target_name= \
		-c recovery_min_apply_delay=0 -c logging_collector=off -c ssl=off
	with_right
	keep_guard
	forget_dead_postmaster
	rm -f "$WORK/recovery.log"
	start_postgres "$WORK/recovery.log" "$@" 8<&-
	exec 9<&-
	comes_up "$FD_limit" waits_for_wal "$room" || {
		stop_recovery
		rm -rf "$room"
		rejoin_failed "it could not be recovered as a standby: $(last_words <"$WORK/recovery.log")"
	}
	END=$(echo 'select pg_last_wal_replay_lsn()' | FD_socket_dir=$room sql) END_IS=end
	stop_recovery
	rm -rf "$room"
	read_control
	case $END in *[!0-9A-F/]* | '') rejoin_failed "it did not say where its WAL ends: $(first_line "$END")" ;; esac
	[ "$CONTROL_STATE" = 'shut down in recovery' ] || rejoin_failed "it was not shut down cleanly ($CONTROL_STATE)"
}

stop_recovery() {
	as_owner "$FD_bin_dir/pg_ctl" -D "$DATA" -m fast -w -t 300 stop >/dev/null 2>&1 8<&- ||
		as_owner "$FD_bin_dir/pg_ctl" -D "$DATA" -m immediate -w -t 60 stop >/dev/null 2>&1 8<&- || :
}

# For more than there is: only then all that it has was replayed. Source: PostgreSQL documentation, "The Cumulative
# Statistics System", wait events of type Timeout.
waits_for_wal() {
	[ "$PID_FILE_STATUS" = ready ] && [ "$(echo "select wait_event = 'RecoveryRetrieveRetryInterval' from pg_stat_activity where backend_type = 'startup'" |
		FD_socket_dir=$1 sql)" = t ]
}

# Its WAL ends before the fork, or on the source's own timeline: FORK is empty.
is_followed() {
	FORK=
	[ "$CONTROL_TIMELINE" != "$FD_timeline" ] || return 0
	for one in $FD_history; do
		[ "${one%%:*}" != "$CONTROL_TIMELINE" ] || FORK=${one#*:}
	done
	[ -n "$FORK" ] || return 1
	read_position "$FORK"
	fork=$BYTES
	read_position "$END"
	# The checkpoint's own record follows its position.
	if [ "$END_IS" = start ]; then [ "$BYTES" -lt "$fork" ]; else [ "$BYTES" -le "$fork" ]; fi
}

can_rewind() {
	[ -n "$FORK" ] || return 1
	read_control
	printf '%s\n' "$said" | grep -q -E '^(wal_log_hints setting: *on|Data page checksum version: *[1-9])'
}

rewind_or_copy() {
	if ! can_rewind; then
		copy
	elif with_right && exec 9<&- && run_rewind --dry-run && put_aside; then
		rewind
	else
		copy
	fi
}

# pg_rewind must say that the two have diverged: without it, exit status 0 is no proof.
run_rewind() {
	: >"$WORK/log"
	owned "$WORK/log"
	as_owner "$FD_bin_dir/pg_rewind" --no-ensure-shutdown "$@" -D "$DATA" \
		--source-server="$(source_conninfo)" >>"$WORK/log" 2>&1 || return 1
	grep -q 'servers diverged at WAL location' "$WORK/log"
}

# Source: PostgreSQL documentation, "Connection Strings": what is quoted there.
source_conninfo() { printf "%s passfile='%s'" "$FD_source_conninfo" "$(printf '%s' "$WORK/passfile" | sed "s/['\\\\]/\\\\&/g")"; }

# What it alone has written is WAL from the fork on, which a rewind throws away.
keep_its_wal() {
	is_number "$WAL_SEGMENT" || return 1
	KEPT=$WORK/wal-$FD_epoch
	mkdir -p "$KEPT" || return 1
	segment_name "$CONTROL_TIMELINE" "$((fork / WAL_SEGMENT))"
	set +f
	for file in "$DATA/pg_wal/$(printf '%08X' "$CONTROL_TIMELINE")"????????????????; do
		if [ ! -f "$file" ] || is_before "${file##*/}" "$SEGMENT"; then continue; fi
		cp -p "$file" "$KEPT/" || return 1
	done
	set -f
}

rewind() {
	METHOD=rewind
	read_control
	keep_its_wal || rejoin_failed "the WAL that only it has could not be kept aside in $WORK"
	with_right
	enter rewinding
	{ : >"$WORK/spoiled" && sync "$WORK/spoiled" "$WORK" && chmod o+x "$DATA" && sync "$DATA"; } ||
		rejoin_failed "cannot write to $WORK"
	exec 9<&-
	run_rewind --progress || rejoin_failed "pg_rewind failed half way: $(complaint_of_log)"
	{ : >"$DATA/standby.signal" && owned "$DATA/standby.signal" && sync "$DATA/standby.signal" "$DATA"; } ||
		rejoin_failed "standby.signal could not be written in $DATA"
	each_own_file "$DATA" rm -rf # the other's
	{ : >"$WORK/rewound" && sync "$WORK/rewound" && rm -f "$WORK/spoiled" && sync "$WORK"; } || rejoin_failed "cannot write to $WORK"
}

complaint_of_log() {
	tr '\r' '\n' <"$WORK/log" | grep -m 1 -E 'error|fatal|ERROR|FATAL' || tail -n 1 "$WORK/log"
}

# Into a new directory: the old one stays as it is, guarded, until it is put aside in one rename.
copy() {
	METHOD=copy
	[ "$WORK" = "$PLACE.failoverd" ] ||
		rejoin_failed "it must be copied anew, and ${PLACE%/*} is not writable for $(id -un): docs/recovery.md"
	[ "$FD_tablespaces" = 0 ] || rejoin_failed "it must be copied anew, which is not done where there are tablespaces: docs/recovery.md"
	[ "$(stat -c %d "$WORK")" = "$(stat -c %d "$DATA")" ] ||
		rejoin_failed "it must be copied anew, and $DATA is a file system of its own: docs/recovery.md"
	rm -rf "$WORK/new"
	free=$(df -Pk "$WORK" | sed -n '2s/  */ /gp' | cut -d ' ' -f 4)
	{ is_number "$free" && is_number "$FD_total" && [ "$free" -gt "$((FD_total + FD_total / 10 + 65536))" ]; } ||
		rejoin_failed "it must be copied anew: $FD_total kB and a tenth more are needed, and $free kB are free beside $DATA"
	REJOIN_TOTAL=$FD_total
	with_right
	enter copying
	exec 9<&-
	{ mkdir -m 701 "$WORK/new" && chmod 701 "$WORK/new" && owned "$WORK/new"; } || rejoin_failed "cannot write to $WORK"
	: >"$WORK/log"
	owned "$WORK/log"
	as_owner "$FD_bin_dir/pg_basebackup" -D "$WORK/new" -X stream -c fast --no-password -d \
		"$(source_conninfo)" >>"$WORK/log" 2>&1 || rejoin_failed "pg_basebackup failed: $(complaint_of_log)"
	: >"$WORK/new/standby.signal" && owned "$WORK/new/standby.signal" && sync "$WORK/new/standby.signal" "$WORK/new"
	each_own_file "$WORK/new" rm -rf # the other's
	if [ -e "$WORK/spoiled" ]; then put_back "$WORK/new"; else each_own_file "$DATA" copy_into "$WORK/new"; fi
	dress "$WORK/new"
	with_right
	swap
}

swap() {
	KEPT=$WORK/old-$FD_epoch
	while [ -e "$KEPT" ]; do KEPT=${KEPT}a; done
	enter swapping
	mv "$DATA" "$KEPT" || rejoin_failed "$DATA cannot be put aside"
	mv "$WORK/new" "$DATA" || rejoin_failed "the copy cannot be put in place"
	sync "$WORK" "${WORK%/*}"
	rm -f "$WORK/spoiled" "$WORK/rewound"
	exec 9<&-
	find_data_dir
}

# dress DIRECTORY: its own files and what it follows, and only then may a server start on it.
dress() {
	[ -e "$1/standby.signal" ] || rejoin_failed "there is no standby.signal in $1"
	set +f
	rm -rf "$1"/pg_replslot/*
	set -f
	# A recovery target that a restore has left there would end its following, and promote it.
	{
		write_settings "$FD_secret_settings
recovery_target
recovery_target_time
recovery_target_xid
recovery_target_lsn
recovery_target_name
recovery_target_inclusive
recovery_target_action" "$1" && hold_at_target "$1"
	} || rejoin_failed "postgresql.auto.conf cannot be written"
	if [ ! -e "$1/failoverd.guard" ]; then
		printf 'epoch=%s\nincident=%s\nboot_id=%s\nlaid_at=%s\n' "$FD_epoch" "$FD_epoch" "$BOOT_ID" "$(date +%s)" \
			>"$1/failoverd.guard" && owned "$1/failoverd.guard"
	fi
	{ sync "$1/failoverd.guard" "$1" && chmod o-x "$1" && sync "$1"; } || rejoin_failed "$1 cannot be made ready"
}

# A zombie that nobody reaps would keep a server from starting; what the scan finds lives.
forget_dead_postmaster() {
	scan
	[ -z "$PROCESSES" ] || return 0
	rm -f "$DATA/postmaster.pid"
	socket_lock=$FD_socket_dir/.s.PGSQL.$FD_port.lock
	if { read -r holder <"$socket_lock"; } 2>/dev/null && is_number "$holder" && ! read_stat "/proc/$holder" &&
		[ "$STATE" = Z ]; then
		rm -f "$socket_lock"
	fi
}

start_as_standby() {
	keep_guard
	forget_dead_postmaster
	note_log
	start_service 8<&- || :
	scan
	find_postmaster || rejoin_failed "the server did not start: $(why_not_started)"
}
