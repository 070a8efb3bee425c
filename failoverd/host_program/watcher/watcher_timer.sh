# Wake the watcher's main loop on time, and notice when that fails.

DELAYED_AFTER=7 LATE_AFTER=15 STALLED_AFTER=100 # by how much a tick or a beat is overdue

# Succeed if a start has passed the gate so recently that its postmaster may not exist yet.
is_starting() { [ "$PASSED" != 0 ] && [ "$((NOW - PASSED))" -lt 3000 ]; }

# Make sure that a tick arrives in time. The trap also delivers it if `sleep` cannot be started.
set_timer() {
	period=500
	{ [ -z "$SERVER" ] && ! is_starting; } || [ "$BEAT_DUE" -gt "$NOW" ] || period=100
	[ "$WANTS_START $GONE" = 'no 0' ] && { [ -z "$PSQL" ] || is_starved; } || period=50
	case $PHASE in
	armed)
		period=$((BEAT_DUE > NOW ? (DEADLINE - NOW > 450 ? 450 : 230) : 100))
		[ "$IS_LONG $period" != 'yes 450' ] || [ "$((MISSED_AT - NOW))" -le "$period" ] || period=$((MISSED_AT - NOW))
		[ "$SPARED" != short ] || [ "$((NOW + period))" -le "$DEADLINE" ] || period=$((DEADLINE - NOW))
		! is_missed || period=$(((DEADLINE < ASKED + ASK_EVERY ? DEADLINE : ASKED + ASK_EVERY) - NOW))
		;;
	expired)
		if is_starting || [ "$((NOW - KILLED))" -lt 100 ]; then
			period=2
		elif is_starved; then
			period=100 # Each tick scans the processes, with a priority that would starve sshd.
		elif [ -e "$DATA/standby.signal" ]; then
			period=50
		else
			period=20
		fi
		;;
	esac
	! is_suspended || period=50
	[ "$TIMER_DUE" = 0 ] || [ "$TIMER_DUE" -gt "$((NOW + period))" ] || return 0
	[ -z "$TIMER" ] || end_job "$TIMER"
	(
		exec 4>&- 7<&- 8>&-
		trap 'emit tick' EXIT
		sleep "$((period / 100)).$((period / 10 % 10))$((period % 10))"
	) &
	TIMER=$! TIMER_DUE=$((NOW + period))
}

# On a starved host, each new process of the timer waits seconds for the CPU. bash can wait without
# starting one, so where it is installed, it sends a beat every second while the lease is armed or
# a server is watched for a crash. The timer remains as a fallback.
# shellcheck disable=SC2016 # bash expands it
TICKER_SCRIPT='exec 3<> <(:); while read -r -t 1 -u 3; [ $? -gt 128 ] && kill -0 $PPID; do echo beat; done'

keep_ticker() {
	if [ "$PHASE" = armed ] || [ -n "$SERVER" ]; then wants_beats=yes; else wants_beats=no; fi
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	[ "$wants_beats" = no ] || [ ! "/proc/$TICKER/fd/1" -ef "$RUN/events" ] || return 0
	[ "$wants_beats" = no ] || ! is_recent "$TICKER_STARTED" || return 0
	if [ -n "$TICKER" ]; then
		! read_stat "/proc/$TICKER" || [ "$PARENT" != "$$" ] || end_job "$TICKER"
		TICKER='' TICKER_STARTED=0 BEAT_DUE=0
	fi
	[ "$IN_UNIT $wants_beats" = 'yes yes' ] && command -v bash >/dev/null || return 0
	bash -c "$TICKER_SCRIPT" failoverd-ticker </dev/null >&6 2>/dev/null 4>&- 7<&- 8>&- &
	TICKER=$! TICKER_STARTED=$NOW
}

# note_lateness DUE: record it if an event that was due then is overdue. 0 means that none is due.
note_lateness() {
	[ "$1" != 0 ] && [ "$((NOW - $1))" -ge "$DELAYED_AFTER" ] || return 0
	DELAYED_TICK=$NOW
	[ "$((NOW - $1))" -ge "$LATE_AFTER" ] || return 0
	is_starved || is_suspended || STARVED_SINCE=$NOW
	LATE_TICK=$NOW
	[ "$((NOW - $1))" -lt "$STALLED_AFTER" ] || STALLED=$NOW
}

is_recent() { [ "$1" != 0 ] && [ "$((NOW - $1))" -lt 1000 ]; }

# Succeed if an event was late recently. Every new process then delays the lease's own work.
is_starved() { is_recent "$LATE_TICK"; }

# Succeed if even the unit's priority has not kept the events on time, as under a CPU quota.
is_throttled() { [ "$IN_UNIT" = yes ] && [ "$DELAYED_TICK" != 0 ] && [ "$((NOW - DELAYED_TICK))" -lt "$REHEARSE_EVERY" ]; }
