# The background process that turns a data directory back into a standby. If it is killed at any
# point, the directory either starts as a standby or does not start at all. pg_rewind removes
# standby.signal, so the directory has mode o+x while it runs, and PostgreSQL refuses to start with
# that mode. Source: src/backend/utils/init/miscinit.c, checkDataDir.
#
# The first method that applies is used: follow (nothing was written after the fork, so streaming is
# enough), rewind, or a full copy (copy.sh).

verb_rejoin_run() {
	trap '' HUP PIPE
	find_work
	# shellcheck disable=SC2153 # assigned in rejoin.sh
	exec 8<>"$WORK/lock"
	lock_within 5 8 || exit 1
	read_rejoin
	# shellcheck disable=SC2317 # there is no caller, so errors go to the state file
	finish() { rejoin_failed "$3"; }
	# shellcheck disable=SC2317
	cannot() { rejoin_failed "$1"; }
	find_destination
	read_boot
	PREPARED=no DISCARDS=no START_FAILURE='' HAD_TORN_RECORD=no
	rm -rf "$WORK/common-wal" # left by an interrupted rewind
	keep_passfile || rejoin_failed "cannot write to $WORK"
	find_configuration
	if [ "$CONTENT" = replacing ]; then
		REJOIN_UNTOUCHED=
		load_volumes || rejoin_failed "$WORK/volumes is missing, so the interrupted copy cannot be completed"
		replace_data
	fi
	[ -n "$FD_request" ] || check_volumes
	if [ -z "$FD_again" ] && has_installed_copy; then
		METHOD=$COPY_METHOD REJOIN_RESUMED=yes
	elif [ "$FD_method" = copy ]; then
		prepare_full_copy
	fi
	lock_and_check
	[ ! -e "$WORK/cancel" ] || rejoin_failed "it was cancelled" cancel
	REJOIN_UNTOUCHED=
	[ ! -f "$DATA/PG_VERSION" ] || keep_guard
	[ "$CONTENT" != cluster ] || ! would_lose_unarchived_wal || keep_unarchived_wal ||
		rejoin_failed "its unarchived WAL could not be saved in $WORK, which may lack the space"
	stop_what_runs
	exec 9<&-
	# Restore the node's own files if an earlier run stopped before its rewind began.
	[ -e "$WORK/spoiled" ] || [ -e "$WORK/rewound" ] || put_back "$DATA"
	if [ -n "$REJOIN_RESUMED" ]; then
		:
	elif [ -e "$WORK/rewound" ] && [ "$FD_method" = auto ]; then
		METHOD=rewind
	elif [ -e "$WORK/spoiled" ] || [ "$FD_method" = copy ]; then
		make_full_copy
	elif [ -n "$COPY_STAGE" ] && is_barred; then
		# An interrupted copy has left the mode with which no server starts, even for crash recovery.
		make_full_copy
	elif crashed_at_fork; then
		METHOD=follow START_FAILURE=interrupted # A failed start is repeated after a private recovery.
		discard_torn_record
	elif ! find_end; then
		REJOIN_NOTE="an exclusive backup that never ended prevented its crash recovery"
		make_full_copy
	elif is_followed; then
		METHOD=follow
		[ -z "$FORK" ] || [ "$END_IS" != end ] || { read_position "$END" && [ "$BYTES" != "$fork" ]; } || discard_torn_record
	else
		rewind_or_copy
	fi
	[ "$METHOD" != rewind ] || put_back "$DATA"
	# The node keeps its own settings, which a freeze may have replaced.
	! is_frozen || write_settings "$(settings_before_freeze)" || rejoin_failed "postgresql.auto.conf cannot be written"
	case $METHOD in copy | restore) configure_copy ;; esac
	configure_standby "$DATA"
	if must_rejoin_without_archive; then
		lock_and_check
		begin_bypass && hide_later_timelines
	else
		lock_and_check
	fi
	enter starting
	exec 9<&-
	start_as_standby
	enter started
	exit 0
}

