# Replace a node's data with a full copy of the cluster. `add`, `rebuild` and `rejoin` all use this.
#
# The copy is made in staging directories (copy_volumes.sh), by the restore command if there is one
# and otherwise by pg_basebackup. It is verified (copy_checks.sh) before it replaces anything. The
# old data is moved aside and kept. It is deleted only if FD_in_place is set, which happens only on
# an operator's command. Of a standby that only fell behind, just the latest old data is kept.
#
# The file `copy` in the work directory records the stage, so that a new process can continue:
#   staged      the copy is complete and verified
#   moving_out  the old data is being moved aside
#   moving_in   the copy is being moved into place
#   installed   the copy is in place, but has not been seen streaming yet

# shellcheck disable=SC2153 # WORK is assigned in rejoin.sh
read_copy() {
	COPY_STAGE='' COPY_REQUEST='' COPY_METHOD='' COPY_FROM='' COPY_OLD='' COPY_ADOPTS=''
	[ -r "$WORK/copy" ] || return 0
	read_keys stage:COPY_STAGE request:COPY_REQUEST method:COPY_METHOD from:COPY_FROM old:COPY_OLD \
		adopts:COPY_ADOPTS <"$WORK/copy"
}

# record_stage STAGE: write the stage of the copy to disk.
record_stage() {
	COPY_STAGE=$1
	{
		printf 'stage=%s\nrequest=%s\nmethod=%s\nfrom=%s\nold=%s\nadopts=%s\n' "$COPY_STAGE" "$COPY_REQUEST" \
			"$COPY_METHOD" "$COPY_FROM" "$COPY_OLD" "$COPY_ADOPTS" | replace_file "$WORK/copy" 600
	} || rejoin_failed "cannot write to $WORK"
}

# Succeed if the data directory still has the mode o+x. failoverd sets that mode because PostgreSQL
# refuses to start with it. If the mode is gone, an operator has repaired the directory, and the
# recorded stage is out of date.
is_barred() {
	case $(stat -c %a "$PLACE" 2>/dev/null) in *[1357]) ;; *) return 1 ;; esac
}

bar_data_directory() {
	{ chmod o+x "$PLACE" && sync "$PLACE"; } || rejoin_failed "the mode of $PLACE cannot be changed"
}

is_half_replaced() {
	case $COPY_STAGE in moving_out | moving_in) is_barred ;; *) return 1 ;; esac
}

# Succeed if an earlier process for the same request has left a copy in place that is still usable.
# The primary may have changed since, so the copy is checked against the current timeline history.
has_installed_copy() {
	{ [ "$COPY_STAGE/$COPY_REQUEST" = "installed/$FD_request" ] && [ "$CONTENT" = cluster ]; } || return 1
	[ -e "$DATA/standby.signal" ] || return 1
	[ -e "$DATA/backup_label" ] || case $CONTROL_STATE in *recovery) ;; *) return 1 ;; esac
	[ -z "$(find_history_problem "$DATA")" ]
}

# Succeed if an earlier process for the same request has left a complete copy that is still usable.
has_staged_copy() {
	{ [ "$COPY_STAGE/$COPY_REQUEST" = "staged/$FD_request" ] && [ -z "$FD_again" ]; } || return 1
	load_volumes && [ -z "$(find_history_problem "$STAGED")" ]
}

# Check everything that can be checked before the node's server is stopped.
prepare_full_copy() {
	{ [ "$PREPARED" = no ] && ! has_staged_copy; } || return 0
	if [ -n "$FD_again" ] && { [ "$COPY_STAGE/$COPY_REQUEST/$COPY_METHOD" = "installed/$FD_request/restore" ] || has_installed_copy; }; then
		# The directory holds only the copy of an earlier attempt, so there is nothing to keep.
		DISCARDS=yes
	elif [ -n "$FD_in_place" ] && [ "$CONTENT" != empty ]; then
		check_may_delete
		DISCARDS=yes
	fi
	[ "$COPY_STAGE" != staged ] || record_stage none
	! load_volumes || remove_staging
	plan_volumes
	! has_only_fallen_behind || remove_outdated_data
	check_room
	check_source "${FD_copy_from:-$FD_source}" "$(copy_conninfo)"
	PREPARED=yes
}

# Succeed if the daemon knows of no commit that only this node has, and the directory belongs to an
# unfenced standby on the primary's timeline.
has_only_fallen_behind() {
	{ [ -n "$FD_behind" ] && [ "$CONTENT" = cluster ] && [ -f "$DATA/PG_VERSION" ]; } || return 1
	read_guard
	read_control
	case $GUARD/$CONTROL_TIMELINE/$CONTROL_STATE in "foreign/$FD_timeline/"*recovery) ;; *) return 1 ;; esac
}

