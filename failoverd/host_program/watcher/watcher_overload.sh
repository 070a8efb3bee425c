# How the watcher suspends the server: when a short lease has expired, and on a host that is too
# overloaded to keep the lease.
#
# Under a CPU quota the kernel may ignore priorities, so that each process waits seconds for its turn.
# The watcher can then neither get an answer nor kill the server on time. It therefore suspends the
# server with SIGSTOP, which prevents commits and frees the CPU, and uses that to release the lease.
# The server continues only with a valid or a released lease, and is killed otherwise.
#
# Only the unit's watcher does this, and not while it is being stopped, because a successor must be
# able to continue the server.

RELEASE_WITHIN=200 # after this, a renewal ends the suspension too
PAUSE_LIMIT=350 SUSPEND_LIMIT=600 STARVED_SUSPEND_LIMIT=3000

LATE_SAMPLE_AFTER=10 AWAIT_RENEWAL=1500

is_suspended() { [ -n "$SUSPENDED_PIDS" ]; }

# Succeed if the daemon has renewed lately, and can lengthen the lease of a slow host.
may_get_long_lease() { [ "$IS_SIZED $IN_UNIT $STOPPING" = 'yes yes no' ] && [ "$((NOW - RENEWED))" -lt "$AWAIT_RENEWAL" ]; }

# Succeed if a renewal may be missing only because this host is slow to pass it on. A login to a
# witness would slow it further, so it is postponed for as long as that risks only a pause.
awaits_late_renewal() {
	may_get_long_lease || return 1
	# One witness can keep the lease, but only all peers can revive it, and another one may be down.
	case $PHASE:$FD_peers in armed:*"$LINE_END"*) return 1 ;; esac
	if is_suspended; then
		[ "$((NOW - SUSPENDED))" -lt 150 ] || [ "$((NOW - LATE_TICK))" -lt 300 ] || return 1
	else
		[ "$SPARED" = short ] || { [ "$IS_LONG" = no ] && [ "$((DEADLINE - NOW))" -gt 300 ]; } || return 1
	fi
	[ "$((NOW - LATE_TICK))" -ge 300 ] && [ "$((NOW - LATE_SAMPLE))" -ge 200 ] || return 0
	! { read_stat "/proc/${RENEWER:-0}" && [ "$STATE" = R ]; } || return 0
	[ "$SENT" != "$SAMPLED" ] && [ "$((NOW - SENT))" -ge "$LATE_SAMPLE_AFTER" ] || return 1
	[ "$((NOW - DELAYED_TICK))" -lt 300 ] || { read_backend && [ "$STATE" = R ]; }
}

# After a stall, this may be the watcher's last turn before the deadline, so it cannot wait for that.
suspend_if_overloaded() {
	[ "$IN_UNIT $STOPPING $PHASE" = 'yes no armed' ] && [ "$SPARED" != short ] && ! is_suspended && is_missed || return 0
	is_starved && { [ "$IS_LONG" = no ] || [ "$((DEADLINE - NOW))" -lt "$((LONG_FROM / 3))" ]; } || return 0
	is_recent "$STALLED" || is_recent "$LAST_REFUSED" || [ "$NOW" -ge "$DEADLINE" ] || return 0
	read_backend && is_not_stopped "$BACKEND" "$STATE" && begin_suspension || return 0
	ASKED=0 LOGGED_IN=$NOW WITHDRAWN=0
	case $WITNESSES in *' '*) LOGGED_IN=0 ;; esac # The session's witness may be down.
	report "suspended PostgreSQL, because this host is too slow to keep the dead-man switch's lease."
}

# A late answer then costs only a pause. The server is killed when a full lease would have expired.
pause_after_short_lease() {
	[ "$IN_UNIT $STOPPING $SPARED" = 'yes no short' ] && ! is_suspended || return 0
	{ read_backend || find_titled walwriter; } && begin_suspension || return 0
	IS_PAUSED=yes
	report "suspended PostgreSQL, because neither failoverd nor a standby has vouched for it in time."
}

# Suspend the postmaster PARENT and its children.
begin_suspension() {
	{ true >"$RUN/suspended"; } 2>/dev/null || return 1
	SUSPENDED_POSTMASTER=$PARENT LEFT_RUNNING=" $BACKEND $RENEWER " SUSPENDED=$NOW
	suspend_server || { continue_server && return 1; }
}

