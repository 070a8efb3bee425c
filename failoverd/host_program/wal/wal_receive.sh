# Add WAL to a frozen standby. It is written to a temporary file and verified before it is
# installed.
EXIT_NO_SEGMENT=19
BATCH_BYTES=67108864 BATCH_CS=100 # the most WAL, and the longest time, that one installation covers

# Succeed if the standby is still frozen by us and has no WAL receiver, so that nothing else writes
# its WAL. Set ARCHIVES to t if it archives received WAL (archive_mode = always).
may_receive() {
	name_frozen_slot
	output=$(echo "select pg_is_in_recovery() and current_setting('primary_slot_name') = '$FROZEN_SLOT'
		and not exists (select from pg_stat_wal_receiver), current_setting('archive_mode') = 'always'" | sql) ||
		REFUSED=$(complaint "$output")
	ARCHIVES=${output#*|}
	[ -n "$REFUSED" ] || [ "${output%|*}" = t ] ||
		REFUSED="the server cannot receive the copied WAL: it is not in recovery, was not detached for incident $FD_epoch, or is still streaming"
	[ -z "$REFUSED" ]
}

# discard [PREFIX]: remove the temporary files of this transfer, or all whose names start with PREFIX.
discard() {
	set +f
	set -- "${1:-$INCOMING.}"*
	set -f
	[ ! -e "$1" ] || rm -f "$@"
}

# prepare_segment FILE: give a new segment the mode and owner of the server's files, and write it to
# disk.
prepare_segment() {
	[ -n "${SEGMENT_MODE-}" ] || SEGMENT_MODE=$(stat -c %a "$DATA/PG_VERSION")
	chmod "$SEGMENT_MODE" "$1" && owned "$1" && sync "$1"
}

# Like find_segment, but never accept the parent timeline's copy of the segment in which a timeline
# begins. A server that met the new timeline's records in that file would panic.
find_own_segment() {
	find_segment "$1"
	SEGMENT=$wanted
	[ -f "$DATA/pg_wal/$SEGMENT" ]
}

# patch NUMBER FROM COUNT: write received WAL, which starts at position RECEIVED, into that segment.
# If the standby has the start of the segment, write in place like the WAL receiver: after an
# interruption the WAL just ends there, and the rest is sent again. Create other segments
# atomically.
patch() {
	begins=$(($1 * WAL_SEGMENT)) into=$ASIDE.segment
	if find_own_segment "$1" && [ "$2" -gt "$begins" ]; then
		into=$DATA/pg_wal/$SEGMENT
		[ "$(stat -c %s "$into")" = "$WAL_SEGMENT" ] || return 1
	elif [ "$2" -gt "$begins" ]; then
		discard
		finish "$EXIT_NO_SEGMENT" no_segment "the WAL segment to append to, $SEGMENT, is missing"
	elif [ "$arrived" = "$WAL_SEGMENT" ] && [ "$RECEIVED" = "$begins" ]; then
		into=$ASIDE # exactly one full segment, which `put` has prepared
	else
		true >"$ASIDE.segment" && truncate -s "$WAL_SEGMENT" "$ASIDE.segment" || return 1
	fi
	[ "$into" = "$ASIDE" ] ||
		dd if="$ASIDE" of="$into" bs="$WAL_BLOCK" skip="$((($2 - RECEIVED) / WAL_BLOCK))" \
			seek="$((($2 - begins) / WAL_BLOCK))" count="$(($3 / WAL_BLOCK))" conv=notrunc 2>/dev/null || return 1
	case $into in
	"$ASIDE") mv -f "$into" "$DATA/pg_wal/$SEGMENT" ;;
	"$ASIDE.segment") prepare_segment "$into" && mv -f "$into" "$DATA/pg_wal/$SEGMENT" ;;
	*) sync "$into" ;;
	esac || return 1
	[ "$(($2 + $3))" != "$((begins + WAL_SEGMENT))" ] || [ "$ARCHIVES" = t ] || mark_archived "$SEGMENT"
}

# Mark a full segment as archived, like the WAL receiver does, because archiving it was the
# primary's job. If it is already in the archive and cannot be overwritten, retrying it would block
# all archiving on the new primary.
mark_archived() { { true >"$DATA/pg_wal/archive_status/$1.done" && owned "$DATA/pg_wal/archive_status/$1.done"; } 2>/dev/null; }

# take FROM COUNT: read COUNT bytes from standard input, followed by their checksum, into a temporary
# file. Add the piece to BATCH as FROM:COUNT:CHECKSUM.
take() {
	if [ "$FD_packer" = zstd_crc ]; then
		# GNU head writes 4 kB at a time, which costs more than the decompression.
		dd bs=262144 count="$2" iflag=count_bytes,fullblock
	else
		read_bytes "$2"
	fi 2>/dev/null >"$INCOMING.$1"
	arrived=$(stat -c %s "$INCOMING.$1" 2>/dev/null)
	expected_sum=$(read_bytes 64 2>/dev/null)
	REFUSED="only ${arrived:-0} of $2 bytes were received and written"
	[ "$arrived" = "$2" ] || {
		! is_full "$DATA/pg_wal/" || REFUSED=$(unwritten "$DATA/pg_wal")
		return 1
	}
	expected_sum=${expected_sum##* }
	case $expected_sum in *[!0-9a-f]*) expected_sum= ;; esac
	BATCH="$BATCH $1:$2:$expected_sum"
}

