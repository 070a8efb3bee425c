# Rejoin an old primary or a diverged standby. These verbs start, inspect and finish the background
# process that does the work (rewind_or_copy.sh), and prepare the new primary as its source.
#
# All state is in one work directory next to the data directory, on the same file system:
#   lock       held for as long as the background process or one of its children is running
#   state      key=value lines (phase, method, source, reason ...); replaced atomically
#   spoiled    a rewind started but did not finish, so only a full copy can repair the data
#   rewound    a rewind finished; it must not run again before the server has streamed
#   saved/     the node's own configuration, certificates and logs, kept here during a rewind
#   new/       the copy in progress
#   old-EPOCH  the data directory that the copy replaced
#   wal-EPOCH  the WAL after the fork that only this node had, saved before a rewind
#   log        the output of pg_rewind and pg_basebackup

# Set PLACE to the resolved path of the data directory and WORK to the work directory. If the parent
# directory is not writable, WORK is in the state directory, which allows a rewind but not a copy.
# Neither has to exist: the data directory is briefly missing while it is replaced.
find_work() {
	{ PLACE=$(readlink -f "$FD_data_dir") && [ -d "${PLACE%/*}/" ]; } ||
		finish "$EXIT_NO_DATA_DIR" no_data_dir "no data directory at $FD_data_dir"
	WORK=$PLACE.failoverd
	if [ ! -d "$WORK" ] && [ ! -w "${PLACE%/*}/" ]; then
		find_host_state
		WORK=$HOST_STATE/rejoin.$FD_port
	fi
}

# Load the state file. PHASE is empty if no rejoin was started.
read_rejoin() {
	PHASE='' METHOD='' REJOIN_SOURCE='' REJOIN_REASON='' REJOIN_SINCE=0 REJOIN_BOOT='' REJOIN_TOTAL='' KEPT=''
	[ -r "$WORK/state" ] || return 0
	read_keys phase:PHASE method:METHOD source:REJOIN_SOURCE reason:REJOIN_REASON since:REJOIN_SINCE boot_id:REJOIN_BOOT \
		total:REJOIN_TOTAL kept:KEPT <"$WORK/state"
}

# enter PHASE: write the state file and sync it to disk.
enter() {
	PHASE=$1
	read_boot
	read_now
	printf 'phase=%s\nmethod=%s\nsource=%s\nreason=%s\nsince=%s\nboot_id=%s\ntotal=%s\nkept=%s\n' "$PHASE" "$METHOD" \
		"$REJOIN_SOURCE" "$REJOIN_REASON" "$NOW" "$BOOT_ID" "$REJOIN_TOTAL" "$KEPT" >"$WORK/state.new" &&
		sync "$WORK/state.new" && mv -f "$WORK/state.new" "$WORK/state" && sync "$WORK"
}

# Succeed if the background process, or a child that outlived it, is running.
rejoin_runs() {
	[ -e "$WORK/lock" ] || return 1
	(exec 8<"$WORK/lock" && ! flock -n 8)
}

# Report progress in kB. For a rewind, parse pg_rewind's "a/b kB" lines. For a copy, measure the
# databases copied so far, because the total also counts only databases.
say_progress() {
	case $PHASE in
	copying) say copied_kb "$(timeout -k 1 2 du -sk "$WORK/new/base" 2>/dev/null | sed 's/[^0-9].*//')" ;;
	rewinding)
		done_kb=$(tr '\r' '\n' <"$WORK/log" 2>/dev/null | grep -E '^ *[0-9]+/[0-9]+ kB' | tail -n 1)
		done_kb=${done_kb%% kB*}
		say copied_kb "$(printf '%s' "${done_kb%%/*}" | tr -d ' ')"
		[ -z "$done_kb" ] || REJOIN_TOTAL=${done_kb##*/}
		;;
	esac
	say total_kb "$REJOIN_TOTAL"
}

say_rejoin() {
	read_boot
	read_now
	say_boot
	say phase "${PHASE:-none}"
	say method "$METHOD"
	say source "$REJOIN_SOURCE"
	say failure "$REJOIN_REASON"
	say kept "$KEPT"
	if [ "$REJOIN_BOOT" = "$BOOT_ID" ] && is_number "$REJOIN_SINCE"; then say seconds "$(((NOW - REJOIN_SINCE) / 100))"; fi
	say_progress
	if rejoin_runs; then say running yes; else say running no; fi
}

# Report the state of the rejoin. This needs no epoch and changes nothing.
verb_rejoin_status() {
	need flock du tail tr
	find_work
	read_rejoin
	say_rejoin
	finish 0 seen ""
}

