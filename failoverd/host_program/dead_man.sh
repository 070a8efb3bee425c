# The dead-man switch: verbs that arm, renew, disarm and inspect the watcher process
# (dead_man_watcher.sh) on a primary's host.
#
# Each server has one state directory, on tmpfs if possible. The ID of an arming is the nonce of the
# call that armed the switch. The directory contains:
#   arming       the current arming, as key=value lines; replaced atomically
#   renewed      the ID and the last renewal in centiseconds since boot; replaced atomically
#   beat.ID      the watcher's heartbeat; overwritten in place, which works on a full tmpfs
#   claim.ID     empty; created exclusively to end the arming, by disarming or by firing
#   disarmed.ID  empty; created right after the claim if the switch was disarmed
#   fired.ID     empty; created right after the claim if the switch fired
#   fired        what the watcher did when it fired, as key=value lines
#
# The directory can disappear, because logind cleans up after a user logs out. That never counts as
# disarming. The watcher can then be neither renewed nor disarmed, so it probes the standbys and
# fires if none responds. The verbs find it in the process list and report that it is still armed.

BEAT_LIMIT=200 # centiseconds; the watcher polls every 0.2 s

is_private() {
	# shellcheck disable=SC3067 # dash, bash, ksh and busybox have -O
	[ -d "$1" ] && [ ! -L "$1" ] && [ -O "$1" ]
}

# dead_man_places COMMAND...: call COMMAND with each possible parent of the state directory, until
# it succeeds. /run/user is not the first choice because it is removed when the last session ends,
# which is exactly when the daemon is cut off.
dead_man_places() {
	for place in /dev/shm "/run/user/$ME" "${FD_state_dir:-${HOME:-/}/.failoverd}"; do
		! "$@" "$place/failoverd-dead-man.$ME" || return 0
	done
	return 1
}

# Set DEAD_MAN to the state directory. If there is none, leave it empty and fail.
find_dead_man() {
	DEAD_MAN=
	server=${SYSTEM_IDENTIFIER:-$FD_system_identifier}
	is_number "$server" || return 1
	dead_man_places is_dead_man
}

is_dead_man() {
	is_private "$1" && [ -d "$1/$server.$FD_port" ] && DEAD_MAN=$1/$server.$FD_port
}

open_dead_man() { find_dead_man || dead_man_places make_dead_man; }

make_dead_man() {
	{ mkdir -p "${1%/*}" && { [ -d "$1" ] || mkdir -m 700 "$1"; } && is_private "$1" &&
		mkdir "$1/$server.$FD_port" && printf '\n' >"$1/$server.$FD_port/renewed"; } 2>/dev/null || return 1
	DEAD_MAN=$1/$server.$FD_port
}

# Load ARMING and the ARMED_* variables. Set ENDED to how the arming ended, or leave it empty if it
# is active. Fail unless the switch was armed in the current boot.
read_arming() {
	ARMING='' ARMED_EPOCH=0 ARMED_BOOT='' ARMED_PID='' ARMED_STARTED='' ENDED=''
	[ -n "$DEAD_MAN" ] || return 1
	{
		read_keys arming:ARMING armed_epoch:ARMED_EPOCH armed_boot_id:ARMED_BOOT armed_postmaster_pid:ARMED_PID \
			armed_postmaster_started:ARMED_STARTED <"$DEAD_MAN/arming"
	} 2>/dev/null
	[ -n "$ARMING" ] && [ "$ARMED_BOOT" = "$BOOT_ID" ] && is_number "$ARMED_EPOCH" || return 1
	[ -e "$DEAD_MAN/claim.$ARMING" ] || return 0
	ENDED=claimed # the outcome file is about to be created
	for how in fired disarmed; do
		[ ! -e "$DEAD_MAN/$how.$ARMING" ] || { ENDED=$how && break; }
	done
}

# claim ID OUTCOME: end that arming. Only one caller can ever succeed.
claim() {
	set -C # noclobber: create the file with O_EXCL
	{ printf '' >"$DEAD_MAN/claim.$1"; } 2>/dev/null
	claimed=$?
	set +C
	[ "$claimed" = 0 ] || return 1
	{ printf '' >"$DEAD_MAN/$2.$1"; } 2>/dev/null || :
}