# The two sessions that carry renewals keep running. The postmaster is first, so that it adds no child.
# A repetition spares the same two, because a suspended session may since have become RENEWER.
suspend_server() {
	signal_postmaster STOP "$SUSPENDED_POSTMASTER" || return 1
	SUSPENDED_PIDS=$SUSPENDED_POSTMASTER
	read_children "$SUSPENDED_POSTMASTER" || return 1
	for child in $CHILDREN; do
		case $LEFT_RUNNING in *" $child "*) ;; *) SUSPENDED_PIDS="$SUSPENDED_PIDS $child" ;; esac
	done
	# shellcheck disable=SC2086 # one word per process
	kill -STOP $SUSPENDED_PIDS 2>/dev/null || :
}

# Nobody is asked during another stall, so that time does not count toward killing the server.
discount_stall() {
	is_suspended && [ "$((NOW - HANDLED))" -ge 200 ] && [ "$NOW" -ge "$DEADLINE" ] || return 0
	SUSPENDED=$((SUSPENDED + NOW - HANDLED))
}

# Succeed while the server is to stay suspended. The signal is repeated if somebody has undone it,
# as systemd does when it stops a unit.
keep_suspended() {
	is_suspended && is_armed_phase "$PHASE" || return 1
	! is_granted || [ "$((NOW - SUSPENDED))" -lt "$RELEASE_WITHIN" ] || return 1
	limit=$SUSPEND_LIMIT
	[ "$IS_PAUSED" = no ] || { [ "$PHASE" = expired ] && limit=$PAUSE_LIMIT; } || return 1
	# If the lease is extended but cannot be released, the server must not stay suspended for good.
	if [ "$((NOW - SUSPENDED))" -ge "$limit" ]; then
		if [ "$PHASE" = armed ]; then
			[ "$VOUCHED" -le "$SUSPENDED" ] || [ "$SPARED" = yes ] || return 1
		else # On a starved host, the peers' silence may be due to the host itself.
			is_starved && [ "$((NOW - SUSPENDED))" -lt "$STARVED_SUSPEND_LIMIT" ] || return 1
		fi
	fi
	read_stat "/proc/$SUSPENDED_POSTMASTER" && { [ "$STATE" = T ] || suspend_server; }
}

continue_server() {
	# shellcheck disable=SC2086 # one word per process
	kill -CONT $SUSPENDED_PIDS 2>/dev/null
	! is_suspended || [ "$PHASE" = expired ] || report "continued PostgreSQL."
	SUSPENDED_PIDS='' STALLED=0 IS_PAUSED=no
	echo continued 2>/dev/null >"$RUN/suspended" || rm -f "$RUN/suspended"
}

# Take over from a watcher that died while the server was suspended.
inherit_suspension() {
	[ -e "$RUN/suspended" ] && [ ! -s "$RUN/suspended" ] || return 0
	each_process note_postmaster
	each_process note_suspended
	SUSPENDED_POSTMASTER=$SERVER SUSPENDED=$NOW LEFT_RUNNING=''
	is_suspended || continue_server
}

note_suspended() { SUSPENDED_PIDS="$SUSPENDED_PIDS $1"; }

# A frozen witness means that a failover has begun. If the whole host has merely stood still for a
# moment, the daemon reverts it as soon as the server answers. If an earlier or a later tick is late
# too, the host is starved, and the server stays suspended.
note_refusal() {
	is_suspended && [ "$((DEADLINE - NOW))" -gt "$STALLED_AFTER" ] && ! is_recent "$LAST_REFUSED" || return 0
	[ "$((LATE_TICK - STARVED_SINCE))" -lt "$STALLED_AFTER" ] || return 0
	LAST_REFUSED=$NOW LATE_TICK=0
	continue_server
}

# An expired lease is revived on the same evidence as would permit a start (rule 19).
ask_to_continue() {
	keep_session
	if [ "$IS_PAUSED" = yes ] && ! is_starved; then interval=$ASK_EVERY; else interval=200; fi
	[ "$((NOW - ASKED))" -ge "$interval" ] && ! awaits_late_renewal || return 0
	ASKED=$NOW
	in_background ask_peers_to_continue
}

ask_peers_to_continue() {
	# shellcheck disable=SC2317 # called when a peer refuses
	finish() { exit; }
	ASK_PREFIX=''
	ask_all_peers grants
	emit unanimous "$ID" "$ASKED"
}
