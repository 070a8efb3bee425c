# Ask the WAL archive for files through the server's restore_command, which is in RESTORE_COMMAND.
# Source: PostgreSQL documentation, "Archive Recovery".
TRUNCATED=122 TIMED_OUT=124

# The history files of later timelines are kept here, so that a promotion can avoid their numbers even
# if the archive no longer answers.
LATER_TIMELINES=pg_wal/failoverd.timelines

# Set RESTORE_COMMAND and SERVER_ENVIRONMENT from the running server. Fail if it has no such command.
read_restore_command() {
	RESTORE_COMMAND=$(echo 'show restore_command' | sql 3) && [ -n "$RESTORE_COMMAND" ] &&
		read_server_environment '[A-Za-z][A-Za-z0-9_]*'
}

# limit_fetches SECONDS: set the deadline for all following calls of fetch_archived.
limit_fetches() {
	read_now
	FETCH_UNTIL=$((NOW + $1 * 100))
}

# fetch_archived NAME [COMMAND...]: fetch a file, call COMMAND with its path, and remove it. Return the
# exit status of restore_command, TRUNCATED or TIMED_OUT. The script travels through a pipe, because it
# may contain secrets.
fetch_archived() {
	fetched=pg_wal/failoverd.tried.$$.$1
	read_now
	[ "$NOW" -lt "$FETCH_UNTIL" ] || return "$TIMED_OUT"
	fetch_script=$(printf '%s\n' "${RESTORE_COMMAND#*"$BYPASS_MARK"*; }" |
		sed "s/%%/%-/g; s,%p,$fetched,g; s/%f/$1/g; s/%r/000000000000000000000000/g; s/%-/%/g")
	shift
	# shellcheck disable=SC2016,SC2086 # the inner shell expands $1; split the command prefix into words
	printf '%s\ncd "$1" && {\n%s\n} </dev/null\n' "$SERVER_ENVIRONMENT" "$fetch_script" |
		timeout -k 1 "$(((FETCH_UNTIL - NOW + 99) / 100))" $FD_become sh -s -- "$DATA" >/dev/null 2>&1 8<&- 9<&-
	fetch_status=$?
	case $fetch_status in
	0) check_fetched_size || fetch_status=$? ;;
	137) fetch_status=$TIMED_OUT ;;
	esac
	[ "$fetch_status" != 0 ] || [ "$#" = 0 ] || "$@" "$DATA/$fetched"
	rm -f "$DATA/$fetched"
	return "$fetch_status"
}

# An archive_command like cp leaves a truncated file if its host is lost or the archive is full.
check_fetched_size() {
	fetched_bytes=$(stat -L -c %s "$DATA/$fetched" 2>/dev/null) || return 1
	case $fetched in *.history) least_bytes=1 ;; *) least_bytes=${WAL_SEGMENT:-1} ;; esac
	[ "$fetched_bytes" -ge "$least_bytes" ] || return "$TRUNCATED"
}

# Set OWN_TIMELINE to the newest timeline of which this server has WAL.
read_own_timeline() {
	# shellcheck disable=SC2010 # only the names of WAL files are kept
	newest_segment=$(ls "$DATA/pg_wal/" | grep -E '^[0-9A-F]{24}$' | tail -n 1)
	OWN_TIMELINE=$((0x0${newest_segment%????????????????}))
}

