# Add WAL to a frozen standby. It is written to a temporary file and verified before it is
# installed.
EXIT_NO_SEGMENT=19

# Succeed if the standby is still frozen by us and has no WAL receiver, so that nothing else writes
# its WAL. Set ARCHIVES to t if it archives received WAL (archive_mode = always).
may_receive() {
	name_frozen_slot
	said=$(echo "select pg_is_in_recovery() and current_setting('primary_slot_name') = '$FROZEN_SLOT'
		and not exists (select from pg_stat_wal_receiver), current_setting('archive_mode') = 'always'" | sql) ||
		REFUSED=$(complaint "$said")
	ARCHIVES=${said#*|}
	[ -n "$REFUSED" ] || [ "${said%|*}" = t ] ||
		REFUSED="the server is not in recovery, was not detached for incident $FD_epoch, or is still streaming"
	[ -z "$REFUSED" ]
}

discard() { { [ ! -e "$ASIDE" ] && [ ! -e "$ASIDE.segment" ]; } || rm -f "$ASIDE" "$ASIDE.segment"; }

# patch NUMBER FROM COUNT: write received WAL, which starts at position RECEIVED, into that segment.
# If the standby has the start of the segment, write in place like the WAL receiver: after an
# interruption the WAL just ends there, and the rest is sent again. Create other segments
# atomically.
patch() {
	begins=$(($1 * WAL_SEGMENT)) into=$ASIDE.segment
	if find_segment "$1" && [ "$2" -gt "$begins" ]; then
		into=$DATA/pg_wal/$SEGMENT
		[ "$(stat -c %s "$into")" = "$WAL_SEGMENT" ] || return 1
	elif [ "$2" -gt "$begins" ]; then
		discard
		finish "$EXIT_NO_SEGMENT" no_segment "the segment to append to, $SEGMENT, is missing"
	elif [ "$arrived" = "$WAL_SEGMENT" ]; then
		mv -f "$ASIDE" "$ASIDE.segment" || return 1 # exactly one full segment
	else
		: >"$ASIDE.segment" && truncate -s "$WAL_SEGMENT" "$ASIDE.segment" || return 1
	fi
	[ ! -e "$ASIDE" ] ||
		dd if="$ASIDE" of="$into" bs="$WAL_BLOCK" skip="$((($2 - RECEIVED) / WAL_BLOCK))" \
			seek="$((($2 - begins) / WAL_BLOCK))" count="$(($3 / WAL_BLOCK))" conv=notrunc 2>/dev/null || return 1
	if [ "$into" = "$ASIDE.segment" ]; then
		chmod "$(stat -c %a "$DATA/PG_VERSION")" "$into" || return 1
		[ "$ME" != 0 ] || chown "$OWNER:$GROUP" "$into" || return 1
		sync "$into" && mv -f "$into" "$DATA/pg_wal/$SEGMENT" || return 1
	else
		sync "$into" || return 1
	fi
	[ "$(($2 + $3))" != "$((begins + WAL_SEGMENT))" ] || [ "$ARCHIVES" = t ] || mark_archived "$SEGMENT"
}

# Mark a full segment as archived, like the WAL receiver does, because archiving it was the
# primary's job. If it is already in the archive and cannot be overwritten, retrying it would block
# all archiving on the new primary.
mark_archived() { { : >"$DATA/pg_wal/archive_status/$1.done" && owned "$DATA/pg_wal/archive_status/$1.done"; } 2>/dev/null; }

# take COUNT: read COUNT bytes from standard input, followed by their checksum.
take() {
	read_bytes "$1" 2>/dev/null >"$ASIDE"
	arrived=$(stat -c %s "$ASIDE" 2>/dev/null)
	told=$(read_bytes 64 2>/dev/null)
	REFUSED="only ${arrived:-0} of $1 bytes were received and written"
	[ "$arrived" = "$1" ]
}

# put FROM COUNT: verify and install what `take` read. Only this step holds the lock, because the
# data can be slow to arrive and a later incident must not wait for it.
put() {
	RECEIVED=$1 at=$1 until=$(($1 + $2))
	sum=$($CHECKSUM <"$ASIDE")
	{ [ -n "$sum" ] && [ "${sum%% *}" = "${told##* }" ]; } ||
		not_received "the checksum of the received WAL does not match" wrong_sum
	take_lock
	take_epoch
	REFUSED=
	may_receive || not_received "$REFUSED"
	while [ "$at" -lt "$until" ]; do
		first_piece "$at" "$((until - at))"
		patch "$((at / WAL_SEGMENT))" "$at" "$PIECE" 2>/dev/null || not_received "a segment could not be written in $DATA/pg_wal"
		at=$((at + PIECE))
	done
	exec 9<&-
	discard
	name_position "$at"
	say received "$POSITION"
}

not_received() {
	discard
	not_done "${2-not_received}" "$1"
}

# Receive the WAL piece by piece, reading the next one while the previous one is installed.
receive_pieces() {
	next=$1 left=$2 all=$ASIDE putting=
	while [ "$left" -gt 0 ]; do
		first_piece "$next" "$left"
		ASIDE=$all.$next
		take "$PIECE" || {
			end_put
			not_received "$REFUSED"
		}
		end_put
		put "$next" "$PIECE" &
		putting=$!
		next=$((next + PIECE)) left=$((left - PIECE))
	done
	end_put
	ASIDE=$all
}

# Wait for the background `put`. If it failed, it has already reported the error, so just exit.
end_put() {
	[ -z "$putting" ] || wait "$putting" || {
		status=$?
		rm -f "$ASIDE"
		exit "$status"
	}
}

# Receive WAL in the format of wal_send. The data follows the program, on descriptor 3. If FD_until
# is set, also report the new end of the WAL.
verb_wal_receive() {
	need dd sha256sum chmod truncate
	may_act
	{ is_number "$FD_timeline" && is_number "$FD_count" && is_lsn "$FD_start"; } || cannot "the timeline, start position or byte count is missing"
	read_history || not_done not_received "the history of timeline $FD_timeline is missing"
	find_checksum
	ASIDE=$DATA/pg_wal/failoverd.received
	set +f
	set -- "$ASIDE"*
	set -f
	[ ! -e "$1" ] || rm -f "$@" # left by an interrupted transfer
	exec 9<&-
	ASIDE=$ASIDE.$$
	read_position "$FD_start"
	if [ -z "$FD_packer" ]; then
		take "$FD_count" <&3 || not_received "$REFUSED"
		put "$BYTES" "$FD_count"
		received
	fi
	unpack <&3 2>/dev/null | {
		receive_pieces "$BYTES" "$FD_count"
		received
	}
	exit
}

received() {
	discard
	sync "$DATA/pg_wal" &
	synced=$!
	[ -z "$FD_until" ] || say_wal_beside
	wait "$synced" || not_done not_received "$DATA/pg_wal could not be synced"
	read_boot
	say_boot
	finish 0 received ""
}