# Set WATCHER, HAS_SESSION and BEAT_AGE from the heartbeat. If the watcher is not working, fail and set
# WHY_NOT.
watcher_lives() {
	WATCHER='' HAS_SESSION=no BEAT_AGE='' WHY_NOT='its background process has not started'
	{ read -r WATCHER began beat HAS_SESSION _ <"$DEAD_MAN/beat.$ARMING"; } 2>/dev/null || return 1
	WHY_NOT="its process $WATCHER has exited"
	is_number "$WATCHER" && is_number "$beat" && read_stat "/proc/$WATCHER" || return 1
	case $STATE in T | t) WHY_NOT="its process $WATCHER is suspended" && return 1 ;; esac
	read_started "$WATCHER" && [ "$began" = "$STARTED" ] || return 1
	read_now
	BEAT_AGE=$((NOW - beat))
	WHY_NOT="its background process $WATCHER has written no heartbeat for $BEAT_AGE centiseconds"
	[ "$BEAT_AGE" -le "$BEAT_LIMIT" ] || return 1
	WHY_NOT=
}

# Set LOST to the PID of a watcher of this server whose state directory has disappeared. Fail if
# there is none.
find_lost_watcher() {
	set +f
	for process in /proc/[0-9]*; do
		{ read -r name <"$process/comm"; } 2>/dev/null || continue
		case $name in sh | bash | dash | ksh* | busybox) ;; *) continue ;; esac
		# shellcheck disable=SC3067 # dash, bash, ksh and busybox have -O
		if [ -O "$process" ] && grep -q -s -a -F "$(watcher_name)" "$process/cmdline"; then
			LOST=${process#/proc/}
			set -f
			return 0
		fi
	done
	set -f
	return 1
}

# Print the name that identifies this server's watcher in the process list. The final dot keeps one
# port from matching as a prefix of another.
watcher_name() { printf 'failoverd-dead-man %s.%s.' "${SYSTEM_IDENTIFIER:-$FD_system_identifier}" "$FD_port"; }

say_armed() {
	say_boot
	say arming "$ARMING"
	say armed_epoch "$ARMED_EPOCH"
	say armed_boot_id "$ARMED_BOOT"
	say armed_postmaster_pid "$ARMED_PID"
	say armed_postmaster_started "$ARMED_STARTED"
	say watcher_pid "$WATCHER"
	say session "$HAS_SESSION"
	say beat_age "$BEAT_AGE"
	say ended "$ENDED"
}

# Serialize arming and disarming. Neither the watcher nor other actions use this lock.
lock_dead_man() {
	exec 7<"$DEAD_MAN"
	lock_within 4 7 || not_done busy "another request is arming or disarming the dead-man switch"
}

refuse_older_epoch() {
	is_number "$FD_epoch" || finish "$EXIT_STALE_EPOCH" stale_epoch "internal error: the daemon's request has no incident number"
	[ "$FD_epoch" -ge "$ARMED_EPOCH" ] ||
		finish "$EXIT_STALE_EPOCH" stale_epoch "another failoverd has armed the dead-man switch (incident $ARMED_EPOCH; this is incident $FD_epoch)"
}