# rejoin_failed REASON [CAUSE]: record the failure and exit. An incomplete copy is removed, because it
# may have filled the disk.
rejoin_failed() {
	REJOIN_REASON=$(first_line "$1")$(full_disk_note) REJOIN_CAUSE=${2-}
	rm -rf "$WORK/passfile" "$WORK/common-wal"
	case ${COPY_STAGE-} in staged | moving_*) ;; *) ! load_volumes || remove_staging ;; esac
	enter failed
	exit 1
}

# Call before each change to the data directory. Check that it belongs to this cluster, lock it, and
# check that no later incident has acted on this host.
lock_and_check() {
	[ "$SYSTEM_IDENTIFIER" = "$FD_system_identifier" ] || rejoin_failed "$DATA belongs to another cluster (system identifier $SYSTEM_IDENTIFIER)"
	exec 9<"$DATA"
	lock_within 30 9 || rejoin_failed "another action on $DATA is in progress"
	read_epoch
	# No owner is recorded before the first incident.
	{ [ "$SEEN_EPOCH" = "$FD_epoch" ] && { [ -z "$SEEN_OWNER" ] || [ "$SEEN_OWNER" = "$FD_owner" ]; }; } ||
		rejoin_failed "a later failover (incident $SEEN_EPOCH) has acted on this host" interrupted
}

# Fail if the WAL or a tablespace is missing. Crash recovery would skip its files for good, and a
# rewind or a copy would fill the mount point. A rewind or a restore may itself leave them incomplete.
check_volumes() {
	unmounted=$(missing_volume)
	[ -z "$unmounted" ] || rejoin_failed "$unmounted" unusable
}

# Print which of them is missing, or nothing.
missing_volume() {
	{ [ ! -e "$WORK/spoiled" ] && [ ! -e "$DATA/backup_label" ]; } || return 0
	if ! has_wal; then
		printf '%s/pg_wal has no WAL. Is its file system mounted?' "$DATA"
	elif ! each_entry "$DATA/pg_tblspc" has_tablespace_data; then
		printf 'the tablespace in %s has no data. Is its file system mounted?' "$(readlink "$DATA/pg_tblspc/$tablespace")"
	fi
}

has_tablespace_data() {
	tablespace=${1##*/}
	[ ! -L "$1" ] || ! each_entry "$1" is_not_tablespace_data
}

# Create our guard, unless a standby.signal already prevents a read-write start.
keep_guard() {
	read_guard
	[ "$GUARD" != none ] || lay_guard 2>/dev/null || rejoin_failed "standby.signal could not be written in $DATA"
}

stop_what_runs() {
	scan
	[ -n "$PROCESSES" ] || return 0
	may_be_stopped || rejoin_failed "$PROBLEM"
	FD_fast_seconds=30
	some_are_stopped || stop_fast || :
	[ -z "$PROCESSES" ] || stop_immediately || kill_all
	scan
	[ -z "$PROCESSES" ] || rejoin_failed "the server did not stop"
	{ [ "$CONTENT" != cluster ] || [ ! -f "$DATA/PG_VERSION" ]; } || read_control
}

keep_passfile() {
	[ -n "$FD_secret_passfile" ] || return 0
	printf '%s\n' "$FD_secret_passfile" >"$WORK/passfile" && owned "$WORK/passfile"
}

# is_of_this_node NAME: succeed if this entry of the data directory is specific to the node, such as
# its configuration, certificates or logs. A rewind or a copy would replace it with the source's.
is_of_this_node() {
	case $1 in
	pg_hba.conf | pg_ident.conf | pg_hosts.conf | pg_log) ;;
	'*' | '.[!.]*' | lost+found | pgsql_tmp.* | PG_VERSION | base | global | pg_* | backup_label* | tablespace_map* | backup_manifest* | \
		postmaster.* | *.signal | failoverd.* | current_logfiles* | promote | fallback_promote | logrotate) return 1 ;;
	esac
}

