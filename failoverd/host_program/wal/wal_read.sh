# Find the end of a data directory's WAL, and read the WAL up to there. Changes nothing.
#
# pg_waldump stops with "error in WAL record at LAST: REASON", where LAST is the start of the last
# complete record. Few reasons say where that record ends, so the end is computed from its length.
# pg_waldump finds nothing if it starts exactly at the end, so it is started earlier. It is always
# given the first and last file, because it would otherwise take the segment size from an arbitrary
# file, which may never have been written. Source: src/bin/pg_waldump/pg_waldump.c,
# src/backend/access/transam/xlogreader.c.
BEFORE_WAL=262144
MUCH_WAL=1048576
FOUR_DIGITS='[0-9A-F][0-9A-F][0-9A-F][0-9A-F]'
SIXTEEN_DIGITS=$FOUR_DIGITS$FOUR_DIGITS$FOUR_DIGITS$FOUR_DIGITS
NEVER_WRITTEN=CommitTs # filtering on this rare record type suppresses the output

# read_position LSN sets BYTES, and name_position BYTES sets POSITION to the LSN.
read_position() { BYTES=$(((0x${1%/*} << 32) + 0x${1#*/})); }
name_position() {
	HEX=''
	prepend_hex "$(($1 & 0xFFFFFFFF))" 1
	HEX=/$HEX
	prepend_hex "$(($1 >> 32))" 1
	POSITION=$HEX
}

# prepend_hex NUMBER DIGITS: prepend NUMBER to HEX, padded to DIGITS. This avoids the fork that
# $(printf) would cost on each call.
prepend_hex() {
	while [ "$1" -gt 0 ] || [ "$2" -gt 0 ]; do
		case $(($1 % 16)) in
		10) HEX=A$HEX ;; 11) HEX=B$HEX ;; 12) HEX=C$HEX ;; 13) HEX=D$HEX ;; 14) HEX=E$HEX ;; 15) HEX=F$HEX ;;
		*) HEX=$(($1 % 16))$HEX ;;
		esac
		set -- "$(($1 / 16))" "$(($2 - 1))"
	done
}

# Set TIMELINE_NAME to FD_timeline in the form that starts a WAL file name.
name_timeline() { HEX='' && prepend_hex "$FD_timeline" 8 && TIMELINE_NAME=$HEX; }

# Set HISTORY to one "TIMELINE FIRST_SEGMENT" line per timeline, from FD_timeline back to the first.
# The segment in which a timeline starts belongs to that timeline, and includes the parent's part.
read_history() {
	HISTORY='' begins=0
	if [ "$FD_timeline" -gt 1 ]; then
		name_timeline
		file=$DATA/pg_wal/$TIMELINE_NAME.history
		[ -r "$file" ] || return 1
		while read -r came_from switched_at _; do
			if ! is_number "$came_from" || ! is_lsn "$switched_at"; then continue; fi
			HISTORY="$came_from $begins$LINE_END$HISTORY"
			read_position "$switched_at"
			begins=$((BYTES / WAL_SEGMENT))
		done <"$file"
	fi
	HISTORY="$FD_timeline $begins$LINE_END$HISTORY"
}

# Set NEWER to the highest timeline above FD_timeline that was started on this server, if any. A
# standby also fetches unrelated history files from the archive, such as that of a restored test
# server. Those are ignored, because they fork off before the last checkpoint replayed here.
read_newer_timeline() {
	NEWER=
	[ "$CONTROL_TIMELINE" -le "$FD_timeline" ] || NEWER=$CONTROL_TIMELINE
	read_position "$CHECKPOINT_LSN"
	replayed=$BYTES
	set +f
	for file in "$DATA"/pg_wal/????????.history; do
		number=${file##*/}
		number=${number%.history}
		case $number in *[!0-9A-F]*) continue ;; esac
		[ "$((0x$number))" -le "$FD_timeline" ] || is_left_earlier "$file" "$replayed" || NEWER=$((0x$number))
	done
	set -f
}

# is_left_earlier HISTORY_FILE BYTES: succeed if that timeline forked off before BYTES. The file's
# last entry gives the fork position.
is_left_earlier() {
	left=
	while read -r came_from switched_at _; do
		! is_number "$came_from" || left=$switched_at
	done <"$1"
	is_lsn "$left" || return 1
	read_position "$left"
	[ "$BYTES" -lt "$2" ]
}