# read_piece PIECE: set RECEIVED, arrived and expected_sum to the fields of an entry of BATCH, and ASIDE to
# its file.
read_piece() {
	RECEIVED=${1%%:*} arrived=${1#*:} expected_sum=${1##*:}
	arrived=${arrived%:*} ASIDE=$INCOMING.$RECEIVED
}

# put PIECE...: verify and install these entries of BATCH. Only the installation holds the lock,
# because the data can be slow to arrive and to reach the disk, and a later incident must not wait.
put() {
	for batch_entry; do
		read_piece "$batch_entry"
		sum=$($CHECKSUM <"$ASIDE")
		{ [ -n "$sum" ] && [ "${sum%% *}" = "$expected_sum" ]; } ||
			not_received "the checksum of the received WAL does not match" wrong_sum
		[ "$arrived" != "$WAL_SEGMENT" ] || prepare_segment "$ASIDE" 2>/dev/null || not_written
	done
	take_lock
	take_epoch
	REFUSED=
	may_receive || not_received "$REFUSED"
	for batch_entry; do
		read_piece "$batch_entry"
		at=$RECEIVED until=$((RECEIVED + arrived))
		while [ "$at" -lt "$until" ]; do
			first_piece "$at" "$((until - at))"
			patch "$((at / WAL_SEGMENT))" "$at" "$PIECE" 2>/dev/null || not_written
			at=$((at + PIECE))
		done
		[ ! -e "$ASIDE" ] || rm -f "$ASIDE"
	done
	exec 9<&-
	name_position "$at"
	say received "$POSITION"
}

not_written() { not_received "$(unwritten "$DATA/pg_wal")"; }

not_received() {
	discard
	not_done "${2-not_received}" "$1"
}

# Receive the WAL piece by piece, reading the next batch while the previous one is installed. Each
# installation has to query the server first, so pieces that arrive quickly share one. The first piece
# goes alone, so that a refusal comes early.
receive_pieces() {
	next=$1 left=$2 putting='' batch_bytes=0 batch_ends=0
	while [ "$left" -gt 0 ]; do
		first_piece "$next" "$left"
		take "$next" "$PIECE" || {
			begin_put
			end_put
			not_received "$REFUSED"
		}
		next=$((next + PIECE)) left=$((left - PIECE)) batch_bytes=$((batch_bytes + PIECE))
		read_now
		if [ "$left" = 0 ] || [ "$batch_bytes" -ge "$BATCH_BYTES" ] || [ "$NOW" -ge "$batch_ends" ]; then begin_put; fi
	done
	end_put
}

# Start installing BATCH in the background, once the previous batch is installed.
begin_put() {
	end_put
	[ -n "$BATCH" ] || return 0
	# shellcheck disable=SC2086 # one word per piece
	put $BATCH &
	read_now
	putting=$! BATCH='' batch_bytes=0 batch_ends=$((NOW + BATCH_CS))
}

# Wait for the background `put`. If it failed, it has already reported the error, so just exit.
end_put() {
	[ -z "$putting" ] || wait "$putting" || {
		status=$?
		discard
		exit "$status"
	}
	putting=
}

# Receive WAL in the format of wal_send. The data follows the program, on descriptor 3. If FD_until
# is set, also report the new end of the WAL.
verb_wal_receive() {
	need dd sha256sum chmod truncate
	may_act
	{ is_number "$FD_timeline" && is_number "$FD_count" && is_lsn "$FD_start"; } || cannot "the timeline, start position or byte count is missing"
	read_history || not_done not_received "the history of timeline $FD_timeline is missing"
	find_checksum
	discard "$DATA/pg_wal/failoverd.received" # left by an interrupted transfer
	exec 9<&-
	INCOMING=$DATA/pg_wal/failoverd.received.$$ BATCH=
	read_position "$FD_start"
	if [ -z "$FD_packer" ]; then
		take "$BYTES" "$FD_count" <&3 || not_received "$REFUSED"
		put "${BATCH# }"
		received
	fi
	unpack <&3 2>/dev/null | {
		receive_pieces "$BYTES" "$FD_count"
		received
	}
	exit
}

# Succeed unless someone has begun to promote the standby, which may have stopped reading before the
# new WAL. It is then still in recovery for a while, but refuses to resume its replay. A promotion ends a
# pause. Source: src/backend/access/transam/xlogfuncs.c.
will_replay() {
	output=$(echo 'select pg_wal_replay_resume() where not pg_is_wal_replay_paused()' | sql)
}

received() {
	sync "$DATA/pg_wal" &
	synced=$!
	will_replay || not_done not_received "the server may not replay the copied WAL: $(complaint "$output")"
	[ -z "$FD_until" ] || say_wal_beside
	wait "$synced" || not_done not_received "$DATA/pg_wal could not be synced"
	read_boot
	say_boot
	finish 0 received ""
}