# each_own_file DIRECTORY COMMAND...: call COMMAND with each node-specific path, until it fails.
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

# move_into DIRECTORY FILE: move FILE durably. A rename works for any file, even another user's, as
# long as we own the directories. Across mounts, the name always holds a whole file in at least one
# place, and a partial one in neither.
move_into() {
	arrival=${1:?}/${2##*/} incoming=$1/pgsql_tmp.moving outgoing=${2%/*}/pgsql_tmp.moving
	if is_same_mount "${2%/*}" "$1"; then
		rm -rf "$arrival"
		mv "$2" "$1/" && sync "$1" "${2%/*}"
	else
		{ [ "$ME" = 0 ] || [ -z "$(find "$2" -type d ! -user "$ME")" ]; } && rm -rf "$incoming" "$outgoing" &&
			cp -a "$2" "$incoming" && sync_found "$incoming" -type f -o -type d &&
			rm -rf "$arrival" && mv "$incoming" "$arrival" && sync "$1" &&
			mv "$2" "$outgoing" && sync "${2%/*}" && rm -rf "$outgoing"
	fi 2>/dev/null
}

# Move the node's own files to saved/. If one cannot be moved, such as another user's directory,
# move them all back and fail. Logs can be large, so they are not moved across file systems.
put_aside() {
	create_directory "$WORK/saved" && each_own_file "$DATA" put_one_aside && return 0
	put_back "$DATA"
	return 1
}

put_one_aside() {
	case ${1##*/} in log | pg_log) [ "$(stat -c %d "$WORK")" = "$(stat -c %d "$DATA")" ] || return 0 ;; esac
	move_into "$WORK/saved" "$1"
}

put_back() {
	[ ! -d "$WORK/saved" ] || each_own_file "$WORK/saved" move_into "$1" ||
		rejoin_failed "the node-specific files that were set aside for the rejoin cannot be moved back from $WORK/saved to $1"
}

as_owner() {
	# shellcheck disable=SC2086 # split the command prefix into words
	timeout -k 5 "$FD_limit" $FD_become "$@" 9<&- </dev/null
}

# Succeed if a crashed primary's WAL ends exactly at the fork. It can then start as a standby at once,
# whereas after a private recovery it would replay the same WAL a second time.
crashed_at_fork() {
	{ [ "$CONTROL_STATE/$REJOIN_TRIES" = 'in production/0' ] && [ ! -e "$DATA/backup_label" ]; } || return 1
	find_fork
	{ [ -n "$FORK" ] && read_position "$CHECKPOINT_LSN" && [ "$BYTES" -lt "$fork" ]; } || return 1
	(FD_timeline=$CONTROL_TIMELINE FD_start=$FORK FD_seconds=10 find_wal_end && [ "$WAL_END" = "$fork" ])
}

# Erase the length of an unfinished record at the fork that would continue in the next segment, as
# after a PANIC on a full disk. A standby would request only the rest of it from the new timeline, and
# then wait for that segment or end in a PANIC. Call this only if the valid WAL ends at the fork.
# Source: src/backend/access/transam/xlogrecovery.c, WaitForWALToBecomeAvailable.
discard_torn_record() {
	offset=$((fork % WAL_SEGMENT))
	[ "$offset" != 0 ] || return 0 # The new timeline has that whole segment.
	[ "$((offset % WAL_BLOCK))" != 0 ] || offset=$((offset + 24)) # the page header
	segment_name "$CONTROL_TIMELINE" "$((fork / WAL_SEGMENT))"
	length=$(od -A n -j "$offset" -N 4 -t u4 "$DATA/pg_wal/$SEGMENT" 2>/dev/null | tr -d ' ')
	is_number "$length" && [ "$((offset + length + (length / WAL_BLOCK + 2) * 24))" -gt "$WAL_SEGMENT" ] || return 0
	lock_and_check
	{ dd if=/dev/zero of="$DATA/pg_wal/$SEGMENT" bs=4 seek="$((offset / 4))" count=1 conv=notrunc && sync "$DATA/pg_wal/$SEGMENT"; } 2>/dev/null ||
		rejoin_failed "$DATA/pg_wal/$SEGMENT cannot be written"
	exec 9<&-
	HAD_TORN_RECORD=yes
}

# Set END to the end of the server's WAL. After a clean shutdown as a primary, that is the shutdown
# checkpoint. Otherwise start the server once as an isolated standby, let it replay all its WAL, and
# stop it. pg_rewind requires a clean shutdown, and its own crash recovery fails if standby.signal
# exists. Fail if the recovery could never end.
find_end() {
	END=$CHECKPOINT_LSN END_IS=start FOUND_STATE=$CONTROL_STATE
	[ "$CONTROL_STATE" != 'shut down' ] || return 0
	enter recovering
	lock_and_check
	keep_guard
	cancel_exclusive_backup
	if awaits_end_of_backup; then
		exec 9<&-
		return 1
	fi
	rm -f "$WORK/recovery.log"
	recovery_log=$WORK/recovery.log
	{
		make_room && { [ -z "$(full_disk_note)" ] || recovery_log=$ROOM/recovery.log; } && start_recovery "$recovery_log" 8<&-
	} || rejoin_failed "no temporary files can be created in /tmp"
	exec 9<&-
	STOPPED_FOR='' measured_at=$NOW recovery_began=$NOW
	{ comes_up "$FD_limit" has_replay_ended "$ROOM" && [ -z "$STOPPED_FOR" ]; } || {
		[ "$((NOW - recovery_began))" -lt "$((FD_limit * 100))" ] || STOPPED_FOR=limit
		stop_recovery
		recovery_error=$(last_words <"$recovery_log")
		clean_up_recovery
		fail_if_stopped "its crash recovery"
		rejoin_failed "recovery as a standby failed: $recovery_error" unusable
	}
	END=$(echo 'select pg_last_wal_replay_lsn()' | FD_socket_dir=$ROOM sql) END_IS=end
	stop_recovery
	clean_up_recovery
	fail_if_stopped "its crash recovery"
	read_control
	case $END in *[!0-9A-F/]* | '') rejoin_failed "the server did not report the end of its WAL: $(first_line "$END")" ;; esac
	[ "$CONTROL_STATE" = 'shut down in recovery' ] || rejoin_failed "the server did not shut down cleanly (control file state: $CONTROL_STATE)"
}

stop_recovery() {
	{ [ -z "$STOPPED_FOR" ] && as_owner "$FD_bin_dir/pg_ctl" -D "$DATA" -m fast -w -t "$FD_stall" stop >/dev/null 2>&1 8<&-; } && return
	scan
	[ -n "$PROCESSES" ] || return 0
	STOPPED_FOR=${STOPPED_FOR:-stall}
	! stop_immediately || return 0
	kill_processes
	wait_for 300 0.05 is_empty || :
}

# has_replay_ended SOCKET_DIRECTORY: succeed if the server has replayed all its WAL, or if the replay
# has stalled. In that case, set STOPPED_FOR.
has_replay_ended() {
	! waits_for_wal "$1" || return 0
	[ "$((NOW - measured_at))" -ge 100 ] || return 1
	own_socket_dir=$FD_socket_dir FD_socket_dir=$1
	measure_replay
	FD_socket_dir=$own_socket_dir measured_at=$NOW
	[ "$REPLAY_IDLE_S" -ge "$FD_stall" ] && STOPPED_FOR=stall
}

# Succeed once the startup process is waiting for more WAL, which means that it has replayed
# everything. Source: PostgreSQL documentation, "The Cumulative Statistics System", wait events of
# type Timeout.
waits_for_wal() {
	[ "$PID_FILE_STATUS" = ready ] && [ "$(echo "select wait_event = 'RecoveryRetrieveRetryInterval' from pg_stat_activity where backend_type = 'startup'" |
		FD_socket_dir=$1 sql)" = t ]
}

# Succeed if the server can simply stream: its WAL ends before the fork or is on the source's
# timeline. Set FORK to the position where the source left the server's timeline, if it did.
is_followed() {
	FORK=
	[ "$CONTROL_TIMELINE" != "$FD_timeline" ] || return 0
	find_fork
	[ -n "$FORK" ] || return 1
	! has_followed || return 0
	read_position "$END"
	# If END is the start of the checkpoint record, the WAL extends beyond END.
	if [ "$END_IS" = start ]; then [ "$BYTES" -lt "$fork" ]; else [ "$BYTES" -le "$fork" ]; fi
}

# Succeed if the server ran as a standby on the source's timeline, but made no restartpoint there.
# A server that was promoted separately may have the same timeline number, with another history.
has_followed() {
	case $FOUND_STATE in *recovery) ;; *) return 1 ;; esac
	[ "$(control_value "Min recovery ending loc's timeline")" = "$FD_timeline" ] &&
		say_history "$(printf '%08X' "$FD_timeline")" | grep -q -x "history=$CONTROL_TIMELINE:$FORK"
}