# segment_name TIMELINE NUMBER: set SEGMENT to the file name of that segment.
segment_name() {
	HEX=''
	prepend_hex "$(($2 % (0x100000000 / WAL_SEGMENT)))" 8
	prepend_hex "$(($2 / (0x100000000 / WAL_SEGMENT)))" 8
	prepend_hex "$1" 8
	SEGMENT=$HEX
}

# Set SEGMENT to the file for this segment number, from the newest timeline that has one. If none
# exists, set it to the expected name and fail.
find_segment() {
	wanted=
	IFS=$LINE_END
	for entry in $HISTORY; do
		[ "$1" -ge "${entry#* }" ] || continue
		segment_name "${entry% *}" "$1"
		: "${wanted:=$SEGMENT}"
		if [ -f "$DATA/pg_wal/$SEGMENT" ]; then
			unset IFS
			return 0
		fi
	done
	unset IFS
	SEGMENT=$wanted
	return 1
}

# is_before NAME NAME: compare two segments of one timeline. No fork, as there may be thousands.
# shellcheck disable=SC3012 # dash, bash, ksh and busybox compare strings, too
is_before() { [ "$1" \< "$2" ]; }

# Set LAST_NAME and LAST to the name and number of FD_timeline's last segment file, which may be a
# recycled one.
find_last() {
	name_timeline
	set +f
	# shellcheck disable=SC2086 # a glob pattern
	set -- "$DATA/pg_wal/$TIMELINE_NAME"$SIXTEEN_DIGITS
	set -f
	eval "LAST_NAME=\${$###*/}"
	case $LAST_NAME in *'['*) return 1 ;; esac
	number_segment "$LAST_NAME"
	LAST=$SEGMENT_NUMBER
}

# Set SEGMENT_NUMBER from a segment's file name, ignoring its timeline.
number_segment() {
	number=${1#????????}
	SEGMENT_NUMBER=$((0x${number%????????} * (0x100000000 / WAL_SEGMENT) + 0x${number#????????}))
}

# Set WINDOW to a directory in which all segments from number $1 onward are named for FD_timeline.
# That is pg_wal itself, or a temporary directory of links if the timeline starts later.
open_window() {
	WINDOW=$DATA/pg_wal
	! find_last || [ "${SEGMENT#"$TIMELINE_NAME"}" = "$SEGMENT" ] || return 0
	WINDOW=$(mktemp -d /dev/shm/failoverd.XXXXXX 2>/dev/null || mktemp -d /tmp/failoverd.XXXXXX) || return 1
	linked=$1
	while find_segment "$linked"; do
		file=$DATA/pg_wal/$SEGMENT
		segment_name "$FD_timeline" "$linked"
		ln -s "$file" "$WINDOW/$SEGMENT" || return 1
		LAST_NAME=$SEGMENT LAST=$linked linked=$((linked + 1))
	done
}

close_window() { [ "$WINDOW" = "$DATA/pg_wal" ] || rm -rf "$WINDOW"; }

# waldump START ARGUMENT...: run pg_waldump from byte position START to the window's last segment.
waldump() {
	name_position "$1"
	segment_name "$FD_timeline" "$(($1 / WAL_SEGMENT))"
	shift
	timeout -k 1 "$FD_seconds" "$FD_bin_dir/pg_waldump" -p "$WINDOW" -s "$POSITION" "$@" "$SEGMENT" "$LAST_NAME"
}

# read_last_line START ARGUMENT...: set RECORD to the start of the last line that waldump prints. Fail
# on a timeout, which must not look like the end of the WAL. The line of a logical message can be
# megabytes long, and a shell's pattern matching takes quadratic time.
read_last_line() {
	RECORD=$({
		waldump "$@" 2>/dev/null
		case $? in 124 | 137) printf '\ntimeout\n' ;; esac
	} | tail -n 1 | cut -c 1-400)
	[ "$RECORD" != timeout ] || waldump_timed_out
}

waldump_timed_out() {
	UNREAD="pg_waldump did not finish within $FD_seconds s"
	return 1
}

# read_last_record START STATUS: set RECORD for WAL that is valid from START to the last available
# byte. Printing is slow, so begin near the window's end if pg_waldump got there, with exit status 0.
read_last_record() {
	distance=$BEFORE_WAL window_end=$(((LAST + 1) * WAL_SEGMENT))
	while [ "$2" = 0 ] && [ "$((window_end - distance))" -gt "$1" ]; do
		read_last_line "$((window_end - distance))" || return 1
		case $RECORD in *'lsn: '*) return 0 ;; esac
		distance=$((distance * 2))
	done
	read_last_line "$1"
}

# Set LAST_RECORD and WAL_END, in bytes, for the WAL in the window. On failure, UNREAD is the
# reason.
read_window() {
	from=$1
	while :; do
		MESSAGE=$(waldump "$from" -r "$NEVER_WRITTEN" 2>&1 >/dev/null)
		exit_status=$?
		case $exit_status in 124 | 137) waldump_timed_out || return 1 ;; esac
		case $MESSAGE in *'could not find a valid record after'*) ;; *) break ;; esac
		# The start is inside a long record or past the end, so retry from further back.
		from=$(((from - 1) / WAL_SEGMENT * WAL_SEGMENT))
		if [ "$from" -lt "$((FIRST * WAL_SEGMENT))" ]; then
			UNREAD="no WAL record was found before the start position" && return 1
		fi
	done
	case $MESSAGE in
	*'error in WAL record at '*) MESSAGE=${MESSAGE#*error in WAL record at } ;;
	*'could not read'*', read '*' of '* | *'could not find file'* | *'No such file'* | '' | 'pg_waldump: first record is after '*)
		read_last_record "$from" "$exit_status" || return 1
		MESSAGE=${RECORD#*lsn: }
		MESSAGE=${MESSAGE%%,*}:
		;;
	*)
		UNREAD=$(printf '%s\n' "$MESSAGE" | grep -m 1 -v 'first record is after')
		UNREAD="pg_waldump: ${UNREAD#pg_waldump: }"
		return 1
		;;
	esac
	is_lsn "${MESSAGE%%:*}" || { UNREAD="cannot parse the output of pg_waldump" && return 1; }
	read_position "${MESSAGE%%:*}"
	LAST_RECORD=$BYTES
	read_record_end
}

