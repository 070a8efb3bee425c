# Give a frozen standby the history files of timelines that it has not reached.
#
# A promotion takes the first number for which the server finds no history file. A real file also
# makes a standby head for that timeline, so one that gets no WAL for it gets a placeholder. That
# names no parent, and a running server never follows it. A server does not start if its newest history
# file is a placeholder, so they are written just before a promotion and removed if that fails. After a
# promotion they stay, because standbys ask for every number. Source:
# src/backend/access/transam/timeline.c, src/backend/access/transam/xlogrecovery.c (rescanLatestTimeLine).
PLACEHOLDER='# failoverd: this timeline number was used by a server that is not an ancestor of this one'

# name_history NUMBER: set HISTORY_FILE.
name_history() { HEX='' && prepend_hex "$1" 8 && HISTORY_FILE=$DATA/pg_wal/$HEX.history; }

is_placeholder() { [ -r "$1" ] && read -r first_line <"$1" && [ "$first_line" = "$PLACEHOLDER" ]; }

# given_parents NUMBER: set GIVEN to that timeline's entries in FD_history, if it is part of that history.
given_parents() {
	GIVEN=
	for parent in $FD_history; do
		[ "${parent%:*}" != "$1" ] || return 0
		GIVEN="$GIVEN $parent"
	done
	[ "$1" = "$FD_timeline" ] || GIVEN=
}

print_history() {
	[ -n "$GIVEN" ] || echo "$PLACEHOLDER"
	for parent in $GIVEN; do printf '%s\t%s\tno recovery target specified\n' "${parent%:*}" "${parent#*:}"; done
}

# Remove the placeholders of a standby that was not promoted after all, which are its newest files.
remove_placeholders() {
	while :; do
		set +f
		set -- "$DATA"/pg_wal/????????.history
		set -f
		eval "newest_history=\${$#}"
		{ is_placeholder "$newest_history" && remove_files "$newest_history"; } || return 0
	done
}

refuse_other_history() {
	for parent_timeline in $FD_history "$FD_timeline"; do
		parent_timeline=${parent_timeline%:*}
		name_history "$parent_timeline"
		read_parents "$HISTORY_FILE"
		given_parents "$parent_timeline"
		[ -z "$PARENTS" ] || [ "$PARENTS" = "$GIVEN" ] ||
			not_done not_written "its history of timeline $parent_timeline differs from the primary's"
	done
}

# Write a file for each timeline up to FD_timeline: a real one if FD_history has it, else a placeholder.
# The newest comes first, because the server stops looking at the first missing number.
verb_timelines() {
	is_number "$FD_timeline" || cannot "internal error: the daemon's request has no timeline"
	may_act
	read_own_timeline
	[ -n "$FD_history" ] || [ "$OWN_TIMELINE" -lt "$FD_timeline" ] || finish 0 written ""
	REFUSED=
	may_receive || not_done not_written "$REFUSED"
	[ -z "$FD_history" ] || refuse_other_history
	later_timeline=$FD_timeline
	while [ "$later_timeline" -gt "$OWN_TIMELINE" ]; do
		name_history "$later_timeline"
		given_parents "$later_timeline"
		if [ ! -e "$HISTORY_FILE" ] || { [ -n "$GIVEN" ] && is_placeholder "$HISTORY_FILE"; }; then
			print_history | replace_owned "$HISTORY_FILE" || not_done not_written "$HISTORY_FILE cannot be written"
		fi
		later_timeline=$((later_timeline - 1))
	done
	# A reload wakes the server, which then looks for new timelines and WAL. A promotion would not.
	[ -z "$FD_history" ] || output=$(reload echo 'select pg_wal_replay_resume()') || not_done not_written "$(complaint "$output")"
	finish 0 written ""
}
