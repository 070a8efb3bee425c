# Report the current state of the server and its host.
facts() {
	read_boot
	read_guard
	read_epoch
	read_pid_file
	if listens_as_remembered || listens; then listener=yes; else listener=no; fi
	read_server_started
	read_gate
	read_start_requested
	find_lease
	read_recorded_timeline
	read_unit_crashed
	RECOVERING=
	case $CONTROL_STATE in *recovery*) read_progress ;; esac
	user=$OWNER_NAME
	{ [ "$ME" = "$OWNER" ] && [ "$user" != UNKNOWN ]; } || user=$(id -un)
	say protocol "1" boot_id "$BOOT_ID" uptime "$UPTIME" user "$user" directory_identity "$DIRECTORY_IDENTITY" \
		system_identifier "$SYSTEM_IDENTIFIER" control_state "$CONTROL_STATE" control_timeline "$CONTROL_TIMELINE" \
		checkpoint_lsn "$CHECKPOINT_LSN" postmaster_pid "$PID_FILE_PID" postmaster_started "$SERVER_STARTED" \
		postmaster_status "$PID_FILE_STATUS" listener "$listener" guard "$GUARD" guard_epoch "$GUARD_EPOCH" \
		guard_incident "$GUARD_INCIDENT" epoch "$SEEN_EPOCH" recovering "$RECOVERING" other_manager "$OTHER_MANAGER" \
		start_gate "$GATE_STATE" start_requested "$START_REQUESTED" unit_crashed "$UNIT_CRASHED" \
		recorded_timeline "$RECORDED_TIMELINE"
	if [ -n "$SEEN_OWNER" ]; then say epoch_owned yes; else say epoch_owned no; fi
	[ ! -e "$DATA/recovery.signal" ] || say restoring yes
	case $GUARD:$BOOT_ID in "ours:$GUARD_BOOT_ID"*) ;; ours:*) say guard_predates_boot yes ;; esac
	if is_host_shutting_down; then IS_LEAVING=yes && say shutting_down yes; else IS_LEAVING=no; fi
	if [ -e "$LEASE/responder/standby" ]; then say responder closed; elif [ -d "$LEASE/responder" ]; then say responder open; fi
	say_processes
}

# Set UNIT to the configured unit, or to nothing if systemd does not run.
name_unit() {
	UNIT=$FD_service
	[ -n "$UNIT" ] || [ -z "$FD_debian_cluster" ] ||
		UNIT=postgresql@${FD_debian_cluster%%/*}-${FD_debian_cluster#*/}
	[ -d /run/systemd/system ] && command -v systemctl >/dev/null 2>&1 || UNIT=
}

# Set UNIT_CRASHED for the crashes that look deliberate on disk. Unless a unit has OOMPolicy=continue,
# systemd shuts it down cleanly when the kernel kills one backend for lack of memory. Debian's unit
# removes postmaster.pid after a crash, so that a standby seems to have been stopped in immediate mode.
read_unit_crashed() {
	UNIT_CRASHED=no
	[ -z "$PROCESSES$PID_FILE_PID" ] || return 0
	case $CONTROL_STATE in
	'shut down'*) has_unit_crashed && case $unit_exit in *Result=oom-kill*) ;; *) false ;; esac ;;
	*) [ "$GUARD" = foreign ] && has_unit_crashed ;;
	esac || return 0
	UNIT_CRASHED=yes
}

has_unit_crashed() {
	name_unit
	[ -n "$UNIT" ] || return 1
	unit_exit=$(timeout -k 1 3 systemctl show -p ActiveState -p Result -p ExecMainStatus "$UNIT" 2>/dev/null </dev/null 9<&-)
	case $unit_exit in
	*Result=oom-kill*) ;;
	*Result=protocol*) ;; # the last start failed before it wrote a PID file
	*ExecMainStatus=0* | *Result=timeout*) return 1 ;; # after a timeout, systemd kills a server that it was told to stop
	*ActiveState=failed*) ;;
	*) return 1 ;;
	esac
}

say_processes() {
	IFS=:$LINE_END
	# shellcheck disable=SC2086,SC2183 # three fields per process; the parent is not printed
	[ -z "$PROCESSES" ] || printf 'process=%s %s\n%.0s' $PROCESSES
	unset IFS
}

