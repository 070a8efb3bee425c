# The dead-man switch: verbs that arm, renew, disarm and inspect the primary's lease (lease.sh). The
# ID of a lease is the nonce of the call that armed it.

RENEWAL_SLACK=__RENEWAL_SLACK_CS__ # centiseconds that a renewal grants beyond the TTL, because it is that old at most

say_lease() {
	say_boot
	say arming "$WATCHER_ID" armed_epoch "$WATCHER_EPOCH" watcher_pid "$WATCHER" session "$WATCHER_SESSION" lease yes
}

refuse_older_epoch() {
	is_number "$FD_epoch" || finish "$EXIT_STALE_EPOCH" stale_epoch "internal error: the daemon's request has no incident number"
	[ "$FD_epoch" -ge "$1" ] ||
		finish "$EXIT_STALE_EPOCH" stale_epoch "another failoverd has armed the dead-man switch (incident $1; this is incident $FD_epoch)"
}

# Find the watcher without reading a file on the data disk, which may be hung.
find_watcher() {
	cd -P "${FD_data_dir:-/nowhere}" 2>/dev/null && DATA=$PWD || DATA=$FD_data_dir
	cd / || cannot "cannot change to the root directory"
	find_lease
	read_watcher || :
}

# Arm the switch. FD_ttl and FD_hold are durations in centiseconds, and FD_sent is in centiseconds
# since boot. FD_witnesses names the peers that may vouch. FD_program is the watcher's script.
# With FD_mode `sized`, the first renewal names its length, and a slow host gets more time to arm.
verb_dead_man_arm() {
	need setsid mkfifo flock
	for number in "$FD_sent" "$FD_ttl" "$FD_hold"; do
		is_number "$number" || cannot "the arguments sent, ttl and hold must be numbers of centiseconds"
	done
	case $FD_nonce in '' | *[!0-9a-z]*) cannot "the request's random ID (nonce) cannot be used as a slot name" ;; esac
	[ -n "$FD_witnesses" ] || not_done not_armed "the host program is newer than the daemon; run the daemon's failoverd setup"
	first_length='' patience=300
	[ "$FD_mode" != sized ] || first_length=$((FD_ttl + RENEWAL_SLACK))
	[ "$FD_mode" != sized ] || [ "$FD_ttl" -le 500 ] || patience=$((FD_ttl * 3 / 5)) ASK_SECONDS=$((FD_ttl / 200)).5
	may_act
	scan
	find_postmaster || not_done not_armed "no postmaster is running"
	kill -0 "$POSTMASTER" 2>/dev/null || not_done not_armed "$(id -un) may not signal the server's processes"
	query not_armed 'select pg_is_in_recovery()'
	[ "$output" = f ] || not_done not_armed "the server is in recovery"
	write_record not_armed
	read_gate
	revoke_permit
	read_armed || :
	REPLACED_ID=$ARMED_ID
	exec 9<&- # unlock the data directory for other actions
	lock_lease
	watcher_runs || start_watcher
	find_witnesses
	choose_lease_mode
	arm_lease
	listens || :
	read_server_started
	say_lease
	say armed_boot_id "$BOOT_ID" armed_postmaster_pid "$POSTMASTER" armed_postmaster_started "$SERVER_STARTED" \
		marked "$([ "$LEASE_MODE" = bare ] || echo 1)" supervised "$([ "$LEASE_MODE" != supervised ] || echo yes)"
	! knows_sized_renewals || say sized yes
	finish 0 armed ""
}

# The unit's watcher may be of another release than this program.
knows_sized_renewals() {
	{ { read -r _ && read -r word pid; } <"$RUN/state"; } 2>/dev/null && [ "$word $pid $WATCHER_UNIT" = "sized $WATCHER yes" ]
}

# Serialize arming. The watcher's own lock is on the directory.
lock_lease() {
	{ command exec 8<>"$LEASE/pgpass"; } 2>/dev/null || not_done not_armed "$(unwritten "$LEASE")"
	lock_within 4 8 || not_done busy "another request is arming the dead-man switch"
}

# Start the watcher detached from this session. It must not inherit our streams and locks.
start_watcher() {
	[ -n "$FD_program" ] || cannot "internal error: the daemon's request lacks the watcher's script"
	! is_killed_at_logout || not_done not_armed "logind would kill the watcher when failoverd logs out, because KillUserProcesses is on"
	# shellcheck disable=SC2086 # split the command prefix into words
	printf 'FD_verb=dead_man_watch FD_port=0\nFD_data_dir=%s\nFD_state_dir=%s\n%s\n' "$(in_quotes "$DATA")" \
		"$(in_quotes "$HOST_STATE")" "$FD_program" 8<&- | setsid $AS_WATCHER sh -s failoverd-dead-man >/dev/null 2>&1 8<&- &
	wait_for 200 0.02 watcher_runs || not_done not_armed "the dead-man switch is not working: $WHY_NOT"
}