# Arm the switch and start its watcher. FD_ttl and FD_hold are durations in centiseconds, and
# FD_sent is in centiseconds since boot. FD_standbys has one application name per line. FD_program
# is the script that the watcher runs.
verb_dead_man_arm() {
	need setsid mkfifo flock
	for number in "$FD_sent" "$FD_ttl" "$FD_hold"; do
		is_number "$number" || cannot "the arguments sent, ttl and hold must be numbers of centiseconds"
	done
	case $FD_nonce in '' | *[!0-9A-Za-z]*) cannot "the request's random ID (nonce) cannot be used as a file name" ;; esac
	{ [ -n "$FD_standbys" ] && [ -n "$FD_program" ]; } || cannot "internal error: the daemon's request lacks the standby names or the script that runs the dead-man switch"
	! is_killed_at_logout || not_done not_armed "logind would kill the process of the dead-man switch when failoverd logs out, because its setting KillUserProcesses is on"
	may_act
	scan
	find_postmaster || not_done not_armed "no postmaster is running"
	kill -0 "$POSTMASTER" 2>/dev/null || not_done not_armed "$(id -un) may not signal the server's processes"
	read_guard
	[ "$GUARD" = none ] || not_done not_armed "$DATA contains standby.signal, so the server may not be running as a primary"
	query not_armed 'select pg_is_in_recovery()'
	[ "$output" = f ] || not_done not_armed "the server is in recovery"
	read_gate
	revoke_permit
	exec 9<&- # unlock the data directory for other actions
	# The marker, a view that is replicated to the standbys, tells other daemons that the server cannot
	# run without this watcher. That is true only behind a closed start gate.
	FD_mode=''
	[ "$GATE_STATE" != closed ] || ! is_gate_attached || FD_mode=marked
	open_dead_man || cannot "cannot create a directory for the dead-man switch in /dev/shm, /run/user or the state directory"
	lock_dead_man
	take_over
	listens || :
	read_server_started
	keep_arming || cannot "cannot write to $DEAD_MAN"
	[ "$FD_sent" -le "$NOW" ] || FD_sent=$NOW
	[ -n "$FD_incident" ] || FD_incident=dead_man # the incident recorded in the guard
	start_watcher
	wait_for 300 0.05 watches_in_session || {
		claim "$ARMING" disarmed || :
		not_done not_armed "the dead-man switch is not working: ${WHY_NOT:-it has no connection to the server}"
	}
	say_armed
	[ -z "$FD_mode" ] || say marked "$(count_markers "$ARMING" | sql)"
	finish 0 armed ""
}

# Disarm the previous arming, if any. Exit if its watcher is firing at this moment.
take_over() {
	read_arming || return 0
	refuse_older_epoch
	if [ -z "$ENDED" ] && ! claim "$ARMING" disarmed; then
		not_done fired "the previously armed dead-man switch has just fired, which stops the server"
	fi
	rm -f "$DEAD_MAN/beat.$ARMING" "$DEAD_MAN/fired"
}

keep_arming() {
	ARMING=$FD_nonce
	{
		printf 'arming=%s\narmed_epoch=%s\narmed_boot_id=%s\narmed_postmaster_pid=%s\narmed_postmaster_started=%s\n' \
			"$ARMING" "$FD_epoch" "$BOOT_ID" "$POSTMASTER" "$SERVER_STARTED" >"$DEAD_MAN/arming.new" &&
			mv -f "$DEAD_MAN/arming.new" "$DEAD_MAN/arming"
	} 2>/dev/null && read_arming
}

in_quotes() { printf "'%s'" "$(printf '%s' "$1" | sed "s/'/'\\\\''/g")"; }

# Start the watcher detached from this session. It must not inherit our streams and locks, which it
# would hold forever.
start_watcher() {
	{
		for name in data_dir bin_dir port system_identifier socket_dir superuser become state_dir epoch \
			incident boot_id standbys ttl hold sent mode; do
			eval "value=\$FD_$name"
			printf 'FD_%s=%s\n' "$name" "$(in_quotes "$value")"
		done
		printf 'FD_verb=dead_man_watch\nFD_arming=%s\n%s\n' "$ARMING" "$FD_program"
	} 2>/dev/null 7<&- | setsid sh -s "$(watcher_name)" >/dev/null 2>&1 7<&- &
}

watches_in_session() { watcher_lives && [ "$HAS_SESSION" = yes ]; }

# Renew the switch. This touches only the state directory, so a hung data disk cannot cause a missed
# renewal. The renewal is reported as failed if the watcher is not working.
verb_dead_man_renew() {
	check_expiry
	is_number "$FD_sent" || cannot "the argument sent must be a number of centiseconds"
	{ find_dead_man && read_arming; } || not_done not_armed "the dead-man switch is not armed"
	refuse_older_epoch
	[ "$FD_arming" = "$ARMING" ] || not_done not_armed "the dead-man switch has since been armed by another request"
	[ "$FD_sent" -le "$NOW" ] || FD_sent=$NOW
	{ printf '%s %s\n' "$ARMING" "$FD_sent" >"$DEAD_MAN/renewed.$$" && mv -f "$DEAD_MAN/renewed.$$" "$DEAD_MAN/renewed"; } \
		2>/dev/null || cannot "cannot write to $DEAD_MAN"
	lives=yes
	watcher_lives || lives=no
	read_arming || : # reread: it may have ended before the renewal was written
	say_armed
	[ -z "$ENDED" ] || not_done "$ENDED" "the dead-man switch is no longer armed: $(how_it_ended)"
	[ "$lives" = yes ] || not_done not_watching "the dead-man switch is not working: $WHY_NOT"
	finish 0 renewed ""
}

