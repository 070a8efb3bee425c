# The directories that a full copy fills. Each is called a volume: the data directory (`data`), a
# separate WAL directory (`wal`) and each tablespace (named by its OID).
#
# Every volume has an area on its own file system, which holds the copy in progress (new/) and the
# data that the copy replaced (old-EPOCH/). Only a volume's entries are renamed, never the volume
# itself, so it may be a mount point. The area is PATH.failoverd if that is on the same mount, and
# otherwise PATH/pgsql_tmp.failoverd, because base backups skip names with that prefix. Source:
# PostgreSQL documentation, "Streaming Replication Protocol", BASE_BACKUP. pg_rewind skips that
# prefix only below the top of the data directory, so the data volume's area is one level deeper.
# Source: src/bin/pg_rewind/filemap.c, check_file_excluded.
#
# VOLUMES has one NAME:beside|inside|nested:PATH per line.

# each_volume COMMAND...: call COMMAND for each volume, until it fails. The volume is described by
# VOLUME, VOLUME_PATH and VOLUME_AREA.
each_volume() {
	IFS=$LINE_END
	for volume_line in $VOLUMES; do
		unset IFS
		VOLUME=${volume_line%%:*} VOLUME_PATH=${volume_line#*:*:}
		case ${volume_line#*:} in
		beside:*) VOLUME_AREA=$VOLUME_PATH.failoverd ;;
		nested:*) VOLUME_AREA=$VOLUME_PATH/pgsql_tmp.failoverd/pgsql_tmp ;;
		*) VOLUME_AREA=$VOLUME_PATH/pgsql_tmp.failoverd ;;
		esac
		"$@" || return 1
	done
	unset IFS
}

is_other_volume() { [ "$VOLUME" != "$1" ]; }

# select_volume NAME: set the variables of each_volume for one volume. Fail if there is none.
select_volume() { ! each_volume is_other_volume "$1"; }

# Load the volumes of an earlier process, and set STAGED to the copy's data directory.
load_volumes() {
	VOLUMES=$(cat "$WORK/volumes" 2>/dev/null) && select_volume data && STAGED=$VOLUME_AREA/new
}

# Choose the volumes. FD_locations has one OID:KILOBYTES:PATH per tablespace of the source. The
# node's own links take precedence over the source's paths.
plan_volumes() {
	VOLUMES=
	add_volume data "$PLACE"
	if [ -L "$PLACE/pg_wal" ]; then
		add_volume wal "$(readlink -f "$PLACE/pg_wal")"
	elif [ -d "$PLACE/pg_wal" ]; then
		is_same_mount "$PLACE" "$PLACE/pg_wal" || add_volume wal "$PLACE/pg_wal"
	elif [ "$CONTENT" = empty ] && [ -d "$FD_wal_location" ] && [ -w "$FD_wal_location" ] &&
		each_entry "$FD_wal_location" is_bookkeeping; then
		add_volume wal "$(readlink -f "$FD_wal_location")"
	fi
	described=0
	IFS=$LINE_END
	for location in $FD_locations; do
		unset IFS
		add_tablespace "${location%%:*}" "${location#*:*:}"
		described=$((described + 1))
	done
	unset IFS
	[ "$described" = "$FD_tablespaces" ] ||
		rejoin_failed "the host of $FD_source did not report where its tablespaces are. To update the host program there: failoverd setup"
	{ printf '%s\n' "$VOLUMES" | replace_file "$WORK/volumes" 600 && load_volumes; } || rejoin_failed "cannot write to $WORK"
}

# add_tablespace OID PATH_ON_THE_SOURCE
add_tablespace() {
	is_number "$1" || rejoin_failed "the node to copy from reported an invalid tablespace"
	if [ -L "$PLACE/pg_tblspc/$1" ]; then
		add_volume "$1" "$(readlink -f "$PLACE/pg_tblspc/$1" || readlink "$PLACE/pg_tblspc/$1")"
		return
	fi
	# The node has no link to this directory, so data in it may belong to another, running server.
	[ ! -d "$2" ] || each_entry "$2" is_not_tablespace_data ||
		rejoin_failed "the tablespace directory $2 has data, but $PLACE/pg_tblspc does not link to it, so the data may belong to another server. Move that data away first"
	add_volume "$1" "$(readlink -f "$2" || printf '%s' "$2")"
}