# Set WAL_END from pg_waldump's error if that names it, or else from the length of the record at
# LAST_RECORD. The exact end is needed to tell what a standby lacks: a lagging walsender sends whole
# pages, so the standby's position can be inside a record.
read_record_end() {
	case $MESSAGE in
	*'invalid record length at '* | *'incorrect prev-link '*' at '*)
		next=${MESSAGE##* at }
		next=${next%%[!0-9A-Fa-f/]*}
		if is_lsn "$next"; then
			read_position "$next"
			# If the last record filled its page exactly, the position includes the next page header.
			case $((BYTES % WAL_SEGMENT)):$((BYTES % WAL_BLOCK)) in
			40:*) BYTES=$((BYTES - 40)) ;;
			*:24) BYTES=$((BYTES - 24)) ;;
			esac
			WAL_END=$BYTES
			return 0
		fi
		;;
	esac
	read_last_line "$LAST_RECORD" -n 1 || return 1
	left=${RECORD#*len (rec/tot):*/}
	left=${left%%,*}
	left=${left##* }
	is_number "$left" || { UNREAD="the length of the last WAL record is unknown" && return 1; }
	case $RECORD in
	*'desc: SWITCH'*) WAL_END=$(((LAST_RECORD / WAL_SEGMENT + 1) * WAL_SEGMENT)) && return 0 ;;
	esac
	reckon_record_end "$left"
}

# Set WAL_END from the record's length, allowing for the header of each page that it continues on:
# 24 bytes, or 40 on the first page of a segment.
reckon_record_end() {
	left=$1 at=$LAST_RECORD
	room=$((WAL_BLOCK - at % WAL_BLOCK))
	while [ "$left" -gt "$room" ]; do
		left=$((left - room))
		at=$((at + room))
		header=24
		[ "$((at % WAL_SEGMENT))" != 0 ] || header=40
		at=$((at + header))
		room=$((WAL_BLOCK - header))
	done
	WAL_END=$((at + (left + 7) / 8 * 8))
}