can_rewind() {
	{ [ -n "$FORK" ] && ! keeps_old_data_inside; } || return 1
	read_control
	printf '%s\n' "$output" | grep -q -E '^(wal_log_hints setting: *on|Data page checksum version: *[1-9])'
}

# Succeed if a rewound server could get the WAL since the fork neither from the source nor from an
# archive. pg_rewind does not check that. An archive cannot be ruled out by trying it, because its
# command may work only with credentials from the server's unit.
is_fork_segment_gone() {
	has_source_removed_fork && ! { may_be_set restore_command && [ -n "$(configured restore_command)" ]; }
}

has_source_removed_fork() {
	[ -n "${FORK-}" ] && is_lsn "$FD_oldest_wal" && read_position "$FD_oldest_wal" && [ "$fork" -lt "$BYTES" ]
}

rewind_or_copy() {
	if ! can_rewind; then
		make_full_copy
	elif is_fork_segment_gone; then
		REJOIN_NOTE="the primary no longer had the WAL that a rewind needs"
		make_full_copy
	elif lock_and_check && enter rehearsing && exec 9<&- && run_rewind --dry-run && put_aside; then
		rewind
	else
		make_full_copy
	fi
}

# Run pg_rewind. Exit status 0 is not enough: it must also report that the servers diverged.
run_rewind() {
	run_watched measure_rewind "$FD_bin_dir/pg_rewind" --no-ensure-shutdown --progress "$@" -D "$DATA" \
		--source-server="$(source_conninfo)" || {
		fail_if_stopped pg_rewind
		return 1
	}
	grep -q 'servers diverged at WAL location' "$WORK/log"
}