# add_volume NAME PATH: create the volume and its area if necessary, and add it to VOLUMES.
add_volume() {
	case $2 in /?*) ;; *) rejoin_failed "a data, WAL or tablespace directory ($1) cannot be found: ${2:-its symbolic link is broken}" ;; esac
	{ { [ -d "$2" ] || { mkdir -p "$2" && owned "$2"; }; } && [ -w "$2" ]; } 2>/dev/null ||
		rejoin_failed "$2 cannot be written. As root on that host, run: install -d -o $OWNER_NAME -m 700 $(in_quotes "$2")"
	side=inside area=$2/pgsql_tmp.failoverd
	case $2 in
	"$PLACE"/*) ;;
	*)
		if { [ -d "$2.failoverd" ] || mkdir "$2.failoverd"; } 2>/dev/null && is_same_mount "$2.failoverd" "$2"; then
			side=beside area=$2.failoverd
		else
			rmdir "$2.failoverd" 2>/dev/null || :
		fi
		;;
	esac
	make_area "$area"
	[ "$1/$side" != data/inside ] || { side=nested && make_area "$area/pgsql_tmp"; }
	VOLUMES=$VOLUMES${VOLUMES:+$LINE_END}$1:$side:$2
}

make_area() { { [ ! -L "$1" ] && mkdir -p "$1" && owned "$1"; } 2>/dev/null || rejoin_failed "$1 cannot be created"; }

# is_same_mount DIRECTORY DIRECTORY: succeed if a file can be renamed from one to the other. Device
# numbers do not reveal a bind mount, but a hard link fails across one, just as a rename does.
is_same_mount() {
	rm -f "$2/pgsql_tmp.probe"
	{ true >"$1/pgsql_tmp.probe" && ln "$1/pgsql_tmp.probe" "$2/pgsql_tmp.probe"; } 2>/dev/null
	is_linked=$?
	rm -f "$1/pgsql_tmp.probe" "$2/pgsql_tmp.probe"
	# On a full disk the test file cannot be created, so compare device numbers instead.
	[ "$is_linked" = 0 ] || { [ "$(free_kb "$2")" -lt 64 ] && [ "$(stat -c %d "$1")" = "$(stat -c %d "$2")" ]; }
}

free_kb() { df -Pk "$1" | sed -n -E '2s/.* ([0-9]+) +[0-9]+%.*/\1/p'; }

# each_entry DIRECTORY COMMAND...: call COMMAND with the path of each entry, until it fails.
each_entry() {
	listed=$1
	shift
	set +f
	for entry in "$listed"/* "$listed"/.[!.]*; do
		set -f
		{ [ ! -e "$entry" ] && [ ! -L "$entry" ]; } || "$@" "$entry" || return 1
	done
}

is_bookkeeping() { case ${1##*/} in lost+found | pgsql_tmp.*) ;; *) return 1 ;; esac; }

is_not_tablespace_data() { case ${1##*/} in "PG_${MAJOR}_"*) return 1 ;; esac; }

# is_replaced PATH: succeed if a copy replaces this entry of the current volume. The node's own
# files stay where they are, as do the directories of other PostgreSQL versions in a tablespace.
is_replaced() {
	! is_bookkeeping "$1" || return 1
	case $VOLUME/${1##*/} in
	data/standby.signal | data/failoverd.guard | data/postmaster.opts | data/pg_stat_tmp) return 1 ;;
	data/pg_wal) case $VOLUMES in *"${LINE_END}wal:"*) return 1 ;; esac ;;
	data/*) ! is_of_this_node "${1##*/}" ;;
	wal/*) ;;
	*) ! is_not_tablespace_data "$1" ;;
	esac
}

make_staging() { each_volume make_volume_staging || rejoin_failed "cannot write to $VOLUME_AREA"; }

make_volume_staging() {
	rm -rf "$VOLUME_AREA/new" && mkdir "$VOLUME_AREA/new" && owned "$VOLUME_AREA/new" &&
		{ [ "$VOLUME" != data ] || chmod 701 "$VOLUME_AREA/new"; }
}

remove_staging() { each_volume remove_volume_staging; }

remove_volume_staging() {
	rm -rf "$VOLUME_AREA/new"
	rmdir "$VOLUME_AREA" "$VOLUME_PATH/pgsql_tmp.failoverd" 2>/dev/null || :
}

# sync_staging TEST...: sync the files of the current volume's copy that pass these tests of `find`.
sync_staging() { sync_found "$VOLUME_AREA/new" "$@"; }

sync_found() {
	find "$@" | {
		set --
		while IFS= read -r unsynced; do
			set -- "$@" "$unsynced"
			[ "$#" -lt 200 ] || { sync "$@" && set --; } || exit 1
		done
		[ "$#" = 0 ] || sync "$@"
	}
}

# Delete the current volume's data. Only what PostgreSQL itself creates is deleted. The links in
# pg_tblspc stay, because a retry needs them to find the node's tablespaces.
empty_volume() {
	[ "$VOLUME" != data ] || rm -f "$PLACE/PG_VERSION" || return 1
	each_entry "$VOLUME_PATH" delete_entry
}

delete_entry() {
	is_replaced "$1" || return 0
	case $VOLUME/${1##*/} in
	data/base | data/global | data/pg_commit_ts | data/pg_dynshmem | data/pg_logical | data/pg_multixact | data/pg_notify | \
		data/pg_replslot | data/pg_serial | data/pg_snapshots | data/pg_stat | data/pg_subtrans | data/pg_twophase | \
		data/pg_wal | data/pg_xact | data/backup_label* | data/backup_manifest | data/tablespace_map* | \
		data/postmaster.pid | data/current_logfiles | wal/[0-9A-F][0-9A-F][0-9A-F][0-9A-F]* | wal/archive_status | \
		wal/summaries | wal/RECOVERY* | wal/xlogtemp.* | [0-9]*) rm -rf "$1" ;;
	esac
}

