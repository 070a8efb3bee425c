# The checks before and after a full copy: what may be replaced or deleted, whether there is room,
# and whether the copy can follow the primary.

# Inspect the data directory, and set CONTENT:
#   cluster    it belongs to this cluster
#   replacing  an earlier process was interrupted while it replaced the data
#   damaged    it has PostgreSQL's files, but no readable control file
#   empty      it has no data, or does not exist
# Only an operator's request (FD_request) may fill a damaged or empty directory, because the cause
# may be a volume that is not mounted. Exit if the directory holds anything else.
find_destination() {
	read_copy
	read_major
	CONTENT=cluster
	if is_half_replaced; then
		CONTENT=replacing
	elif [ -z "$FD_request" ] || has_readable_control; then
		check_identity
		return 0
	elif [ -e "$PLACE/PG_VERSION" ] || [ -d "$PLACE/base" ] || [ -d "$PLACE/global" ] || was_emptied; then
		CONTENT=damaged
		{ read -r version <"$PLACE/PG_VERSION"; } 2>/dev/null || version=
		! is_number "${version%%.*}" || [ "$version" = "$MAJOR" ] ||
			finish "$EXIT_WRONG_CLUSTER" wrong_cluster "$PLACE holds a cluster of PostgreSQL $version, not $MAJOR"
	else
		CONTENT=empty
		[ ! -d "$PLACE" ] || each_entry "$PLACE" may_precede_a_copy ||
			finish "$EXIT_WRONG_CLUSTER" wrong_cluster "$PLACE is neither empty nor a data directory: it contains ${entry##*/}"
	fi
	[ -n "$FD_system_identifier" ] || cannot "internal error: the daemon's request has no system identifier"
	DATA=$PLACE SYSTEM_IDENTIFIER=$FD_system_identifier CONTROL_STATE=''
	# shellcheck disable=SC2086 # split the command prefix into words
	OWNER=$($FD_become id -u) GROUP=$($FD_become id -g) OWNER_NAME=$($FD_become id -un)
	{ { [ -d "$PLACE" ] || { mkdir "$PLACE" && owned "$PLACE"; }; } && [ "$(stat -c %u "$PLACE")" = "$OWNER" ]; } 2>/dev/null ||
		finish "$EXIT_NO_DATA_DIR" no_data_dir \
			"$PLACE must belong to $OWNER_NAME. As root on that host, run: install -d -o $OWNER_NAME -m 700 $(in_quotes "$PLACE")"
}

read_major() {
	MAJOR=$("$FD_bin_dir/pg_controldata" --version 2>/dev/null) ||
		cannot "PostgreSQL is not installed in ${FD_bin_dir:-a known directory}. Set postgres: {bin_dir: ...} for this node"
	MAJOR=${MAJOR#*) }
	MAJOR=${MAJOR%%[!0-9]*}
}

has_readable_control() { [ -f "$PLACE/PG_VERSION" ] && DATA=$PLACE && (read_control) >/dev/null; }

# Succeed if the directory holds only what is left from an earlier `rebuild --in-place`, which began
# to delete its data.
# shellcheck disable=SC2153 # WORK is assigned in rejoin.sh
was_emptied() { [ -e "$WORK/emptied" ] && is_barred; }

may_precede_a_copy() {
	case ${1##*/} in
	*.conf | conf.d | server.crt | server.key) ;;
	# failoverd and a server that is still running write these after the data has been deleted.
	standby.signal | failoverd.guard* | failoverd-start.log | replication.pgpass | pgsql_tmp | postmaster.* | current_logfiles | log) ;;
	pg_wal) each_entry "$1" is_bookkeeping ;;
	*) is_bookkeeping "$1" ;;
	esac
}