# Print the source's connection string. For the quoting, see "Connection Strings" in the PostgreSQL
# documentation.
source_conninfo() { printf "%s passfile='%s'" "$FD_source_conninfo" "$(printf '%s' "$WORK/passfile" | sed "s/['\\\\]/\\\\&/g")"; }

# keep_its_wal COMMAND...: save the WAL from the fork onward, which only this node has. COMMAND is
# called with a file and the directory to save it in. Call find_fork first.
keep_its_wal() {
	is_number "$WAL_SEGMENT" || return 1
	make_kept_wal || return 1
	segment_name "$CONTROL_TIMELINE" "$((fork / WAL_SEGMENT))"
	each_entry "$DATA/pg_wal" keep_segment "$@" && sync "$kept_wal" "$WORK"
}

# Create kept_wal, the directory for the WAL that only this node has.
make_kept_wal() {
	kept_wal=$WORK/wal-$FD_epoch
	create_directory "$kept_wal" || return 1
	case "$KEPT, " in *"$kept_wal, "*) ;; *) KEPT=$KEPT${KEPT:+, }$kept_wal ;; esac
}

# Save a WAL segment if it is from the fork onward. Later timelines are included, because a server
# that crashed soon after its promotion has WAL of a later timeline than its control file shows.
keep_segment() {
	eval "file=\${$#}"
	name=${file##*/}
	is_segment_name "$name" || return 0
	! { is_before "$name" "$SEGMENT" || is_before "${name#????????}" "${SEGMENT#????????}"; } || return 0
	"$@" "$kept_wal/" && sync "$kept_wal/$name"
}

is_segment_name() {
	case $1 in *[!0-9A-F]*) return 1 ;; ????????????????????????) ;; *) return 1 ;; esac
}

