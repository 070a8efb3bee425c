# Make a node a standby: an old primary, a diverged standby, or a node that is rebuilt or new. These
# verbs start, inspect and finish the background process that does the work (rewind_or_copy.sh), and
# prepare the primary for it.
#
# All state is in one work directory, normally next to the data directory:
#   lock       held for as long as the background process or one of its children is running
#   state      key=value lines (phase, method, source, reason ...); replaced atomically
#   spoiled    a rewind started but did not finish, so only a full copy can repair the data
#   rewound    a rewind finished; it must not run again before the server has streamed
#   saved/     the node's own configuration, certificates and logs, kept here during a rewind
#   wal-EPOCH  the WAL that only this node had, because it is from after the fork or was not archived
#   copy, volumes, emptied, new/, old-EPOCH   the state of a full copy (copy.sh, copy_volumes.sh)
#   progress, replay, stopped, cancel         the progress of the current step (progress.sh)
#   log        the output of pg_rewind, pg_basebackup or the restore command

# Set PLACE to the resolved path of the data directory and WORK to the work directory. If the parent
# directory is not writable, WORK is in the state directory. Neither has to exist yet.
find_work() {
	{ PLACE=$(readlink -f "$FD_data_dir") && [ -d "${PLACE%/*}/" ]; } ||
		finish "$EXIT_NO_DATA_DIR" no_data_dir "no data directory at $FD_data_dir"
	WORK=$PLACE.failoverd
	if [ ! -d "$WORK" ] && [ ! -w "${PLACE%/*}/" ]; then
		find_host_state
		WORK=$HOST_STATE/rejoin.$FD_port
	fi
}

# Load the state file. PHASE is empty if no rejoin was started. REJOIN_SOURCE is the primary to
# follow. REJOIN_CAUSE is a code for the reason of a failure. REJOIN_UNTOUCHED is set until the
# server is stopped or its files are changed.
read_rejoin() {
	PHASE='' METHOD='' REJOIN_SOURCE='' REJOIN_REASON='' REJOIN_SINCE=0 REJOIN_BOOT='' REJOIN_TOTAL='' KEPT=''
	REJOIN_REQUEST='' REJOIN_CAUSE='' REJOIN_DAMAGED='' REJOIN_NOTE='' REJOIN_TRIES=0 REJOIN_UNTOUCHED='' REJOIN_RESUMED=''
	COPY_FROM=''
	[ -r "$WORK/state" ] || return 0
	read_keys phase:PHASE method:METHOD source:REJOIN_SOURCE reason:REJOIN_REASON since:REJOIN_SINCE boot_id:REJOIN_BOOT \
		total:REJOIN_TOTAL kept:KEPT request:REJOIN_REQUEST cause:REJOIN_CAUSE damaged:REJOIN_DAMAGED note:REJOIN_NOTE \
		tries:REJOIN_TRIES untouched:REJOIN_UNTOUCHED resumed:REJOIN_RESUMED from:COPY_FROM <"$WORK/state"
}

# enter PHASE: write the state file and sync it to disk.
enter() {
	PHASE=$1
	read_boot
	read_now
	rm -f "$WORK/progress" "$WORK/replay"
	state_text=$(say phase "$PHASE" method "$METHOD" source "$REJOIN_SOURCE" reason "$REJOIN_REASON" since "$NOW" boot_id "$BOOT_ID" \
		total "$REJOIN_TOTAL" kept "$KEPT" request "$REJOIN_REQUEST" cause "$REJOIN_CAUSE" damaged "$REJOIN_DAMAGED" \
		note "$REJOIN_NOTE" tries "$REJOIN_TRIES" untouched "$REJOIN_UNTOUCHED" resumed "$REJOIN_RESUMED" \
		from "$COPY_FROM")
	printf '%s\n' "$state_text" >"$WORK/state.new" && put_in_place "$WORK/state.new" "$WORK/state" && return 0
	# A full disk has no room for a new file. Overwrite the old one's block, and blank out its end.
	rm -f "$WORK/state.new"
	[ -s "$WORK/state" ] && printf "%-$(stat -c %s "$WORK/state")s" "$state_text$LINE_END" 1<>"$WORK/state" && sync "$WORK/state"
}