find_witnesses() {
	answers=$(
		for peer_name in $FD_witnesses; do make_witness "$peer_name" "$FD_nonce" & done
		wait
	)
	printf '%s\n' "$answers"
	WITNESSES=$(printf '%s\n' "$answers" | sed -n 's/^witness=//p' | tr '\n' ' ')
	[ -n "$WITNESSES" ] || give_up_arming "the primary's host can rely on no standby: $(first_line "${answers#refused=}")"
}

# The earlier lease has lost its markers or its witnesses. It could stop the primary, but prove
# nothing. A lease that a later request has armed in the meantime must stay.
give_up_arming() {
	read_armed || :
	case $ARMED_ID in - | "$REPLACED_ID") release_lease || : ;; esac
	not_done not_armed "$1"
}

# Set LEASE_MODE to what shows another daemon process that the server cannot run unwatched:
#   supervised  systemd restarts the watcher, and the gate lets no start pass without it
#   gated       the gate is closed, and the watcher's session holds a view while the watcher runs
#   bare        nothing, because there is no closed gate
choose_lease_mode() {
	LEASE_MODE=bare
	[ "$GATE_STATE" = closed ] && is_gate_attached || return 0
	LEASE_MODE=gated
	! is_watcher_supervised || LEASE_MODE=supervised
}

arm_lease() {
	# One read can fail, because the watcher overwrites its state in place and logind may remove it.
	wait_for 200 0.02 watcher_runs || give_up_arming "the dead-man switch is not working: $WHY_NOT"
	refuse_older_epoch "$WATCHER_EPOCH"
	read_now
	# A slow host may need longer than the TTL. Such a request must not replace a lease, because a
	# daemon's proof that this has expired does not allow for the new one.
	! read_armed || [ "$NOW" -lt "$((FD_sent + FD_ttl))" ] || give_up_arming "the host took too long to arm the dead-man switch"
	refuse_if_disarmed_since
	store_lease "$FD_nonce $FD_epoch $((FD_ttl + RENEWAL_SLACK)) $FD_hold $LEASE_MODE $WITNESSES" ||
		give_up_arming "$(unwritten "$LEASE")"
	rm -f "$LEASE/armed.$ARMED_ID"
	send_event load "$FD_sent" "$first_length"
	wait_for "$patience" "0.0$((patience > 300 ? 9 : 2))" watches_in_session || {
		problem=$WHY_NOT
		release_lease || :
		not_done not_armed "the dead-man switch is not working: $problem"
	}
	refuse_if_disarmed_since
}

refuse_if_disarmed_since() {
	{ read -r disarmed_boot disarmed_at <"$RUN/disarmed"; } 2>/dev/null && [ "$disarmed_boot" = "$BOOT_ID" ] &&
		is_number "$disarmed_at" && [ "$disarmed_at" -gt "$FD_sent" ] || return 0
	release_lease || :
	not_done not_armed "a later request has disarmed the dead-man switch"
}

store_lease() {
	store "armed.$FD_nonce" "$1" || return 1
	rm -f "$LEASE/armed.new"
	if ln -s "armed.$FD_nonce" "$LEASE/armed.new" 2>/dev/null; then
		mv -f "$LEASE/armed.new" "$LEASE/armed" && sync "$LEASE"
	else
		store armed "$1"
	fi
}

# Succeed once the watcher enforces this request's lease. Otherwise set WHY_NOT.
watches_in_session() {
	watcher_runs || return 1
	case "$WATCHER_ID $WATCHER_PHASE $WATCHER_SESSION" in
	"$FD_nonce armed yes") return 0 ;;
	"$FD_nonce armed "*) WHY_NOT='it has no connection to the server' ;;
	"$FD_nonce "*) WHY_NOT="its lease is already $WATCHER_PHASE" ;;
	*) WHY_NOT='its watcher has not loaded the lease' ;;
	esac
	return 1
}

# Renew whichever lease is armed. The reply names it, and is a failure if the watcher is not working.
verb_dead_man_renew() {
	check_expiry
	is_number "$FD_sent" || cannot "the argument sent must be a number of centiseconds"
	find_watcher
	watcher_runs || not_done not_watching "$WHY_NOT"
	is_armed_phase "$WATCHER_PHASE" || not_done not_armed "the host has released it"
	refuse_older_epoch "$WATCHER_EPOCH"
	[ "$((NOW - WATCHER_BEAT))" -le "$BEAT_LIMIT" ] || not_done not_watching "its watcher, process $WATCHER, is stalled"
	send_event renews "$FD_epoch" "$FD_sent"
	[ "$WATCHER_SESSION" != alone ] || not_done not_watching "no standby answers the primary's host"
	say_lease
	finish 0 renewed ""
}