link_or_duplicate() { ln -f "$@" 2>/dev/null || cp -p "$@"; }

# A rewound server replays from the redo point of the last common checkpoint, but pg_rewind deletes
# the segments that the source no longer has. Newer releases spare only those from the checkpoint's
# record onward. Without room for this copy, the rewind may still succeed.
# Source: src/bin/pg_rewind/parsexlog.c, findLastCheckpoint.
save_common_wal() {
	earliest=0/0
	read_position "$CHECKPOINT_LSN"
	[ "$BYTES" -ge "$fork" ] || earliest=$(control_value "Latest checkpoint's REDO location")
	{ mkdir "$WORK/common-wal" && each_common_segment "$DATA/pg_wal" "$earliest" save_segment; } ||
		rm -rf "$WORK/common-wal"
}

save_segment() { link_or_duplicate "$1" "$WORK/common-wal/"; }

restore_common_wal() {
	earliest=$(sed -n 's|^START WAL LOCATION: \([0-9A-F/]*\).*|\1|p' "$DATA/backup_label")
	each_common_segment "$WORK/common-wal" "${earliest:-0/0}" restore_segment &&
		sync "$DATA/pg_wal" "$DATA/pg_wal/archive_status" && rm -rf "$WORK/common-wal"
}

# Mark the segment as archived, as the WAL receiver would if it came from the source.
restore_segment() {
	restored=$DATA/pg_wal/${1##*/} archived=$DATA/pg_wal/archive_status/${1##*/}.done
	[ ! -e "$restored" ] || return 0
	link_or_duplicate "$1" "$restored" && sync "$restored" && true >>"$archived" && owned "$archived"
}

# each_common_segment DIRECTORY POSITION COMMAND: call COMMAND with each segment of any timeline, from
# the one that holds POSITION to the last one before the fork's.
each_common_segment() {
	read_position "$2"
	segment_name 0 "$((BYTES / WAL_SEGMENT))"
	first_number=${SEGMENT#????????}
	segment_name 0 "$((fork / WAL_SEGMENT))"
	each_entry "$1" if_common_segment "$3"
}

if_common_segment() {
	name=${2##*/}
	is_segment_name "$name" && is_before "${name#????????}" "${SEGMENT#????????}" || return 0
	is_before "${name#????????}" "$first_number" || "$@"
}

# use_saved_files PREFIX: make the source's connection string name the certificates that were put
# aside from the data directory. PREFIX is what precedes a path there.
use_saved_files() {
	rest=$FD_source_conninfo FD_source_conninfo=
	while [ "${rest#*"$1$FD_data_dir/"}" != "$rest" ]; do
		FD_source_conninfo=$FD_source_conninfo${rest%%"$1$FD_data_dir/"*}$1
		rest=${rest#*"$1$FD_data_dir/"}
		is_of_this_node "${rest%%[/ ]*}" && folder=$WORK/saved || folder=$FD_data_dir
		FD_source_conninfo=$FD_source_conninfo$folder/
	done
	FD_source_conninfo=$FD_source_conninfo$rest
}

rewind() {
	METHOD=rewind
	read_control
	{ keep_its_wal cp -p && keep_unarchived_wal; } || rejoin_failed "the WAL that only this node has could not be saved in $WORK"
	save_common_wal
	lock_and_check
	enter rewinding
	{ replace_file "$WORK/spoiled" 600 </dev/null && chmod o+x "$DATA" && sync "$DATA"; } ||
		rejoin_failed "cannot write to $WORK"
	exec 9<&-
	use_saved_files "=" && use_saved_files "='"
	run_rewind || rejoin_failed "pg_rewind failed partway through: $(complaint_of_log)"
	restore_common_wal || rejoin_failed "the WAL that pg_rewind removed could not be restored in $DATA/pg_wal"
	{ true >>"$DATA/standby.signal" && owned "$DATA/standby.signal" && sync "$DATA/standby.signal" "$DATA"; } ||
		rejoin_failed "standby.signal could not be written in $DATA"
	each_own_file "$DATA" rm -rf # these came from the source
	rm -rf "$DATA/pgsql_tmp.failoverd" # so did this, because a node that keeps data there is not rewound
	{ sync "$DATA" && replace_file "$WORK/rewound" 600 </dev/null && remove_files "$WORK/spoiled"; } || rejoin_failed "cannot write to $WORK"
}

complaint_of_log() {
	tr '\r' '\n' <"$WORK/log" | grep -m 1 -E 'error|fatal|ERROR|FATAL' || tail -n 1 "$WORK/log" | grep . ||
		echo "the program printed no message"
}

# A reload logs a changed primary_conninfo, so move the password, its last option, to a file.
move_password_to_file() {
	case $FD_secret_settings in *' password='*) ;; *) return 0 ;; esac
	write_passfile || return 1
	rm -f "$DATA/replication.pgpass" # an earlier release's, which base backups would include
	FD_secret_settings="${FD_secret_settings%%" password="*} passfile=$PASSFILE'$LINE_END${FD_secret_settings##*"$LINE_END"}"
}

# follow_latest_timeline DIRECTORY: override a timeline that a restore has left in any configuration file.
# The node could otherwise never reach the source's timeline.
follow_latest_timeline() {
	may_be_set recovery_target_timeline || return 0
	[ "$(configured recovery_target_timeline "$1")" = latest ] || write_settings "$(set_to recovery_target_timeline latest)" "$1"
}

# configure_standby DIRECTORY: configure the directory as a standby of the source, and only then restore the
# mode that allows a server to start on it.
configure_standby() {
	[ -e "$1/standby.signal" ] || rejoin_failed "there is no standby.signal in $1"
	# A node that needed no rewind still has the WAL that it retained for the consumers.
	set +f
	for old_slot in "$1"/pg_replslot/*; do [ "${old_slot##*/}" = "$RETAINING_SLOT" ] || rm -rf "$old_slot"; done
	set -f
	move_password_to_file || rejoin_failed "the password file cannot be written"
	# Unset any recovery target left by a restore, which would stop streaming and promote the server.
	{
		write_settings "$FD_secret_settings
recovery_target
recovery_target_time
recovery_target_xid
recovery_target_lsn
recovery_target_name
recovery_target_inclusive
recovery_target_action" "$1" && hold_at_target "$1" && follow_latest_timeline "$1"
	} || rejoin_failed "postgresql.auto.conf cannot be written"
	if [ ! -e "$1/failoverd.guard" ]; then
		printf 'epoch=%s\nincident=%s\nboot_id=%s\nlaid_at=%s\n' "$FD_epoch" "$FD_epoch" "$BOOT_ID" "$(date +%s)" |
			replace_owned "$1/failoverd.guard"
	fi
	{ sync "$1/failoverd.guard" "$1" && chmod o-x "$1" && sync "$1"; } || rejoin_failed "$1 cannot be prepared for startup"
}

start_as_standby() {
	keep_guard
	forget_dead_postmaster
	note_log
	# A unit can report success before the postmaster has written its PID file.
	! start_service 8<&- || wait_for 1000 0.05 has_postmaster_or_failed || :
	scan
	find_postmaster || rejoin_failed "the server did not start: $(why_not_started)" "$START_FAILURE"
}