# Print a clause if the data or WAL disk is full. The server cannot log its error there.
full_disk_note() {
	for volume in "$PLACE" "$PLACE/pg_wal/" "$WORK"; do
		! is_full "$volume" || { printf '; the disk of %s is full' "${volume%/}" && break; }
	done
}

# Succeed if the background process, or a child that outlived it, is running. The lock is shared,
# so that two callers do not take each other for that process.
rejoin_runs() {
	[ -e "$WORK/lock" ] || return 1
	(exec 8<"$WORK/lock" && ! flock -s -n 8)
}

say_progress() {
	case $PHASE in
	copying | restoring | rehearsing | rewinding)
		{ read -r done_kb total_kb rate_kb <"$WORK/progress"; } 2>/dev/null || done_kb=0 total_kb=$REJOIN_TOTAL rate_kb=0
		say copied_kb "$done_kb" total_kb "$total_kb" rate_kb "$rate_kb"
		;;
	started)
		# Measure the replay only after three seconds, because most servers begin to stream at once.
		[ "$1" -ge 3 ] || [ "$REJOIN_BOOT" != "$BOOT_ID" ] || return 0
		{ cd -P "$FD_data_dir" && DATA=$PWD && cd / && OWNER=$(stat -c %u "$DATA"); } 2>/dev/null || return 0
		scan
		[ -n "$PROCESSES" ] || say server_exited yes
		measure_replay
		say replay_idle_seconds "$REPLAY_IDLE_S" replay_busy "$REPLAY_BUSY" replay_position "$REPLAY_POSITION"
		[ "$REPLAY_IDLE_S" -lt 5 ] || say last_error "$(recent_error)"
		;;
	esac
}

# say_rejoin yes|no: report the state, and whether the process was running before it was read.
say_rejoin() {
	read_boot
	read_now
	say_boot
	say running "$1" phase "${PHASE:-none}" method "$METHOD" source "$REJOIN_SOURCE" failure "$REJOIN_REASON" kept "$KEPT" \
		request "$REJOIN_REQUEST" cause "$REJOIN_CAUSE" damaged "$REJOIN_DAMAGED" tries "$REJOIN_TRIES" \
		untouched "$REJOIN_UNTOUCHED" resumed "$REJOIN_RESUMED" copied_from "$COPY_FROM" note "$REJOIN_NOTE"
	phase_seconds=0
	if [ "$REJOIN_BOOT" = "$BOOT_ID" ] && is_number "$REJOIN_SINCE"; then
		phase_seconds=$(((NOW - REJOIN_SINCE) / 100))
		say seconds "$phase_seconds"
	fi
	say_progress "$phase_seconds"
}

# Report the state of the rejoin. This needs no epoch, and changes nothing outside the work directory.
verb_rejoin_status() {
	need flock tail tr
	find_work
	if rejoin_runs; then is_running=yes; else is_running=no; fi
	read_rejoin
	say_rejoin "$is_running"
	if [ -z "$PHASE" ] && shutdown=$(find_data_dir && [ "$CONTROL_STATE" = 'shut down' ] && echo "$CONTROL_TIMELINE:$CHECKPOINT_LSN"); then
		say shutdown "$shutdown"
	fi
	if [ "$is_running" = no ] && unmounted=$(find_data_dir && read -r MAJOR <"$DATA/PG_VERSION" && missing_volume); then
		say missing_volume "$unmounted"
	fi
	finish 0 seen ""
}