lacks_old_name() { [ ! -e "$VOLUME_AREA/$COPY_OLD" ]; }

# Move the current volume's data to its area. The data volume comes first, so that the links of the
# old data directory can be pointed at the old data of the other volumes.
move_volume_out() {
	old=$VOLUME_AREA/$COPY_OLD
	{ mkdir -p "$old" && owned "$old"; } || return 1
	if [ "$VOLUME" = data ]; then
		OLD_DATA=$old
		[ ! -e "$PLACE/PG_VERSION" ] || keep_old_settings || return 1
		[ ! -e "$PLACE/PG_VERSION" ] || mv "$PLACE/PG_VERSION" "$old/" || return 1
	fi
	each_entry "$VOLUME_PATH" move_entry_out || return 1
	if [ "$VOLUME" = data ] && [ ! -e "$old/base" ] && [ -d "$old/pg_tblspc" ]; then
		each_entry "$old/pg_tblspc" rm -f && rmdir "$old/pg_tblspc"
	fi 2>/dev/null
	if rmdir "$old" 2>/dev/null; then return 0; fi
	[ ! -e "$OLD_DATA/base" ] || link_into "$OLD_DATA" "$old" || return 1
	sync "$old" "$VOLUME_AREA" "$VOLUME_PATH"
}

move_entry_out() { ! is_replaced "$1" || mv "$1" "$old/"; }

# Make the old data directory usable for inspection, but only as a standby.
keep_old_settings() {
	for name in postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf pg_hosts.conf; do
		{ cp -p "$PLACE/$name" "$old/$name.new" && put_in_place "$old/$name.new" "$old/$name"; } 2>/dev/null || :
	done
	true >>"$old/standby.signal" && owned "$old/standby.signal"
}

# link_into DATA_DIRECTORY TARGET: point a data directory's link for the current volume at TARGET.
link_into() {
	case $VOLUME in data) return 0 ;; wal) at=$1/pg_wal ;; *) at=$1/pg_tblspc/$VOLUME ;; esac
	[ "$at" != "$2" ] || return 0
	rm -f "$at" && ln -s "$2" "$at" && { [ "$ME" != 0 ] || chown -h "$OWNER:$GROUP" "$at"; } && sync "${at%/*}"
}

move_volume_in() {
	each_entry "$VOLUME_AREA/new" move_entry_in && sync "$VOLUME_PATH" "$VOLUME_AREA/new"
}

# Move one entry of the copy into the volume, unless the node has kept its own file of that name. A
# tablespace's path comes from the request, so only PostgreSQL's own subdirectory may be put there.
move_entry_in() {
	! is_number "$VOLUME" || is_replaced "$1" || return 0
	[ -e "$VOLUME_PATH/${1##*/}" ] || [ -L "$VOLUME_PATH/${1##*/}" ] || mv "$1" "$VOLUME_PATH/"
}

# Add the current volume's old data to KEPT, which is a list for the operator.
list_old_data() {
	[ -d "$VOLUME_AREA/$COPY_OLD" ] || return 0
	case "$KEPT, " in *"$VOLUME_AREA/$COPY_OLD, "*) ;; *) KEPT=$KEPT${KEPT:+, }$VOLUME_AREA/$COPY_OLD ;; esac
}

# Link the data directory to the current volume. After a restore, skip a tablespace that has no
# link: it is newer than the backup, and the WAL replay will create it.
link_volume() {
	{ [ "$VOLUME" != wal ] && [ ! -L "$PLACE/pg_tblspc/$VOLUME" ] && [ "$COPY_METHOD" = restore ]; } ||
		link_into "$PLACE" "$VOLUME_PATH"
}

# A renamed file keeps the SELinux label of the area, which a confined server may not read. Prefer the
# volume's own label, because it may have been set without a rule that restorecon would find.
relabel_volume() {
	command -v restorecon >/dev/null || return 0
	case $(stat -c %C "$VOLUME_PATH") in
	*:postgresql_*) chcon -R -h --reference="$VOLUME_PATH" "$VOLUME_PATH" ;;
	*) restorecon -R "$VOLUME_PATH" ;;
	esac || :
}

# Succeed if replaced data is kept inside a volume, where pg_rewind would delete it.
keeps_old_data_inside() {
	set +f
	set -- "$DATA"/pgsql_tmp.failoverd/old-* "$DATA"/pgsql_tmp.failoverd/pgsql_tmp/old-* \
		"$DATA"/pg_wal/pgsql_tmp.failoverd/old-* "$DATA"/pg_tblspc/*/pgsql_tmp.failoverd/old-*
	set -f
	for kept_inside in "$@"; do [ ! -d "$kept_inside" ] || return 0; done
	return 1
}