# End the lease FD_arming now, without using a disk. FD_sent is a time after the daemon's last renewal
# and after the witnesses were frozen. Exit status 0 guarantees what an expiry does.
verb_dead_man_expire() {
	check_expiry
	is_number "$FD_sent" || cannot "the argument sent must be a number of centiseconds"
	find_watcher
	watcher_runs || not_done not_watching "$WHY_NOT"
	{ [ "$WATCHER_ID" = "$FD_arming" ] && is_armed_phase "$WATCHER_PHASE"; } || not_done not_armed "the host no longer has that lease"
	refuse_older_epoch "$WATCHER_EPOCH"
	send_event surrenders "$FD_epoch" "$FD_arming" "$FD_sent"
	wait_for 150 0.02 has_surrendered || not_done not_expired "the watcher did not confirm the expiry"
	say_lease
	finish 0 expired ""
}

has_surrendered() { read_watcher && [ "$WATCHER_ID $WATCHER_PHASE $WATCHER_RENEWED" = "$FD_arming expired $FD_sent" ]; }

# On a witness of the lease FD_arming: create the hold (vouch.sh). That grants no time, so it needs no
# epoch. A daemon that relies on the hold's age sets a deadline. FD_count slots must stay free.
verb_dead_man_hold() {
	check_arming
	[ -z "$FD_expires" ] || check_expiry
	if [ "${FD_count:-0}" != 0 ]; then
		query not_held "select count(*) + $FD_count < current_setting('max_replication_slots')::int from pg_replication_slots"
		[ "$output" = t ] || not_done not_held "too few replication slots are free"
	fi
	query not_held "select pg_create_physical_replication_slot('$MARKER$FD_arming$HOLD_SUFFIX') from pg_replication_slots
		where starts_with(slot_name, '$MARKER$FD_arming') having array_agg(slot_name) = '{$MARKER$FD_arming}'"
	finish 0 held ""
}

check_arming() {
	case $FD_arming in '' | *[!0-9A-Za-z]*) cannot "internal error: the daemon's request has no valid ID of an armed dead-man switch" ;; esac
	check_identity
}

# Disarm the switch. Exit status 0 guarantees that it will not stop the server from now on.
verb_dead_man_disarm() {
	check_expiry
	find_watcher
	await_watcher || not_done not_disarmed "the watcher's state cannot be read"
	refuse_older_epoch "$WATCHER_EPOCH"
	[ -z "$RUN" ] || echo "$BOOT_ID $NOW" 2>/dev/null >"$RUN/disarmed" # for a request to arm that is still running
	release_lease || not_done not_disarmed "the watcher did not confirm the release"
	finish 0 disarmed ""
}

# Report the state of the switch. This needs no epoch and changes nothing.
verb_dead_man_status() {
	read_boot
	find_watcher
	await_watcher || :
	lives=yes
	watcher_runs || lives=no
	say_lease
	say watching "$lives"
	name_switch_state
	[ "$WATCHER_PHASE" != expired ] || SWITCH_STATE=fired # even if a guard has ended the attempts to start
	finish 0 "${SWITCH_STATE:-disarmed}" ""
}

name_switch_state() {
	case $WATCHER_KILLED:$WATCHER_PHASE in
	0:none) SWITCH_STATE= ;;
	0:released) SWITCH_STATE=disarmed ;;
	0:*) SWITCH_STATE=armed ;;
	*) SWITCH_STATE=fired ;;
	esac
}

# Add the switch's state to a `status` reply. Without a start gate, it leaves a guard when it fires.
say_dead_man() {
	read_watcher || :
	name_switch_state
	[ "$GUARD" != ours ] || [ "$GUARD_LAID_BY" != dead_man ] || SWITCH_STATE=fired
	[ -z "$SWITCH_STATE" ] || say dead_man "$SWITCH_STATE"
	! knows_sized_renewals || say sized yes
}

# count_markers ID: print the query that counts the markers of that arming.
count_markers() { printf "select count(*) from pg_class where relname = '%s%s'\n" "$MARKER" "$1"; }

# On a standby that is detached from its primary: report whether it has the marker view of
# FD_arming, and whether it has replayed all its WAL. The startup process waits for
# RecoveryRetrieveRetryInterval only when it has found no more WAL. Changes nothing.
verb_dead_man_marker() {
	check_arming
	query not_read "select 'replayed=' || (pg_is_in_recovery() and exists (select from pg_stat_activity
		where backend_type = 'startup' and wait_event = 'RecoveryRetrieveRetryInterval'));
		select 'marked=' || ($(count_markers "$FD_arming"));"
	printf '%s\n' "$output"
	finish 0 read ""
}