# Start the background process. FD_method is auto (the first method that works) or copy. FD_source
# is the node to follow. FD_request identifies an operator's `failoverd rebuild`. FD_forward names
# the arguments that describe this node and are passed on to the process.
verb_rejoin_start() {
	need setsid flock mkdir du df tail tr cp mv ln find sync rm chown date kill
	[ -n "$FD_program" ] || cannot "internal error: the daemon's request lacks the script that performs the rejoin"
	case $FD_method in auto | copy) ;; *) cannot "unknown rejoin method: $FD_method" ;; esac
	[ -z "$FD_in_place" ] || [ -n "$FD_request" ] || cannot "data may be deleted only for a rebuild that an operator requested"
	find_work
	! rejoin_runs || already_running
	read_rejoin
	find_destination
	take_lock
	check_expiry
	take_epoch
	make_work || cannot "cannot create the directory $WORK as $(id -un)$(full_disk_note)"
	scan
	[ -z "$OTHER_MANAGER" ] ||
		finish "$EXIT_OTHER_MANAGER" other_manager "$OTHER_MANAGER also manages this server and would conflict with failoverd"
	may_be_stopped || finish "$EXIT_ALIVE" alive "$PROBLEM"
	forget_lease
	read_rejoin
	[ "$PHASE" != started ] || [ -n "$FD_again" ] || REJOIN_CAUSE=interrupted
	if [ "$REJOIN_CAUSE/$REJOIN_REQUEST/$REJOIN_SOURCE" = "interrupted/$FD_request/$FD_source" ]; then
		REJOIN_TRIES=$((REJOIN_TRIES + 1))
	else
		REJOIN_TRIES=0
	fi
	[ "$REJOIN_REQUEST" = "$FD_request" ] || REJOIN_NOTE=''
	adopt_overtaken_copy
	if [ -n "$FD_again" ] && error=$(recent_error) && [ -n "$error" ]; then
		REJOIN_NOTE="before the copy, the last error in its log was $error"
	fi
	[ -z "$FD_again" ] || [ "$METHOD" != restore ] || REJOIN_NOTE="the restored backup was not used, because the standby started from it did not catch up"
	METHOD='' REJOIN_SOURCE=$FD_source REJOIN_REASON='' REJOIN_TOTAL='' REJOIN_REQUEST=$FD_request REJOIN_CAUSE=''
	REJOIN_DAMAGED='' REJOIN_UNTOUCHED=yes REJOIN_RESUMED='' COPY_FROM=''
	rm -f "$WORK/cancel"
	enter begun || cannot "cannot write to $WORK$(full_disk_note)"
	exec 9<&-
	start_rejoining
	read_rejoin
	say_rejoin yes
	finish 0 started ""
}

# A rebuild cancels a running rejoin. If that has completed its copy anyway, use it for the rebuild.
adopt_overtaken_copy() {
	[ -e "$WORK/cancel" ] || return 0
	[ "$PHASE/$COPY_STAGE/$COPY_REQUEST/${COPY_FROM:-$FD_source}" = "started/installed//${FD_copy_from:-$FD_source}" ] || return 0
	COPY_REQUEST=$FD_request
	record_stage installed
}

# Succeed if no server runs here that could be a primary. Otherwise set PROBLEM. Call `scan` first.
may_be_stopped() {
	[ -n "$PROCESSES" ] || return 0
	PROBLEM="the server accepts writes and must be stopped first, with the command failoverd fence"
	case $(echo 'select pg_is_in_recovery()' | sql) in t) return 0 ;; f) return 1 ;; esac
	PROBLEM="a server is running on $DATA, and is not known to be a standby. Stop it first"
	[ -z "$FD_request" ] || [ -e "$DATA/standby.signal" ]
}

# Ask the background process to stop copying. It does so within seconds, and keeps the old data.
verb_rejoin_cancel() {
	need sync mkdir mv
	[ -n "$FD_system_identifier" ] || cannot "internal error: the daemon's request has no system identifier"
	find_work
	SYSTEM_IDENTIFIER=$FD_system_identifier
	check_expiry
	read_epoch
	{ is_number "$FD_epoch" && [ "$FD_epoch" -ge "$SEEN_EPOCH" ]; } ||
		finish "$EXIT_STALE_EPOCH" stale_epoch "another failoverd has since acted on this host"
	! rejoin_runs || true >"$WORK/cancel" || cannot "cannot write to $WORK"
	finish 0 cancelled ""
}