how_it_ended() {
	case $ENDED in
	fired) echo "it has fired, which stops the server" ;;
	disarmed) echo "it was disarmed" ;;
	*) echo "it is firing or being disarmed at this moment" ;;
	esac
}

# Disarm the switch. Exit status 0 guarantees that it will not fire. Without FD_arming, disarm
# whichever arming is current.
verb_dead_man_disarm() {
	check_expiry
	need flock
	find_dead_man || nothing_to_disarm
	lock_dead_man
	read_arming || nothing_to_disarm
	refuse_older_epoch
	[ "${FD_arming:-$ARMING}" = "$ARMING" ] || not_done not_disarmed "the dead-man switch has since been armed by another request"
	[ -n "$ENDED" ] || claim "$ARMING" disarmed || :
	for _ in 1 2 3 4 5; do
		read_arming || :
		[ "$ENDED" = claimed ] || break
		sleep 0.05
	done
	case $ENDED in
	disarmed) finish 0 disarmed "" ;;
	'') not_done not_disarmed "cannot write to $DEAD_MAN" ;;
	*) not_done fired "the dead-man switch has fired, which stops the server" ;;
	esac
}

nothing_to_disarm() {
	! find_lost_watcher || not_done not_disarmed "$(describe_lost_watcher)"
	finish 0 disarmed ""
}

describe_lost_watcher() {
	printf "%s%s" "the dead-man switch lost its state directory, but its process $LOST is still running. That process will stop PostgreSQL" \
		" if no standby responds, and will otherwise exit a minute after failoverd last renewed the switch"
}

# Report the state of the switch. This needs no epoch and changes nothing.
verb_dead_man_status() {
	read_boot
	WATCHER='' HAS_SESSION='' BEAT_AGE=''
	{ find_dead_man && read_arming; } || say_not_armed
	lives=yes
	watcher_lives || lives=no
	say_armed
	say watching "$lives"
	say_fired
	finish 0 "${ENDED:-armed}" ""
}

say_not_armed() {
	find_lost_watcher || finish 0 not_armed ""
	say_boot
	say watcher_pid "$LOST"
	say watching yes
	finish 0 lost "$(describe_lost_watcher)"
}

# Add the switch's state to a `status` reply, with details if it has fired.
say_dead_man() {
	if ! { find_dead_man && read_arming; }; then
		# A reboot erases the state directory. Only failoverd.guard then shows that the switch has fired.
		[ "$GUARD" != ours ] || [ "$GUARD_LAID_BY" != dead_man ] || say dead_man fired
		return 0
	fi
	say dead_man "${ENDED:-armed}"
	say_fired
}

say_fired() {
	[ "$ENDED" != fired ] || [ ! -r "$DEAD_MAN/fired" ] || sed -n '/^fired_/p' "$DEAD_MAN/fired"
}

MARKER=failoverd_armed_

# count_markers ID: print the query that counts the markers of that arming.
count_markers() { printf "select count(*) from pg_class where relname = '%s%s'\n" "$MARKER" "$1"; }

# On a standby that is detached from its primary: report whether it has the marker view of
# FD_arming, and whether it has replayed all its WAL. The startup process waits for
# RecoveryRetrieveRetryInterval only when it has found no more WAL. Changes nothing.
verb_dead_man_marker() {
	case $FD_arming in '' | *[!0-9A-Za-z]*) cannot "internal error: the daemon's request has no valid ID of an armed dead-man switch" ;; esac
	check_identity
	query not_read "select 'replayed=' || (pg_is_in_recovery() and exists (select from pg_stat_activity
		where backend_type = 'startup' and wait_event = 'RecoveryRetrieveRetryInterval'));
		select 'marked=' || ($(count_markers "$FD_arming"));"
	printf '%s\n' "$output"
	finish 0 read ""
}