# Remove the data that was kept when the standby last fell behind. The present data is a later state
# of it. It stays if an operator has renamed it or started a server on it.
remove_outdated_data() {
	select_volume data
	set +f
	set -- "$VOLUME_AREA"/old-*/failoverd.behind
	set -f
	for marker in "$@"; do
		{ read -r outdated <"$marker"; } 2>/dev/null || continue
		directory=${marker%/*}
		{ [ "${directory##*/}" = "$outdated" ] && [ ! -e "$directory/postmaster.opts" ]; } || continue
		each_volume remove_old_data "$outdated" || :
	done
}

remove_old_data() { rm -rf "${VOLUME_AREA:?}/$1"; }

make_full_copy() {
	prepare_full_copy
	# A rewind that failed has left the node's own files in saved/.
	put_back "$DATA"
	if [ "$PREPARED" = yes ]; then
		[ "$DISCARDS" = no ] || delete_old_data
		fill_staging
		finish_staging
	fi
	replace_data
}

delete_old_data() {
	lock_and_check
	stop_what_runs
	# Check the primary again now that this server has stopped. If the primary is still up on the same
	# timeline, it has all the WAL that this server received from it.
	check_source "$FD_source" "$(source_conninfo)"
	grep -q "^$FD_system_identifier|$FD_timeline|" "$WORK/log" ||
		rejoin_failed "$FD_source is no longer on timeline $FD_timeline, so nothing was deleted" interrupted
	if [ "$CONTENT" = cluster ]; then
		find_fork
		[ -z "$FORK" ] || { keep_its_wal link_or_duplicate && keep_unarchived_wal; } ||
			rejoin_failed "the WAL that only this node has could not be saved in $WORK, so nothing was deleted"
	fi
	enter deleting
	bar_data_directory
	true >>"$WORK/emptied" || rejoin_failed "cannot write to $WORK"
	record_stage none
	exec 9<&-
	each_volume empty_volume || rejoin_failed "the old data in $VOLUME_PATH could not be deleted"
	rm -f "$WORK/spoiled" "$WORK/rewound"
}

fill_staging() {
	COPY_REQUEST=$FD_request
	rm -f "$WORK/wal_command"
	if [ -n "$FD_restore" ] && [ -z "$FD_copy_command" ]; then
		REJOIN_NOTE="the host program has no restore command; to update it, run failoverd setup"
	elif [ -n "$FD_restore" ]; then
		restore_backup && return 0
		REJOIN_NOTE="the restored backup was not used: $(first_line "$PROBLEM")"
		rm -f "$WORK/wal_command"
	fi
	take_base_backup
}

# Restore a backup into the staging directories. On failure, set PROBLEM.
restore_backup() {
	METHOD=restore COPY_METHOD=restore COPY_FROM='' REJOIN_TOTAL=$FD_total
	NEWER_TABLESPACES=
	if run_restore_command; then
		PROBLEM=$(find_copy_problem && find_wal_problem && move_restored_wal)
	else
		[ "$STOPPED_FOR" != cancel ] || fail_if_stopped "the restore"
		# The message is public, and the operator's command may print a password.
		PROBLEM="the restore command failed"
		! tail -c 65536 "$WORK/log" | replace_file "$HOST_STATE/restore_output" 600 2>/dev/null ||
			PROBLEM="$PROBLEM; its output is in $HOST_STATE/restore_output on that host"
		[ -z "$STOPPED_FOR" ] || PROBLEM=$(why_stopped "the restore command")
	fi
	[ -z "$PROBLEM" ]
}

# Run the restore command, which is given as one word per line. pgBackRest refuses to map a tablespace
# that is newer than the backup, so try again without it. The WAL replay will create it.
run_restore_command() {
	make_staging
	enter restoring
	TABLESPACE_MAP=
	each_volume add_to_tablespace_map
	set -- env "FAILOVERD_DATA_DIR=$STAGED" "FAILOVERD_TABLESPACES=$TABLESPACE_MAP"
	IFS=$LINE_END
	for word in $FD_copy_command; do
		case $word in
		'{tablespace_map}') for mapping in $TABLESPACE_MAP; do set -- "$@" "--tablespace-map=$mapping"; done ;;
		*) set -- "$@" "$(replace_text "$word" '{data_dir}' "$STAGED")" ;;
		esac
	done
	unset IFS
	! run_watched measure_restore "$@" || return 0
	newer=$(sed -n "s/.*unable to remap invalid tablespace '\([0-9]*\)'.*/\1/p" "$WORK/log" | head -n 1)
	case $LINE_END$TABLESPACE_MAP in *"$LINE_END$newer="*) [ -z "$STOPPED_FOR" ] ;; *) false ;; esac || return 1
	NEWER_TABLESPACES="$NEWER_TABLESPACES $newer"
	run_restore_command
}