# Set FORK to the position at which the primary's history left the server's timeline, and `fork` to
# the same in bytes. FORK is empty if the history has no such point.
find_fork() {
	FORK=
	for one in $FD_history; do
		[ "${one%%:*}" != "$CONTROL_TIMELINE" ] || FORK=${one#*:}
	done
	[ -n "$FORK" ] || return 0
	read_position "$FORK"
	fork=$BYTES
}

# Fail unless it is safe to delete the data directory: each of its commits must either be on the
# primary or be in WAL that can be saved first.
check_may_delete() {
	instead="so the data is not deleted. Rebuild without --in-place, or move the data away by hand"
	if [ "$CONTENT" != cluster ]; then
		was_emptied || rejoin_failed "$PLACE has no readable control file to identify its data, $instead"
		return 0
	fi
	find_fork
	if [ -z "$FORK" ]; then
		[ "$CONTROL_TIMELINE" = "$FD_timeline" ] ||
			rejoin_failed "the node's timeline $CONTROL_TIMELINE is not in the history of $FD_source. Its data may have commits that no other node has, $instead"
		# Being in recovery does not prove that it was a standby: a fenced primary that was restarted with
		# failoverd's standby.signal is in recovery too.
		read_guard
		[ "$COPY_STAGE" != installed ] || GUARD=foreign
		case $GUARD/$CONTROL_STATE in
		foreign/*recovery) ;;
		*) { [ "$GUARD" = foreign ] && [ -e "$DATA/backup_label" ]; } ||
			rejoin_failed "the node may have been a primary on the timeline of $FD_source. Its data may have commits that no other node has, $instead" ;;
		esac
		return 0
	fi
	read_position "$CHECKPOINT_LSN"
	segment_name "$CONTROL_TIMELINE" "$((fork / WAL_SEGMENT))"
	[ "$BYTES" -lt "$fork" ] || [ -f "$DATA/pg_wal/$SEGMENT" ] ||
		rejoin_failed "the node diverged at $FORK, but no longer has the WAL from that position. Its data files have the only copy of those commits, $instead"
}

# Fail unless each file system has room for its part of the copy, plus 10% and 64 MB.
check_room() {
	is_number "$FD_total" || rejoin_failed "the size of the data to copy is unknown"
	each_volume check_volume_room
}

check_volume_room() {
	device=$(stat -c %d "$VOLUME_PATH")
	NEEDED_KB=0 FREED_KB=0
	# shellcheck disable=SC2046 # two numbers; the subshell preserves the current volume
	set -- $(each_volume count_room "$device" && echo "$NEEDED_KB $FREED_KB")
	needed=$((${1:-0} + ${1:-0} / 10 + 65536)) free=$(free_kb "$VOLUME_PATH")
	is_number "$free" || rejoin_failed "the free space of $VOLUME_PATH is unknown"
	[ "$((free + ${2:-0}))" -le "$needed" ] || return 0
	shortage="a full copy needs $((needed / 1024 + 1)) MB on the file system of $VOLUME_PATH, but only $(((free + ${2:-0}) / 1024)) MB"
	[ "$DISCARDS" = no ] || rejoin_failed "$shortage would be free after deleting the old data"
	set +f
	set -- "$VOLUME_AREA"/old-*
	set -f
	[ ! -d "$1" ] || rejoin_failed "$shortage are free. Data from an earlier copy is still kept in $1" no_room
	[ "$CONTENT" = empty ] || rejoin_failed "$shortage are free" no_room
	rejoin_failed "$shortage are free"
}

# count_room DEVICE: if the current volume is on that device, add its new size to NEEDED_KB, and the
# size of the data that will be deleted to FREED_KB.
count_room() {
	{ [ "$VOLUME" != wal ] && [ "$(stat -c %d "$VOLUME_PATH")" = "$1" ]; } || return 0
	[ "$VOLUME" != data ] || NEEDED_KB=$((NEEDED_KB + FD_total))
	IFS=$LINE_END
	for location in $FD_locations; do
		kilobytes=${location#*:}
		kilobytes=${kilobytes%%:*}
		is_number "$kilobytes" || continue
		case $VOLUME in
		data) NEEDED_KB=$((NEEDED_KB - kilobytes)) ;;
		"${location%%:*}") NEEDED_KB=$((NEEDED_KB + kilobytes)) ;;
		esac
	done
	unset IFS
	[ "$DISCARDS" = no ] || each_entry "$VOLUME_PATH" count_freed
}

count_freed() {
	case $VOLUME/${1##*/} in data/base | [0-9]*"/PG_${MAJOR}_"*) ;; *) return 0 ;; esac
	kilobytes=$(du -sk "$1" 2>/dev/null)
	kilobytes=${kilobytes%%[!0-9]*}
	FREED_KB=$((FREED_KB + ${kilobytes:-0}))
}

# check_source NODE CONNINFO: fail unless the node accepts a replication connection from this host,
# belongs to this cluster and runs the same major version.
check_source() {
	from=$1
	# shellcheck disable=SC2086 # split the command prefix into words
	timeout -k 1 20 $FD_become "$FD_bin_dir/psql" -X -A -t -w -d "$2 replication=true" \
		-c IDENTIFY_SYSTEM -c 'SHOW server_version_num' >"$WORK/log" 2>&1 9<&- ||
		rejoin_failed "$from does not accept a replication connection from this node: $(complaint_of_log)" "$(connection_cause)"
	grep -q "^$FD_system_identifier|" "$WORK/log" || rejoin_failed "the server at the address of $from belongs to another cluster"
	grep -q -x "${MAJOR}[0-9][0-9][0-9][0-9]" "$WORK/log" ||
		rejoin_failed "$FD_bin_dir has PostgreSQL $MAJOR, but $from runs another major version"
}

# The find_*_problem functions print why a copy cannot be used, and then fail. They overwrite the
# values from read_control, so call them in a subshell.

report_problem() {
	printf '%s\n' "$1"
	exit 1
}