already_running() {
	read_rejoin
	say_rejoin yes
	finish 0 running ""
}

make_work() {
	create_directory "$WORK" 2>/dev/null || return 1 # the umask restricts it to its owner
	[ ! -L "$WORK" ] || return 1
	[ "$ME" != 0 ] || chown "$OWNER:$GROUP" "$WORK"
	{ true >>"$WORK/lock"; } 2>/dev/null
}

# Start the process detached from this session and its streams, like the dead-man switch's watcher.
start_rejoining() {
	{
		for name in $FD_forward system_identifier owner epoch incident source method history timeline total \
			tablespaces limit source_conninfo secret_passfile secret_settings slot start request stall rate in_place again \
			restore copy_command copy_from copy_conninfo locations wal_location oldest_wal taken_from behind; do
			eval "value=\${FD_$name-}"
			printf 'FD_%s=%s\n' "$name" "$(in_quotes "$value")"
		done
		printf 'FD_verb=rejoin_run\n%s\n' "$FD_program"
	} | setsid sh -s failoverd-rejoin >/dev/null 2>&1 &
	for _ in 1 2 3 4 5 6 7 8 9 10; do
		rejoin_runs && break
		sleep 0.05
	done
}

# Make the server a regular standby, once both ends have confirmed that it is streaming. A data
# directory that a copy replaced is kept for the operator to inspect and remove.
verb_rejoin_finish() {
	find_work
	! rejoin_runs || not_done running "the rejoin is still running"
	may_act
	read_rejoin
	[ -e "$DATA/standby.signal" ] || not_done not_finished "there is no standby.signal in $DATA"
	[ "$(echo 'select pg_is_in_recovery()' | sql)" = t ] || not_done not_finished "the server is not in recovery"
	[ -n "$PHASE" ] || [ ! -e "$DATA/failoverd.guard" ] || drop_slots_of_former_primary
	[ -n "$PHASE" ] || ! would_lose_unarchived_wal || { make_work && keep_unarchived_wal; } ||
		not_done not_finished "its unarchived WAL could not be saved in $WORK, which may lack the space"
	give_up_archiving
	remove_files "$DATA/failoverd.guard" || not_done not_finished "failoverd's marker file $DATA/failoverd.guard could not be removed"
	restore_own_wal_command || not_done not_finished "the node's original restore_command could not be restored after the rejoin"
	# A repeated call, after a lost reply, finds no state file. The kept data is still there to list.
	[ -n "$PHASE" ] || { KEPT='' && each_entry "$WORK" list_if_kept; }
	say method "$METHOD" kept "$KEPT" copied_from "$COPY_FROM" note "$REJOIN_NOTE"
	! load_volumes || remove_staging
	# Remove files by name, because the directory may also hold data that an earlier rejoin has kept.
	for name in copy volumes emptied wal_command own_wal_command rewound spoiled passfile progress replay \
		stopped cancel log recovery.log state lock; do
		rm -f "$WORK/$name" "$WORK/$name.new"
	done
	rm -rf "$WORK/new" "$WORK/saved/pgsql_tmp.moving"
	rmdir "$WORK/saved" "$WORK" 2>/dev/null
	sync_parents "$WORK/rewound" "$WORK" # If that file came back, the next rejoin would skip its rewind.
	finish 0 finished ""
}

# A fenced primary may boot and stream by itself. No rejoin has then removed its slots, which would
# retain WAL for ever. Keep those that a standby is meant to have.
drop_slots_of_former_primary() {
	query not_finished "select count(pg_drop_replication_slot(slot_name)) from pg_replication_slots s
		where not active and not temporary and to_jsonb(s) ->> 'synced' is distinct from 'true'
		  and slot_name <> '$RETAINING_SLOT' and not starts_with(slot_name, '$MARKER');"
}