# Set LAST_RECORD and WAL_END for FD_timeline, searching from shortly before FD_start. Set WAL_FROM
# to FD_start in bytes. On failure, UNREAD is the reason.
find_wal_end() {
	UNREAD='' NEWER=''
	[ -x "$FD_bin_dir/pg_waldump" ] || UNREAD="$FD_bin_dir/pg_waldump is missing on this host"
	is_number "$WAL_SEGMENT" && is_number "$WAL_BLOCK" || UNREAD="pg_controldata reported no WAL segment size"
	is_number "$FD_timeline" && is_lsn "$FD_start" || UNREAD="internal error: the daemon's request has no timeline or no WAL position"
	[ -z "$UNREAD" ] || return 1
	read_newer_timeline
	[ -z "$NEWER" ] || { UNREAD="the server has since moved to timeline $NEWER" && return 1; }
	read_history || { UNREAD="the history of timeline $FD_timeline is missing" && return 1; }
	read_position "$FD_start"
	WAL_FROM=$BYTES
	number=$((WAL_FROM / WAL_SEGMENT)) FIRST=$((WAL_FROM / WAL_SEGMENT)) seek=$((WAL_FROM - BEFORE_WAL))
	[ "$FIRST" -lt 2 ] || ! find_segment "$((FIRST - 1))" || FIRST=$((FIRST - 1))
	find_segment "$FIRST" || { UNREAD="$SEGMENT is missing" && return 1; }
	[ "$seek" -ge "$((FIRST * WAL_SEGMENT))" ] || seek=$((FIRST * WAL_SEGMENT))
	open_window "$FIRST" || { UNREAD="cannot create a temporary directory" && return 1; }
	if [ "$((seek / WAL_SEGMENT))" -gt "$LAST" ]; then seek=$((LAST * WAL_SEGMENT)); fi
	read_window "$seek"
	exit_status=$?
	close_window
	return "$exit_status"
}

say_wal_end() {
	name_position "$LAST_RECORD"
	last_record=$POSITION packers=''
	name_position "$WAL_END"
	for packer in zstd gzip; do
		! command -v "$packer" >/dev/null 2>&1 || packers="$packers $packer"
	done
	# Test for the fast checksum only if there may be much WAL to copy, because the test delays a
	# fence. Support for `cksum -a` indicates coreutils 9, which has a fast CRC.
	if [ "$FD_verb" = wal_end ] || [ "$((WAL_END - WAL_FROM))" -gt "$MUCH_WAL" ]; then
		case $packers in *zstd*) ! cksum -a crc </dev/null >/dev/null 2>&1 || packers=" zstd_crc$packers" ;; esac
	fi
	say last_record "$last_record" wal_end "$POSITION" wal_timeline "$FD_timeline" wal_segment "$WAL_SEGMENT" \
		wal_block "$WAL_BLOCK" packers "$packers"
}

# Compress WAL for the transfer, with a program that both hosts have reported as available.
pack() {
	case $FD_packer in
	zstd) zstd -q -1 -c ;;
	gzip) gzip -1 -c ;;
	esac
}

unpack() {
	case $FD_packer in
	zstd_crc) choose_zstd && $ZSTD -dc ;;
	zstd | gzip) "$FD_packer" -dc ;;
	esac
}

# Set ZSTD to zstd with the options that save CPU time, if its version has them. Its I/O threads only
# add copying here, and a smaller hash table compresses WAL almost as well in a quarter less time.
choose_zstd() {
	ZSTD='zstd -q -1 --single-thread --no-asyncio --zstd=hlog=12,wlog=17'
	$ZSTD -c </dev/null >/dev/null 2>&1 || ZSTD='zstd -q -1'
}

# read_wal FROM COUNT: print COUNT bytes of WAL. Both values must be page-aligned.
read_wal() {
	at=$1 until=$(($1 + $2))
	while [ "$at" -lt "$until" ]; do
		find_segment "$((at / WAL_SEGMENT))" || return 1
		stop=$(((at / WAL_SEGMENT + 1) * WAL_SEGMENT))
		[ "$stop" -le "$until" ] || stop=$until
		if [ "$((stop - at))" = "$WAL_SEGMENT" ]; then
			cat "$DATA/pg_wal/$SEGMENT" 2>/dev/null || return 1 # cat uses larger reads than dd
		else
			dd if="$DATA/pg_wal/$SEGMENT" bs="$WAL_BLOCK" skip="$((at % WAL_SEGMENT / WAL_BLOCK))" \
				count="$(((stop - at) / WAL_BLOCK))" 2>/dev/null || return 1
		fi
		at=$stop
	done
}