find_copy_problem() {
	{ read -r version <"$STAGED/PG_VERSION"; } 2>/dev/null || report_problem "there is no data directory in $STAGED"
	[ "$version" = "$MAJOR" ] || report_problem "the copy is from PostgreSQL $version, not $MAJOR"
	find_history_problem "$STAGED"
	[ ! -L "$STAGED/pg_wal" ] || [ "$METHOD" = copy ] || report_problem "the copy's pg_wal is a symbolic link, but must be a directory"
	each_entry "$STAGED/pg_tblspc" is_staged_tablespace ||
		report_problem "the copy's tablespace ${entry##*/} is not in the directory that failoverd prepared for it"
}

is_staged_tablespace() {
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	[ ! -L "$1" ] || { select_volume "${1##*/}" && [ "$1" -ef "$VOLUME_AREA/new" ]; }
}

# find_history_problem DIRECTORY: check that the directory belongs to this cluster, and that its
# state lies on the primary's timeline history. Set START_TIMELINE and START_LSN to the position
# where its WAL replay begins.
find_history_problem() {
	# shellcheck disable=SC2317 # called by read_control
	cannot() { report_problem "$1"; }
	DATA=$1
	read_control
	[ "$SYSTEM_IDENTIFIER" = "$FD_system_identifier" ] || report_problem "the copy belongs to another cluster (system identifier $SYSTEM_IDENTIFIER)"
	START_TIMELINE=$CONTROL_TIMELINE START_LSN=$(control_value "Latest checkpoint's REDO location")
	if [ -f "$1/backup_label" ]; then
		START_TIMELINE=$(sed -n 's/^START TIMELINE: //p' "$1/backup_label")
		START_LSN=$(sed -n 's/^START WAL LOCATION: \([^ ]*\) .*/\1/p' "$1/backup_label")
	fi
	{ is_number "$START_TIMELINE" && is_lsn "$START_LSN"; } || report_problem "the copy's backup_label cannot be parsed"
	check_on_history "$START_TIMELINE" "$START_LSN" 1
	check_on_history "$CONTROL_TIMELINE" "$CHECKPOINT_LSN" 1
	# A source that is a standby may have followed a promotion that happened during the copy.
	reached_timeline=$(control_value "Min recovery ending loc's timeline")
	[ "$reached_timeline" = 0 ] || [ "$reached_timeline" -gt "$FD_timeline" ] ||
		check_on_history "$reached_timeline" "$(control_value 'Minimum recovery ending location')" 0
}

# check_on_history TIMELINE LSN LENGTH: check that the primary's history has LENGTH bytes at LSN.
check_on_history() {
	[ "$1" != "$FD_timeline" ] || return 0
	control_timeline=$CONTROL_TIMELINE CONTROL_TIMELINE=$1
	find_fork
	CONTROL_TIMELINE=$control_timeline
	[ -n "$FORK" ] || report_problem "the copy's timeline $1 is not in the history of $FD_source"
	read_position "$2"
	[ "$((BYTES + $3))" -le "$fork" ] || report_problem "the copy has reached $2 on timeline $1, but $FD_source left that timeline at $FORK"
}

# Check that the WAL which a restored backup needs is available. The node's slot retains the WAL from
# FD_start on. Earlier WAL must be in the backup or in the archive. Call find_copy_problem first.
find_wal_problem() {
	wal_command=
	if [ -r "$STAGED/postgresql.auto.conf" ] && read_own_setting restore_command; then
		wal_command=$OWN_SETTING
		set_to restore_command "$(replace_text "$wal_command" "$STAGED" "$PLACE")" | replace_file "$WORK/wal_command" 600
	else
		DATA=$PLACE
		find_configuration
		wal_command=$(configured restore_command) || wal_command=
	fi
	read_position "${FD_start:-FFFFFFF/0}"
	retained=$((BYTES / WAL_SEGMENT))
	read_position "$START_LSN"
	segment_number=$((BYTES / WAL_SEGMENT))
	while [ "$segment_number" -lt "$retained" ]; do
		segment_name "$START_TIMELINE" "$segment_number"
		[ -f "$STAGED/pg_wal/$SEGMENT" ] || break
		segment_number=$((segment_number + 1))
	done
	[ "$segment_number" -lt "$retained" ] || return 0
	[ -n "$wal_command" ] || report_problem "the copy needs the WAL file $SEGMENT, which $FD_source does not retain, and it has no restore_command"
	fetch=$(replace_text "$(replace_text "$(replace_text "$wal_command" %f "$SEGMENT")" %r "$SEGMENT")" %p pg_wal/RECOVERYXLOG)
	mkdir -p "$STAGED/pg_wal" && owned "$STAGED/pg_wal"
	# shellcheck disable=SC2086 # split the command prefix into words
	(cd "$STAGED" && timeout -k 5 "$FD_stall" $FD_become sh -c "$(replace_text "$fetch" %% %)") >/dev/null 2>&1 8<&- &&
		rm "$STAGED/pg_wal/RECOVERYXLOG" 2>/dev/null && return 0
	report_problem "the copy needs the WAL file $SEGMENT, which neither $FD_source nor its restore_command provides"
}