# loses_shared_memory UID: succeed if systemd may remove this user's shared memory at the last
# logout, after which a running server rejects all connections. System users and lingering users are
# exempt. Sets OWNER_NAME.
loses_shared_memory() {
	{ [ "$1" -ge 1000 ] && [ -d /run/systemd/users ]; } || return 1
	OWNER_NAME=$(id -un "$1") && [ ! -e "/var/lib/systemd/linger/$OWNER_NAME" ]
}

# Keep our login session open while the server runs, because our logout could make systemd remove
# the server's shared memory.
keep_logged_in() {
	{ [ "$ME" = "$OWNER" ] && loses_shared_memory "$OWNER" && find_postmaster && command -v setsid && find_host_state &&
		mkdir -p "$HOST_STATE"; } >/dev/null 2>&1 || return 0
	setsid flock -n "$HOST_STATE/$SYSTEM_IDENTIFIER.$FD_port.login" tail -f --pid="$POSTMASTER" /dev/null \
		>/dev/null 2>&1 </dev/null &
}

# Only routine probes ask for this, because a file system that hangs would delay a diagnosis.
say_free_space() {
	set +f
	volumes=$(stat -f -c '%c:%d/%b:%a:%S' "$DATA" "$DATA/pg_wal/" "$DATA"/pg_tblspc/*/ 2>/dev/null)
	set -f
	for volume in $volumes; do
		blocks=${volume#*/*:}
		# Without a free inode, no space is usable. Some file systems report no inodes, or no size.
		case $volume in
		[1-9]*:0/*) say free_bytes 0 ;;
		*/[1-9]*:[0-9]*:[0-9]*) say free_bytes "$((${blocks%:*} * ${blocks#*:}))" ;;
		esac
	done
}

# Try a synced write to each disk of the server, one at a time however long it hangs. Backups and
# pg_rewind skip a file with this prefix.
say_disk_fault() {
	disk_test=$(test_disks | timeout -k 1 2 cat &)
	[ "$disk_test" = passed ] || say disk_fault yes
	[ -n "$disk_test" ] || say disk_hangs yes
}

verb_test_disks() {
	find_data_dir
	say_disk_fault
	finish 0 tested ""
}

# This may hang for long, so it must keep none of the call's descriptors open.
test_disks() {
	exec </dev/null 2>/dev/null 3<&- 4>&- 5>&- 6>&- 7<"$DATA/global" 8<&- 9<&-
	lock_within 1 7 || return
	set +f
	for directory in "$DATA" "$DATA/pg_wal" "$DATA"/pg_tblspc/[0-9]*; do
		case $directory in *'[0-9]*') continue ;; esac
		test_file=$directory/pgsql_tmp.failoverd
		dd if=/dev/zero of="$test_file" bs=8192 count=1 conv=fsync
		written=$?
		{ rm -f "$test_file" && [ "$written" = 0 ]; } || { echo failed && return; }
	done
	echo passed
}

# Report where the WAL in pg_wal begins.
say_oldest_wal() { say_oldest_segment oldest_wal "$DATA/pg_wal" ''; }

# say_oldest_segment FIELD DIRECTORY SUFFIX: report the first position for which such a file exists.
# Names sort by timeline first, so compare them all.
say_oldest_segment() {
	is_number "$WAL_SEGMENT" || return 0
	oldest=''
	set +f
	for segment in "$2"/????????????????????????"$3"; do
		segment=${segment%"$3"}
		segment=${segment#"$2"/????????}
		case $segment in *[!0-9A-F]*) continue ;; esac
		[ -n "$oldest" ] && [ "$((0x$segment))" -ge "$((0x$oldest))" ] || oldest=$segment
	done
	set -f
	[ -z "$oldest" ] || printf '%s=%s/%X\n' "$1" "${oldest%????????}" "$((0x${oldest#????????} * WAL_SEGMENT))"
}