list_if_kept() { case ${1##*/} in old-* | wal-*) KEPT=$KEPT${KEPT:+, }$1 ;; esac; }

# Prepare the new primary as the source. Its control file must show the new timeline, because
# pg_rewind reads it, and FD_slot retains the WAL from now on. The daemon retries until this
# succeeds.
verb_rejoin_source() {
	may_act
	[ "$FD_method" != copy ] || bound_slots first # the slot may be new, and the copy may never use it
	exec 9<&-
	query not_ready "select not pg_is_in_recovery(),
		('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int,
		(select count(*) from pg_tablespace where pg_tablespace_location(oid) like '/%') where not pg_is_in_recovery()"
	tablespaces=${output##*|} timeline=${output%|*}
	timeline=${timeline#*|}
	[ "${output%%|*}" = t ] || not_done not_ready "the server is not a primary yet"
	make_slot
	forks=$(say_history "$(printf '%08X' "$timeline")")
	# A node that will just follow needs neither the checkpoint nor exact sizes, which are both slow.
	if was_shut_down_before_fork "$forks"; then needs_data=false; else needs_data=true; fi
	if "$needs_data" && [ "$CONTROL_TIMELINE" != "$timeline" ]; then
		echo checkpoint | sql 20 >/dev/null
		read_control
		[ "$CONTROL_TIMELINE" = "$timeline" ] || not_done not_ready "the first checkpoint on the new timeline has not completed yet"
	fi
	# pg_database_size stats every file. If that takes too long, use the file system's used space.
	{ "$needs_data" && size=$(echo 'select sum(pg_database_size(oid))::bigint / 1024 from pg_database' | sql 5); } ||
		size=$(df -Pk "$DATA" | sed -n '2s/  */ /gp' | cut -d ' ' -f 3)
	say timeline "$timeline" size_kb "$size" tablespaces "$tablespaces"
	[ "$tablespaces" = 0 ] || { "$needs_data" && say_tablespaces 'pg_tablespace_size(oid) / 1024'; } || say_tablespaces 0
	[ ! -L "$DATA/pg_wal" ] || say wal_location "$(readlink "$DATA/pg_wal")"
	say_oldest_wal
	say_taken_from
	[ -z "$forks" ] || printf '%s\n' "$forks"
	finish 0 ready ""
}

# was_shut_down_before_fork HISTORY: succeed if FD_shutdown, the TIMELINE:LSN of the rejoining node's
# last WAL record, is part of this output of say_history. The node decides again, in is_followed.
was_shut_down_before_fork() {
	is_lsn "${FD_shutdown#*:}" || return 1
	read_position "${FD_shutdown#*:}"
	shutdown=$BYTES
	for entry in $1; do
		[ "${entry%:*}" = "history=${FD_shutdown%%:*}" ] && read_position "${entry#*:}" && [ "$shutdown" -lt "$BYTES" ] && return 0
	done
	return 1
}

# say_tablespaces SIZE: report OID:KILOBYTES:PATH for each tablespace. SIZE is an SQL expression.
say_tablespaces() {
	output=$(printf '%s\n' "select 'location=' || oid || ':' || $1 || ':' || pg_tablespace_location(oid) from pg_tablespace
		where pg_tablespace_location(oid) like '/%' and strpos(pg_tablespace_location(oid), chr(10)) = 0" | sql 5) &&
		printf '%s\n' "$output"
}

# Make sure that FD_slot exists and retains WAL, and report from where. A slot that has lost its WAL,
# or has never reserved any, retains nothing and is therefore replaced.
make_slot() {
	[ -n "$FD_slot" ] || return 0
	query not_ready "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = '$FD_slot'
			and slot_type = 'physical' and not active and (restart_lsn is null or wal_status in ('lost', 'unreserved'));
		select pg_create_physical_replication_slot('$FD_slot', true)
			where not exists (select from pg_replication_slots where slot_name = '$FD_slot');
		select restart_lsn from pg_replication_slots where slot_name = '$FD_slot'"
	say retained_from "${output##*"$LINE_END"}"
}

# Report where each earlier timeline ended, as TIMELINE:LSN. Source:
# src/backend/access/transam/timeline.c
say_history() {
	read_parents "$DATA/pg_wal/$1.history"
	for parent in $PARENTS; do say history "$parent"; done
}