# keep_timeline FILE: move a history file to LATER_TIMELINES.
keep_timeline() {
	kept_history=${1%.history}
	kept_history=$DATA/$LATER_TIMELINES/${kept_history##*[./]}.history
	mkdir -p "$DATA/$LATER_TIMELINES" && { [ "$ME" != 0 ] || chown -h "$(stat -L -c %u:%g "$DATA")" "$DATA/$LATER_TIMELINES"; } &&
		rm -f "$kept_history" && mv "$1" "$kept_history" # mv refuses two links to one file
}

# find_later_timelines TIMELINE: search the archive as PostgreSQL does, and set ARCHIVE_TIMELINE to the
# newest timeline. Return the status of the last fetch.
find_later_timelines() {
	ARCHIVE_TIMELINE=$1
	while fetch_archived "$(printf '%08X' "$((ARCHIVE_TIMELINE + 1))").history" keep_timeline; search_status=$? && [ "$search_status" = 0 ]; do
		ARCHIVE_TIMELINE=$((ARCHIVE_TIMELINE + 1))
	done
	if [ "$search_status" -lt "$TIMED_OUT" ] && [ -d "$DATA/$LATER_TIMELINES" ]; then
		rm -f "$DATA/$LATER_TIMELINES/$(printf '%08X' "$((ARCHIVE_TIMELINE + 1))").history"
		[ "$ARCHIVE_TIMELINE" != "$1" ] || rm -rf "${DATA:?}/$LATER_TIMELINES"
	fi
	return "$search_status"
}

# try_archive TIMELINE [CONDITION]: ask for what a standby asks for when its stream ends, which is later
# timelines and, if CONDITION succeeds, a segment that does not exist yet. Set ARCHIVE_STATUS to the
# higher exit status.
try_archive() {
	limit_fetches 3
	{ ! "${2:-true}" || fetch_archived "$(printf '%08X' "$1")7FFFFFFF00000000"; } &
	segment_trial=$!
	find_later_timelines "$1"
	wait "$segment_trial"
	ARCHIVE_STATUS=$?
	[ "$ARCHIVE_STATUS" -ge "$search_status" ] || ARCHIVE_STATUS=$search_status
}

# A standby that does not stream may be catching up from the archive. A request for a distant segment
# would make pgBackRest and WAL-G discard the segments that they have prefetched for it.
has_nothing_prefetched() {
	[ "$(echo "select pg_is_in_recovery() and not exists (select from pg_stat_wal_receiver)" | sql 1)" != t ]
}

# try_restore_command COMMAND: report the result of try_archive for the readiness checks.
try_restore_command() {
	[ -n "$1" ] || return 0
	RESTORE_COMMAND=$1
	read_server_environment '[A-Za-z][A-Za-z0-9_]*'
	read_own_timeline
	try_archive "$OWN_TIMELINE" has_nothing_prefetched
	say restore_command_ends "$ARCHIVE_STATUS"
	[ "$ARCHIVE_TIMELINE" = "$OWN_TIMELINE" ] || say archive_timeline "$ARCHIVE_TIMELINE"
}

# pgBackRest and WAL-G can archive several segments at once, and finish them in any order.
PARALLEL_SEGMENTS=16

# List the files from before this server's promotion that the archive lacks, like verb_unarchived. Unless
# the archive returns some segment, nothing is known, because an unreachable one seems to lack everything.
# The search ends at that segment. With its position in FD_start, it covers the segments just before it.
verb_search_archive() {
	check_identity
	read_own_timeline
	[ "$OWN_TIMELINE" != 1 ] || finish 0 read ""
	read_restore_command || not_done not_read "the new primary has no restore_command"
	FD_timeline=$OWN_TIMELINE
	read_history || not_done not_read "the history of timeline $FD_timeline is missing"
	limit_fetches "$FD_seconds"
	[ -z "$FD_start" ] || search_skipped_segments
	search_back_to 1 || not_done not_read "restore_command returned no earlier WAL"
	# A timeline's history is archived before its segments.
	timeline=$((0x${SEGMENT%????????????????}))
	while [ "$((timeline += 1))" -lt "$OWN_TIMELINE" ]; do
		fetch_archived "$(printf '%08X' "$timeline").history" && continue
		[ "$?" -lt "$TIMED_OUT" ] || not_done not_read "restore_command did not answer within $FD_seconds s"
		say unarchived "$(printf '%08X' "$timeline")"
	done
	name_position "$((begins * WAL_SEGMENT))"
	say archived "$POSITION"
	finish 0 read ""
}

search_skipped_segments() {
	read_position "$FD_start"
	begins=$((BYTES / WAL_SEGMENT))
	oldest_number=$((begins > PARALLEL_SEGMENTS ? begins - PARALLEL_SEGMENTS : 1))
	while search_back_to "$oldest_number"; do :; done
	finish 0 read ""
}

# search_back_to NUMBER: move `begins` back to the previous archived segment, and list those in between.
# Fail without listing any if there is none, because the archive may begin there.
search_back_to() {
	absent=''
	while [ "$begins" -gt "$1" ]; do
		begins=$((begins - 1))
		find_segment "$begins" || :
		fetch_archived "$SEGMENT" || {
			[ "$?" -lt "$TIMED_OUT" ] || not_done not_read "restore_command did not answer within $FD_seconds s"
			absent="$absent $SEGMENT"
			continue
		}
		for absent_name in $absent; do say unarchived "$absent_name"; done
		return 0
	done
	return 1
}

# Remove Barman's option --partial from restore_command (core/facts/barman.py).
verb_correct_restore_command() {
	may_act
	corrected=$(
		sql 3 <<'END'
@CORRECTED_COMMAND@
END
	) || not_done not_corrected "$(complaint "$corrected")"
	[ -n "$corrected" ] || finish 0 current ""
	case $corrected in *"$LINE_END"*) not_done not_corrected "restore_command contains a line break" ;; esac
	write_settings "$(set_to restore_command "$corrected")" || not_done not_corrected "$(unwritten "$DATA/postgresql.auto.conf")"
	output=$(reload true) || not_done not_corrected "$(complaint "$output")"
	finish 0 corrected ""
}
