# Read from a server's WAL what it wrote after another timeline forked off. Changes nothing.

is_lsn() {
	case $1 in */*/* | /* | */ | *[!0-9A-Fa-f/]*) return 1 ;; */*) ;; *) return 1 ;; esac
}

# Report "TIMELINE SWITCHPOINT" for each ancestor of FD_timeline, oldest first. Timeline 1 has no
# history file. Source: src/backend/access/transam/timeline.c.
verb_history() {
	check_identity
	is_number "$FD_timeline" || cannot "internal error: the daemon's request has no timeline"
	if [ "$FD_timeline" -gt 1 ]; then
		file=$DATA/pg_wal/$(printf '%08X' "$FD_timeline").history
		[ -r "$file" ] || cannot "$file is missing or not readable"
		while read -r came_from switched_at _; do
			! is_number "$came_from" || ! is_lsn "$switched_at" || say parent "$came_from $switched_at"
		done <"$file"
	fi
	say history_of "$FD_timeline"
	finish 0 read ""
}

# Set OLDEST to the name of the first existing segment at or after FD_start, or leave it empty. The
# segment size comes from the control file (initdb --wal-segsize).
find_oldest() {
	is_number "$WAL_SEGMENT" || cannot "pg_controldata reported no WAL segment size"
	read_position "$FD_start"
	segment_name "$FD_timeline" "$((BYTES / WAL_SEGMENT))"
	# shellcheck disable=SC2153 # assigned in wal_read.sh
	FIRST=$SEGMENT OLDEST=''
	set +f
	for segment in "$DATA/pg_wal/$(printf '%08X' "$FD_timeline")"????????????????; do
		segment=${segment##*/}
		case $segment in *[!0-9A-F]*) continue ;; esac
		if ! is_before "$segment" "$FIRST"; then
			OLDEST=$segment
			break
		fi
	done
	set -f
}

# Succeed if pg_wal has a WAL segment. It has none if its file system is not mounted.
has_wal() {
	set +f
	set -- "$DATA"/pg_wal/0???????????????????????
	set -f
	[ -e "$1" ]
}

# Count the commits in pg_waldump's output, and pass on the error with which it stops. That error
# reads "error in WAL record at LAST: invalid record length at END: ...", but some variants omit
# END. A transaction that is still prepared counts too, because its coordinator relies on it.
count_commits() {
	awk '
		/ desc: COMMIT(_PREPARED)? / { commits++; when = $0; sub(/.* desc: COMMIT(_PREPARED)? /, "", when)
			sub(/^[0-9]+: /, "", when); sub(/;.*/, "", when); if (!first) first = when; last = when }
		/ desc: PREPARE / { xid = $0; sub(/.* tx: */, "", xid); sub(/[^0-9].*/, "", xid); prepared[xid] }
		/ desc: (COMMIT|ABORT)_PREPARED / { xid = $0; sub(/.*_PREPARED /, "", xid); sub(/[^0-9].*/, "", xid); delete prepared[xid] }
		/^pg_waldump: / && !/first record is after/ { if (!said) said = $0 }
		END {
			for (xid in prepared) undecided++
			print "commits=" commits + undecided
			if (commits) { print "first_commit=" first; print "last_commit=" last }
			if (said) print "said=" said
		}'
}

# Succeed if WAL is known to follow FD_start, because the timeline ends or has a checkpoint later.
must_have_wal() {
	read_position "$FD_start"
	written=$BYTES
	read_position "${FD_until:-$FD_start}"
	[ "$BYTES" -le "$written" ] || return 0
	read_position "$CHECKPOINT_LSN"
	[ "$CONTROL_TIMELINE" = "$FD_timeline" ] && [ "$BYTES" -gt "$written" ]
}

# Succeed if the segment of FD_start has no header, although WAL precedes that position in it.
is_wiped() {
	read_position "$FD_start"
	[ "$((BYTES % WAL_SEGMENT))" -ne 0 ] && [ -z "$(head -c 2 "$DATA/pg_wal/$OLDEST" | tr -d '\000')" ]
}

# read_end MESSAGE: set WAL_END from pg_waldump's final error. Fail if it gives no position.
read_end() {
	case $1 in
	*'could not find a valid record after '* | *'WAL segment size'*"\"$OLDEST\""*[\ \(]'0 byte'*)
		! must_have_wal && ! is_wiped || return 1
		read_position "$FD_start"
		WAL_END=$BYTES
		;;
	*'error in WAL record at '*)
		MESSAGE=${1#*error in WAL record at }
		read_position "${MESSAGE%%:*}"
		LAST_RECORD=$BYTES WINDOW=$DATA/pg_wal
		find_last && read_record_end
		;;
	*) return 1 ;;
	esac
}

