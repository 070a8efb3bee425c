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
	bound_slots "$(cat "$DATA/$LIMIT_RECORD" 2>/dev/null)"
	each_entry "$DATA/$LATER_TIMELINES" show_timeline # A standby asks for skipped timelines too.
	there=$(ls "$DATA/pg_wal") || cannot "pg_wal cannot be read"
	read_own_timeline
	taken_file=$HOST_STATE/$SYSTEM_IDENTIFIER.$FD_port.taken_over
	taken_before=$(grep -s "^$OWN_TIMELINE " "$taken_file") taken=''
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

# This file holds the megabytes of the last limit that failoverd set. Its name makes a rewind or a
# copy treat it like postgresql.auto.conf (is_of_this_node).
LIMIT_RECORD=max_slot_wal_keep_size.record

# bound_slots MEGABYTES: limit the WAL that slots retain to half of the free space, so that consumers
# that never return cannot fill the disk. Add the slots' backlog, which is on the disk already. Keep an
# explicit max_slot_wal_keep_size, even if it is unlimited, unless it equals MEGABYTES.
bound_slots() {
	is_number "$1" || set -- none
	backlog=$(echo "select (select coalesce(max(pg_current_wal_lsn() - restart_lsn), 0)::int8 >> 20
		from pg_replication_slots where wal_status <> 'lost')
		from pg_settings where name = 'max_slot_wal_keep_size'
		 and (source = 'default' or setting = '$1' and sourcefile like '%/postgresql.auto.conf')" | sql)
	free=$(say_free)
	{ is_number "$backlog" && [ -n "$free" ]; } || return 0
	kept=$((${free##*=} / 2097152)) # the last value is for the WAL file system
	[ "$kept" -ge 64 ] || kept=64
	kept=$((kept + backlog))
	echo "$kept" | replace_owned "$DATA/$LIMIT_RECORD" || :
	write_settings "$(set_to max_slot_wal_keep_size "${kept}MB")" && reload true >/dev/null && say slots_keep_mb "$kept"
}
