# Duties that a new primary inherits: archiving the WAL that the old primary had not archived, and
# keeping replication slots from filling the disk.

# List the complete WAL segments that the old primary, which this failover stopped, had not
# archived. Its standbys have marked them as archived, because archiving was the primary's job.
# History files are listed too, without their suffix: a restore silently ignores all timelines from
# the first one whose history is missing.
verb_unarchived() {
	check_identity
	read_guard
	{ [ "$GUARD" = ours ] && [ "$GUARD_EPOCH" = "$FD_epoch" ]; } || finish 0 not_stopped_for_it ""
	set +f
	for file in "$DATA"/pg_wal/archive_status/*.ready; do
		file=${file##*/}
		file=${file%.ready}
		case ${file%.history} in *[!0-9A-F]*) ;; *) say unarchived "${file%.history}" ;; esac
	done
	set -f
	finish 0 read ""
}

# Mark the segments in FD_segments for archiving on this server. Report those that are missing,
# unless the same segment exists on a later timeline. Many archive commands fail for ever on a file that
# they have archived before, so a repeated call skips the segments that this timeline has taken over.
verb_take_over() {
	may_act
	bound_slots
	each_entry "$DATA/$LATER_TIMELINES" show_timeline # A standby asks for skipped timelines too.
	there=$(ls "$DATA/pg_wal") || cannot "pg_wal cannot be read"
	read_taken_over
	taken=''
	for segment in $FD_segments; do
		case $segment in ????????) ending=$segment.history segment=$segment.history ;; *) ending=${segment#????????} ;; esac
		case $taken_before in *"$segment"*) continue ;; esac
		status=$DATA/pg_wal/archive_status/$segment
		if [ -f "$DATA/pg_wal/$segment" ]; then
			[ ! -e "$status.done" ] || mv -f "$status.done" "$status.ready" || cannot "$status.done cannot be renamed"
			taken="$taken $segment"
		else
			case $there in *"$ending"*) ;; *) say missing "$segment" ;; esac
		fi
	done
	[ -z "$taken" ] || {
		sync "$DATA/pg_wal/archive_status" && write_state_file "$taken_file" "${taken_before:-$OWN_TIMELINE}$taken"
	} 2>/dev/null
	finish 0 taken_over ""
}

# Set taken_before to this timeline's number and the files that it has taken over, or to nothing.
read_taken_over() {
	read_own_timeline
	taken_file=$HOST_STATE/$SYSTEM_IDENTIFIER.$FD_port.taken_over
	taken_before=$(grep -s "^$OWN_TIMELINE " "$taken_file")
}

# Report where the WAL begins that this primary has taken over, if any. It does not archive an earlier
# segment, even one that it still has.
say_taken_from() {
	is_number "$WAL_SEGMENT" || return 0
	read_taken_over
	first_taken=''
	for segment in $taken_before; do
		is_segment_name "$segment" || continue
		number_segment "$segment"
		[ "${first_taken:=$SEGMENT_NUMBER}" -le "$SEGMENT_NUMBER" ] || first_taken=$SEGMENT_NUMBER
	done
	[ -z "$first_taken" ] || { name_position "$((first_taken * WAL_SEGMENT))" && say taken_from "$POSITION"; }
}

# Mark a rejoined node's WAL files as archived, like those of any standby. Its successor has taken them
# over, so the node would archive them a second time if it were promoted again.
give_up_archiving() {
	{ [ "$(count_unarchived)" != 0 ] && [ "$(echo 'show archive_mode' | sql 3)" = on ]; } || return 0
	each_entry "$DATA/pg_wal/archive_status" give_up_file
	sync "$DATA/pg_wal/archive_status"
}

give_up_file() {
	case $1 in *.ready) mv -f "$1" "${1%.ready}.done" 2>/dev/null || : ;; esac
}

# Succeed if the node has unarchived WAL that it would neither archive nor retain as a standby.
would_lose_unarchived_wal() {
	[ "$(count_unarchived)" != 0 ] && [ "$(configured archive_mode)" != always ]
}

# Save the WAL files that this node has not archived, unless its new primary archives them.
# A standby removes them at its next restartpoint. A hard link would not do, because PostgreSQL
# recycles a segment by overwriting it.
keep_unarchived_wal() {
	{ [ "$(count_unarchived)" != 0 ] && is_number "$WAL_SEGMENT"; } || return 0
	find_fork
	# A rewind saves what follows the fork.
	covered_from=${FD_taken_from:-$FORK}
	# Neither a recovery nor a rewind reads what precedes the last checkpoint before the fork.
	needed_from=0
	read_position "$CHECKPOINT_LSN"
	if [ ! -e "$DATA/backup_label" ] && { [ -z "$FORK" ] || [ "$BYTES" -lt "$fork" ]; }; then
		read_position "$(control_value "Latest checkpoint's REDO location")"
		needed_from=$((BYTES / WAL_SEGMENT))
	fi
	has_room_for_unarchived_wal && each_entry "$DATA/pg_wal/archive_status" if_unarchived keep_unarchived_segment
}

# A pg_wal on a volume of its own may hold more than fits, and must not fill the other volume.
# shellcheck disable=SC2153 # the rejoin sets WORK
has_room_for_unarchived_wal() {
	[ "$(stat -c %d "$DATA/pg_wal/")" != "$(stat -c %d "$WORK")" ] || return 0
	unsaved=0
	each_entry "$DATA/pg_wal/archive_status" if_unarchived count_unsaved_segment
	[ "$unsaved" = 0 ] || [ "$(free_kb "$WORK")" -gt "$(((unsaved + 4) * (WAL_SEGMENT / 1024)))" ]
}

count_unsaved_segment() { [ -f "$WORK/wal-$FD_epoch/$unarchived" ] || unsaved=$((unsaved + 1)); }

# if_unarchived COMMAND STATUS_FILE: call COMMAND if the segment has to be saved.
if_unarchived() {
	unarchived=${2##*/}
	unarchived=${unarchived%.ready}
	{ is_segment_name "$unarchived" && [ -f "$DATA/pg_wal/$unarchived" ]; } || return 0
	number_segment "$unarchived"
	if is_lsn "$covered_from"; then
		read_position "$covered_from"
		[ "$SEGMENT_NUMBER" -lt "$((BYTES / WAL_SEGMENT))" ] || return 0
	fi
	"$1"
}

keep_unarchived_segment() {
	make_kept_wal || return 1
	# Unarchived WAL may have filled the disk, so move what can be moved.
	if [ "$SEGMENT_NUMBER" -lt "$needed_from" ]; then
		move_into "$kept_wal" "$DATA/pg_wal/$unarchived"
	elif [ ! -f "$kept_wal/$unarchived" ]; then
		cp -p "$DATA/pg_wal/$unarchived" "$kept_wal/$unarchived.new" && put_in_place "$kept_wal/$unarchived.new" "$kept_wal/$unarchived"
	fi
}