# Start the background process. FD_method is auto (the first method that works) or copy. FD_source
# is the node to follow. FD_forward names the arguments that describe this node and are passed on to
# the process.
verb_rejoin_start() {
	need setsid flock mkdir du df tail tr cp mv
	[ -n "$FD_program" ] || cannot "no program was given"
	case $FD_method in auto | copy) ;; *) cannot "unknown rejoin method: $FD_method" ;; esac
	find_work
	read_rejoin
	! rejoin_runs || already_running
	finish_swap
	may_act
	make_work || cannot "cannot create the directory $WORK as $(id -un)"
	scan
	[ -z "$OTHER_MANAGER" ] ||
		finish "$EXIT_OTHER_MANAGER" other_manager "$OTHER_MANAGER also manages this server and would conflict with failoverd"
	if [ -n "$PROCESSES" ] && [ "$(echo 'select pg_is_in_recovery()' | sql)" = f ]; then
		finish "$EXIT_ALIVE" alive "the server accepts writes and must be stopped first (failoverd fence)"
	fi
	METHOD='' REJOIN_SOURCE=$FD_source REJOIN_REASON='' REJOIN_TOTAL=''
	enter begun || cannot "cannot write to $WORK"
	exec 9<&-
	start_rejoining
	read_rejoin
	say_rejoin
	finish 0 started ""
}

already_running() {
	say_rejoin
	finish 0 running ""
}

# Complete a swap that was interrupted between its two renames: the old data directory has been
# moved away and the copy is complete.
finish_swap() {
	{ [ "$PHASE" = swapping ] && [ ! -e "$PLACE" ] && [ -f "$WORK/new/PG_VERSION" ]; } || return 0
	{ mv "$WORK/new" "$PLACE" && sync "$WORK" "${WORK%/*}"; } || cannot "the copy in $WORK/new cannot be moved into place"
}

make_work() {
	mkdir -p "$WORK" 2>/dev/null || return 1 # the umask restricts it to its owner
	[ ! -L "$WORK" ] || return 1
	[ "$ME" != 0 ] || chown "$OWNER:$GROUP" "$WORK"
	{ : >>"$WORK/lock"; } 2>/dev/null
}

# Start the process detached from this session and its streams, like the dead-man switch's watcher.
start_rejoining() {
	{
		for name in $FD_forward system_identifier owner epoch incident source method history timeline total \
			tablespaces limit source_conninfo secret_passfile secret_settings; do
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
	{ rm -f "$DATA/failoverd.guard" && sync "$DATA"; } || not_done not_finished "failoverd.guard could not be removed"
	say method "$METHOD"
	say kept "$KEPT"
	rm -rf "$WORK/new" "$WORK/rewound" "$WORK/spoiled" "$WORK/passfile" "$WORK/state"
	! { rmdir "$WORK/saved" || [ ! -e "$WORK/saved" ]; } 2>/dev/null || [ -n "$KEPT" ] || rm -rf "$WORK"
	finish 0 finished ""
}

# Prepare the new primary as the source. Its control file must show the new timeline, because
# pg_rewind reads it, and FD_slot retains the WAL from now on. The daemon retries until this
# succeeds.
verb_rejoin_source() {
	may_act
	exec 9<&-
	query not_ready "select not pg_is_in_recovery(),
		('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int,
		(select count(*) from pg_tablespace where spcname !~ '^pg_') where not pg_is_in_recovery()"
	IFS='|' read -r writable timeline tablespaces <<END
$said
END
	[ "$writable" = t ] || not_done not_ready "the server is not a primary yet"
	make_slot
	if [ "$CONTROL_TIMELINE" != "$timeline" ]; then
		echo checkpoint | sql 20 >/dev/null
		read_control
		[ "$CONTROL_TIMELINE" = "$timeline" ] || not_done not_ready "the first checkpoint on the new timeline has not completed yet"
	fi
	# pg_database_size stats every file. If that takes too long, use the file system's used space.
	size=$(echo 'select sum(pg_database_size(oid))::bigint / 1024 from pg_database' | sql 5) ||
		size=$(df -Pk "$DATA" | sed -n '2s/  */ /gp' | cut -d ' ' -f 3)
	say timeline "$timeline"
	say size_kb "$size"
	say tablespaces "$tablespaces"
	say_history "$(printf '%08X' "$timeline")"
	finish 0 ready ""
}

make_slot() {
	[ -n "$FD_slot" ] || return 0
	query not_ready "select pg_create_physical_replication_slot('$FD_slot', true)
		where not exists (select from pg_replication_slots where slot_name = '$FD_slot')"
}

# Report where each earlier timeline ended, as TIMELINE:LSN. Source:
# src/backend/access/transam/timeline.c
say_history() {
	file=$DATA/pg_wal/$1.history
	[ -r "$file" ] || return 0
	while read -r number switch _; do
		! is_number "$number" || say history "$number:$switch"
	done <"$file"
}