# Set PAGES_FROM and PAGES to the start and length in bytes of the whole pages from FD_start to the
# end of the WAL. PAGES is 0 if the WAL does not extend past FD_start.
reckon_pages() {
	PAGES_FROM=$((WAL_FROM / WAL_BLOCK * WAL_BLOCK))
	PAGES=$(((WAL_END + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK - PAGES_FROM))
	[ "$WAL_END" -gt "$WAL_FROM" ] || PAGES=0
}

# Add the end of the WAL to a fence's reply, and the missing WAL itself if it is at most FD_inline
# bytes. A failure here is only reported as wal_unread, and never fails the fence.
say_wal_beside() {
	[ -n "$FD_start" ] || return 0
	if ! find_wal_end; then
		say wal_unread "$UNREAD"
		return 0
	fi
	say_wal_end
	is_number "$FD_inline" || return 0
	reckon_pages
	if [ "$PAGES" -gt 0 ] && [ "$PAGES" -le "$FD_inline" ]; then
		name_position "$PAGES_FROM"
		say pages_from "$POSITION"
		printf 'pages_b64='
		read_wal "$PAGES_FROM" "$PAGES" | base64 -w 0
		echo
	fi
}

verb_wal_end() {
	check_identity
	find_wal_end || not_done "$([ -n "$NEWER" ] && echo gone || echo unread)" "$UNREAD"
	say_wal_end
	read_boot
	say_boot
	finish 0 read ""
}

# Set CHECKSUM to a command that checksums standard input. It only has to detect truncation or
# corruption on a host, because SSH protects the transfer. A CRC does that at a tenth of the cost of
# SHA-256. For SHA-256, openssl is the fastest, but it is slow to start.
find_checksum() {
	CHECKSUM=sha256sum
	if [ "$FD_packer" = zstd_crc ]; then
		CHECKSUM='cksum'
	elif [ "$FD_count" -gt "$MUCH_WAL" ] && openssl dgst -sha256 -r </dev/null >/dev/null 2>&1; then
		CHECKSUM='openssl dgst -sha256 -r'
	fi
}

# read_sum FROM COUNT: set SUM to the checksum of that WAL.
read_sum() {
	SUM=$(read_wal "$1" "$2" | $CHECKSUM)
	SUM=${SUM%% *}
}

# first_piece FROM COUNT: set PIECE to the number of those bytes that are in the first segment.
first_piece() {
	PIECE=$((WAL_SEGMENT - $1 % WAL_SEGMENT))
	[ "$PIECE" -le "$2" ] || PIECE=$2
}

# send_pieces FROM COUNT: print the WAL one segment at a time, each followed by its checksum.
send_pieces() {
	from=$1 left=$2
	while [ "$left" -gt 0 ]; do
		first_piece "$from" "$left"
		read_sum "$from" "$PIECE"
		read_wal "$from" "$PIECE" || return 1
		printf '%64s' "$SUM"
		from=$((from + PIECE)) left=$((left - PIECE))
	done
}

# pack_pieces FROM COUNT: print the output of send_pieces in compressed form. If a segment cannot be
# read, print its name on descriptor 4.
pack_pieces() {
	if [ "$FD_packer" != zstd_crc ]; then
		{ send_pieces "$1" "$2" || echo "$SEGMENT" >&4; } | pack
		return
	fi
	# Consecutive zstd frames form one stream, so whole segments can be read without a pipe.
	choose_zstd
	from=$1 left=$2
	while [ "$left" -gt 0 ]; do
		first_piece "$from" "$left"
		if [ "$PIECE" != "$WAL_SEGMENT" ]; then
			{ send_pieces "$from" "$PIECE" || echo "$SEGMENT" >&4; } | $ZSTD -c || return
		elif find_segment "$((from / WAL_SEGMENT))" && SUM=$(cksum 2>/dev/null <"$DATA/pg_wal/$SEGMENT") &&
			[ "${SUM#* }" = "$WAL_SEGMENT" ]; then
			printf '%64s' "${SUM%% *}" | $ZSTD -cf "$DATA/pg_wal/$SEGMENT" - || return
		else
			echo "$SEGMENT" >&4
			return
		fi
		from=$((from + PIECE)) left=$((left - PIECE))
	done
}

# Send FD_count bytes of WAL from FD_start, which must be page-aligned: first the checksum, then the
# data. With FD_packer, send compressed pieces instead. Their length is not known in advance, so the
# data extends to the verdict.
verb_wal_send() {
	need dd sha256sum
	check_identity
	{ is_number "$FD_timeline" && is_number "$FD_count" && is_lsn "$FD_start"; } || cannot "internal error: the daemon's request lacks the timeline, WAL start position or byte count"
	read_history || not_done unread "the history of timeline $FD_timeline is missing"
	find_checksum
	read_position "$FD_start"
	from=$BYTES
	if [ -n "$FD_packer" ]; then
		say data ''
		{ unread=$(pack_pieces "$from" "$FD_count" 4>&1 >&5); } 5>&1
	else
		read_sum "$from" "$FD_count"
		say sha256 "$SUM"
		say data "$FD_count"
		unread=
		read_wal "$from" "$FD_count" || unread=$SEGMENT
	fi
	echo
	[ -z "$unread" ] || not_done unread "$unread could not be read"
	finish 0 sent ""
}