# Succeed if the data directory may have been rewound or copied since this server wrote on
# FD_timeline. Its WAL of that timeline is then another server's. Both methods leave a backup label.
may_be_replaced() {
	label=$DATA/backup_label.old
	[ ! -e "$DATA/backup_label" ] || return 0
	[ -e "$label" ] || return 1
	began_on=$(sed -n 's/^START WAL LOCATION: .*(file \([0-9A-F]\{8\}\).*/\1/p' "$label")
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -nt
	[ -z "$began_on" ] || [ "$((0x$began_on))" -ge "$FD_timeline" ] ||
		[ "$label" -nt "$DATA/pg_wal/$(printf '%08X' "$FD_timeline").history" ]
}

dump_commits() {
	{
		# shellcheck disable=SC2086 # two file names, or none
		timeout -k 1 "${FD_seconds%.*}" "$FD_bin_dir/pg_waldump" "$@" $FILES 2>&1
		case $? in 124 | 137) printf '\npg_waldump: did not finish within %s s\n' "${FD_seconds%.*}" ;; esac
	} | count_commits
}

# Set FILES to the first and last segment to read, or fail if the last one is missing. This is only
# a second attempt (see wal_read.sh), because pg_waldump then stops silently after the last one.
name_files() {
	if [ -n "$FD_until" ]; then
		read_position "$FD_until"
		segment_name "$FD_timeline" "$(((BYTES - 1) / WAL_SEGMENT))"
		LAST_NAME=$SEGMENT
	else
		find_last
	fi
	[ -f "$DATA/pg_wal/$LAST_NAME" ] && ! is_before "$LAST_NAME" "$OLDEST" && FILES="$OLDEST $LAST_NAME"
}

# Count the transactions committed on FD_timeline from FD_start to FD_until, or to the end of the
# WAL. Also report the exact command that lists them.
verb_diverged() {
	need awk
	check_identity
	is_number "$FD_timeline" || cannot "internal error: the daemon's request has no timeline"
	is_lsn "$FD_start" || cannot "internal error: the daemon's request has no WAL start position"
	[ -x "$FD_bin_dir/pg_waldump" ] || cannot "$FD_bin_dir/pg_waldump is missing on this host"
	find_oldest
	start=$FD_start complete=yes FILES=''
	if [ -z "$OLDEST" ]; then
		# The WAL was either never written, or removed or renamed.
		{ has_wal && ! must_have_wal; } || complete=no
		say commits 0
		[ "$complete" = no ] || say end "$FD_start"
		say complete "$complete"
		say command "$(waldump_words)"
		finish 0 counted ""
	fi
	if [ "$OLDEST" != "$FIRST" ]; then
		# Commits in removed or recycled segments can no longer be counted.
		complete=no
		number_segment "$OLDEST"
		name_position "$((SEGMENT_NUMBER * WAL_SEGMENT))"
		start=$POSITION
	fi
	set -- -p "$DATA/pg_wal" -t "$FD_timeline" -s "$start" -r Transaction
	[ -z "$FD_until" ] || set -- "$@" -e "$FD_until"
	counted=$(dump_commits "$@")
	case $counted in *'WAL segment size'*) name_files && counted=$(dump_commits "$@") ;; esac
	printf '%s\n' "$counted" | grep -v '^said='
	output=$(printf '%s\n' "$counted" | sed -n 's/^said=//p')
	if [ -n "$FD_until" ] && [ -z "$output" ]; then
		say end "$FD_until"
	elif read_end "$output"; then
		name_position "$WAL_END"
		say end "$POSITION"
	else
		complete=no # pg_waldump was interrupted, or the end is unknown
	fi
	say complete "$complete"
	may_be_replaced || say own_wal "$complete"
	say waldump_said "$output"
	say command "$(waldump_words)"
	finish 0 counted ""
}

waldump_words() {
	# A running server may write beyond the last file before an operator runs this command.
	read_pid_file
	[ -n "$FD_until" ] || [ ! -d "/proc/${PID_FILE_PID:-none}/cwd" ] || FILES=''
	printf '%s --path=%s --timeline=%s --start=%s%s --rmgr=Transaction%s' "$FD_bin_dir/pg_waldump" "$DATA/pg_wal" \
		"$FD_timeline" "$FD_start" "${FD_until:+ --end=$FD_until}" "${FILES:+ $FILES}"
}