add_to_tablespace_map() {
	case "$NEWER_TABLESPACES " in *" $VOLUME "*) return 0 ;; esac
	! is_number "$VOLUME" || TABLESPACE_MAP=$TABLESPACE_MAP${TABLESPACE_MAP:+$LINE_END}$VOLUME=$VOLUME_AREA/new
}

# replace_text TEXT OLD NEW: print TEXT with each OLD replaced by NEW.
replace_text() {
	rest=$1
	while [ "$rest" != "${rest#*"$2"}" ]; do
		printf '%s%s' "${rest%%"$2"*}" "$3"
		rest=${rest#*"$2"}
	done
	printf '%s' "$rest"
}

# A restore leaves pg_wal inside the data directory. Move its contents to the WAL volume, if the node
# has one. Print the reason if that fails.
move_restored_wal() {
	select_volume wal || return 0
	{ each_entry "$STAGED/pg_wal" move_into "$VOLUME_AREA/new" && rmdir "$STAGED/pg_wal"; } 2>/dev/null ||
		echo "the backup's WAL could not be moved to $VOLUME_AREA/new"
}

take_base_backup() {
	METHOD=copy COPY_METHOD=copy COPY_FROM=${FD_copy_from:-$FD_source} REJOIN_TOTAL=$FD_total
	set -- -D "$STAGED" -X stream -c fast --progress --no-manifest --no-password -d "$(copy_conninfo)"
	[ "${FD_rate:-0}" = 0 ] || set -- "$@" "--max-rate=${FD_rate}k"
	! select_volume wal || set -- "$@" "--waldir=$VOLUME_AREA/new"
	IFS=$LINE_END
	for location in $FD_locations; do
		unset IFS
		select_volume "${location%%:*}"
		set -- "$@" -T "$(replace_text "${location#*:*:}" = '\=')=$(replace_text "$VOLUME_AREA/new" = '\=')"
	done
	unset IFS
	# Streaming through the node's own slot advances it, so that the primary does not accumulate WAL
	# during a long copy. The slot may still be held by the WAL sender of a host that crashed.
	slot=$FD_slot
	[ "$COPY_FROM" = "$FD_source" ] || slot=
	while :; do
		make_staging
		enter copying
		run_watched measure_backup "$FD_bin_dir/pg_basebackup" "$@" ${slot:+"--slot=$slot"} && break
		{ [ -n "$slot" ] && [ -z "$STOPPED_FOR" ] && grep -q 'START_REPLICATION.*ERROR' "$WORK/log"; } || base_backup_failed
		slot=
	done
	PROBLEM=$(find_copy_problem) || rejoin_failed "the base backup from $COPY_FROM cannot be used: $PROBLEM"
}

base_backup_failed() {
	if [ "$STOPPED_FOR" = damage ] || grep -q 'checksum error occurred' "$WORK/log"; then
		# The server's messages may be translated, so look only for the path of a relation file.
		REJOIN_DAMAGED=$(grep -o -E '(base|global|PG_[0-9_]+)/[0-9/]+(_[a-z]+)?(\.[0-9]+)?' "$WORK/log" | head -n 1)
		rejoin_failed "pg_basebackup found a damaged page: $(grep -m 1 -F "$REJOIN_DAMAGED" "$WORK/log")" damaged
	fi
	fail_if_stopped pg_basebackup
	rejoin_failed "pg_basebackup failed: $(complaint_of_log)" "$(connection_cause)"
}

# Print `interrupted` if the log shows that the source went away, in which case a retry may succeed.
connection_cause() {
	! grep -q -E 'server closed the connection|terminating connection|could not receive data|Connection refused|timeout expired|No route to host|promoted during|is shutting down|is starting up|SSL.*(EOF|closed)|unexpected termination' \
		"$WORK/log" || echo interrupted
}

copy_conninfo() { FD_source_conninfo=${FD_copy_conninfo:-$FD_source_conninfo} source_conninfo; }

# Prepare the verified copy for its move into the data directory. A node that has its own
# configuration and certificates keeps them. A node that never had a server adopts the source's.
finish_staging() {
	COPY_ADOPTS=yes
	[ ! -e "$PLACE/postgresql.auto.conf" ] || COPY_ADOPTS=
	[ "$COPY_ADOPTS/$COPY_METHOD" != yes/restore ] || refresh_configuration
	{
		rm -rf "$STAGED/log" "$STAGED/pg_log" "$STAGED/recovery.signal" "$STAGED/failoverd.guard" "$STAGED/postmaster.pid" \
			"$STAGED/postmaster.opts" "$STAGED/failoverd-start.log" "$STAGED/lost+found" "$STAGED/tablespace_map" &&
			true >>"$STAGED/standby.signal" && owned "$STAGED/standby.signal" &&
			if [ -n "$COPY_ADOPTS" ]; then write_settings recovery_min_apply_delay "$STAGED"; else each_own_file "$STAGED" rm -rf; fi &&
			sync "$STAGED/standby.signal" "$STAGED"
	} || rejoin_failed "cannot write to $STAGED"
	# pg_basebackup has synced its files, but a restore command may not have.
	[ "$COPY_METHOD" != restore ] || each_volume sync_staging ! -type l || rejoin_failed "$VOLUME_AREA/new cannot be written to disk"
	record_stage staged
}

# Replace a restored backup's configuration files with the primary's current ones, because the backup
# may predate access rules, settings or the certificate. If that fails, the backup's files stay.
refresh_configuration() {
	for name in postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf pg_hosts.conf server.key server.crt; do
		{ [ ! -L "$STAGED/$name" ] && { [ -f "$STAGED/$name" ] || [ "${name%.*}" = server ]; }; } || continue
		# shellcheck disable=SC2086 # split the command prefix into words
		encoded=$(timeout -k 1 20 $FD_become "$FD_bin_dir/psql" -X -A -t -w -d "$(source_conninfo)" \
			-c "select pg_catalog.encode(pg_catalog.pg_read_binary_file('$name'), 'base64')" 2>/dev/null) || continue
		{ printf '%s\n' "$encoded" | base64 -d | replace_file "$STAGED/$name" && owned "$STAGED/$name"; } ||
			rejoin_failed "cannot write to $STAGED"
	done
}

# Move the old data aside, and the copy into its place. Each step can be repeated after a crash.
replace_data() {
	METHOD=$COPY_METHOD
	lock_and_check
	stop_what_runs # the old server may have been started during the copy
	enter replacing
	was_behind=no
	if [ "$COPY_STAGE" = staged ]; then
		! has_only_fallen_behind || was_behind=yes
		COPY_OLD=old-$FD_epoch
		until each_volume lacks_old_name; do COPY_OLD=${COPY_OLD}a; done
		bar_data_directory
		record_stage moving_out
	fi
	if [ "$COPY_STAGE" = moving_out ]; then
		each_volume move_volume_out || rejoin_failed "the old data in $VOLUME_PATH cannot be moved to $VOLUME_AREA/$COPY_OLD"
		[ "$was_behind" = no ] || echo "$COPY_OLD" >"$OLD_DATA/failoverd.behind"
		record_stage moving_in
	fi
	each_volume move_volume_in || rejoin_failed "the copy in $VOLUME_AREA/new cannot be moved to $VOLUME_PATH"
	each_volume link_volume || rejoin_failed "the link to $VOLUME_PATH cannot be created in $PLACE"
	each_volume relabel_volume >/dev/null 2>&1
	each_volume list_old_data
	enter replacing
	rm -f "$WORK/spoiled" "$WORK/rewound" "$WORK/emptied"
	record_stage installed
	exec 9<&-
	remove_staging
	find_data_dir
	CONTENT=cluster
}

# Adjust the port and restore_command of a copy that has been moved into the data directory.
configure_copy() {
	if [ -n "$COPY_ADOPTS" ]; then
		find_configuration
		{ chmod g-w,o-rw "$DATA" && { [ "$(configured port)" = "$FD_port" ] || write_settings "$(set_to port "$FD_port")"; }; } ||
			rejoin_failed "postgresql.auto.conf cannot be written"
	fi
	[ -s "$WORK/wal_command" ] || return 0
	# The restored backup needs its restore_command until it streams. The node's own setting is saved
	# here, and the verb `rejoin_finish` puts it back.
	if [ ! -e "$WORK/own_wal_command" ]; then
		if [ -z "$COPY_ADOPTS" ] && read_own_setting restore_command; then
			set_to restore_command "$OWN_SETTING"
		else
			echo restore_command
		fi | replace_file "$WORK/own_wal_command" 600 || rejoin_failed "cannot write to $WORK"
	fi
	write_settings "$(cat "$WORK/wal_command")" || rejoin_failed "postgresql.auto.conf cannot be written"
}

restore_own_wal_command() {
	[ -s "$WORK/own_wal_command" ] || return 0
	write_settings "$(cat "$WORK/own_wal_command")" && reload true >/dev/null
}