# read_parents FILE: set PARENTS to the entries of a history file, as TIMELINE:POSITION words.
# Each position is spelled as the daemon spells it, because version 19 pads them with zeros.
read_parents() {
	PARENTS=
	[ -r "$1" ] || return 0
	while read -r came_from switched_at _; do
		case $came_from:$switched_at in *[!0-9A-F:/]* | */*/* | *:*:*) continue ;; [1-9]*:?*/?*) ;; *) continue ;; esac
		high_half=${switched_at%/*} low_half=${switched_at#*/}
		while case $high_half in 0?*) ;; *) false ;; esac do high_half=${high_half#0}; done
		while case $low_half in 0?*) ;; *) false ;; esac do low_half=${low_half#0}; done
		PARENTS="$PARENTS $came_from:$high_half/$low_half"
	done <"$1"
}

# Report the timeline of a standby's newest WAL file and its history, without starting a process.
say_own_timeline() {
	newest_segment=0
	case $CONTROL_STATE in 'in archive recovery' | 'shut down in recovery')
		set +f
		set -- "$DATA"/pg_wal/????????????????????????
		set -f
		eval "newest_segment=\${$###*/}"
		case $newest_segment in *[!0-9A-F]*) newest_segment=0 ;; esac
		newest_segment=${newest_segment%????????????????}
		read_parents "$DATA/pg_wal/$newest_segment.history"
		say own_history "${PARENTS# }"
		;;
	esac
	say own_timeline "$((0x$newest_segment))"
}

# A rejoin sets the mode o+x while it overwrites the data (rewind_or_copy.sh). A probe runs before the
# rejoin's own functions are defined.
say_if_half_overwritten() {
	[ -e "$DATA.failoverd/state" ] || [ -e "$HOST_STATE/rejoin.$FD_port/state" ] || return 0
	case $(stat -c %a "$DATA" 2>/dev/null) in *[1357]) say half_overwritten yes ;; esac
}

# Report that a server which could take over has a restore_command. This is only for advice, so the
# usual files suffice, and the probe of a running or crashed primary does not wait for it.
say_if_archive() {
	[ -e "$DATA/standby.signal" ] || [ "$CONTROL_STATE" = 'shut down' ] || return 0
	! grep -q -s -E "^[[:space:]]*restore_command[[:space:]=]+'[^']" "$DATA/postgresql.auto.conf" "$DATA/postgresql.conf" \
		"/etc/postgresql/$FD_debian_cluster/postgresql.conf" || say has_archive yes
}

verb_status() {
	find_data_dir
	scan
	keep_logged_in
	facts
	say_own_timeline
	[ -n "$PROCESSES" ] || say_if_half_overwritten
	# A host that is shutting down may be gone before its server is seen to stop.
	case $IS_LEAVING:$GUARD:${PROCESSES:+$PID_FILE_STATUS}:$CONTROL_STATE in
	*':none::shut down') say_unlogged_files 2 ;;
	*:none:stopping:* | yes:none:ready:* | yes:ours:stopping:*) say_unlogged_files 0.5 ;;
	esac
	[ "$CONTROL_STATE" != 'shut down' ] || say_oldest_segment unarchived_from "$DATA/pg_wal/archive_status" .ready
	say_if_archive
	say_dead_man
	[ -z "$FD_explain_silence" ] || say_why_silent
	[ -z "$FD_free_space$FD_safeguards" ] || say_free_space
	[ "$FD_free_space" != test ] || say_disk_fault
	if [ -n "$FD_safeguards" ]; then
		keep_spares
		say_full_directories
		say_safeguards
		say_outdated
		[ "$GUARD" = none ] || [ -n "$FD_explain_stall" ] || say_oldest_wal
	fi
	if [ -n "$FD_explain_stall" ] && [ -n "$PROCESSES" ]; then
		say_oldest_wal
		[ "$GUARD" = none ] || say last_error "$(recent_error)"
	fi
	# Read the log only if it may explain the stop. A killed primary leaves postmaster.pid and logs no
	# error, and its failover must not wait for the log to be read.
	if [ -z "$PROCESSES" ] && { [ "$GUARD" != none ] || [ -z "$PID_FILE_PID" ]; }; then
		say_last_error
		[ -n "$FD_free_space$FD_safeguards" ] || say_free_space
	fi
	finish 0 seen ""
}
