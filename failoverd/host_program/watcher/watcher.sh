# The watcher enforces the primary's lease (rule 21), and starts a primary that its peers vouch for
# (watcher_starts.sh). It guards one data directory, whichever postmaster runs there.
#
# The main loop only handles events and compares the clock with the deadline. Whatever may block on
# the network, the server or the disk runs in the background and reports with an event, so that
# nothing delays an expiry. That includes loading a program while the server runs.
#
# The clock is /proc/uptime, in centiseconds, which keeps counting while the host is suspended.
# Every grant counts from a time before its answer was given.
#
# PHASE is none, armed, expired or released. While it is expired, a primary is killed, or for a short
# time suspended (watcher_overload.sh).
#
# A renewal may name its own length. The daemon allows a short one almost no margin, so SPARED is
# `short` while the deadline stems from one, and the server is then suspended at the deadline.

MISSED_AFTER=250   # without a renewal for this long, the witnesses are asked
ASK_EVERY=__ASK_EVERY_CS__
REHEARSE_EVERY=3000 # how often the witnesses are asked while the daemon renews
LOG_IN_EVERY=60000 # how often that includes a login while the server writes no WAL
WITNESS_GRANT=__WITNESS_GRANT_CS__
OVERSLEPT_GRACE=180 # less than the 2 s that the daemon adds to every grant
SHORT_BELOW=__SHORT_BELOW_CS__ # a renewal that grants less is short
LONG_FROM=__LONG_FROM_CS__ SLOW_HEARTBEAT=__SLOW_HEARTBEAT_CS__ # for the renewals of an overloaded host
TAKE_HOLD_EVERY=__TAKE_HOLD_EVERY_CS__
WITHDRAW_EVERY=300
CHECK_EVERY=2000 # how often the start gate and the watcher's unit are verified

# FD_mode is empty to watch. The start gate uses the modes `disarm`, `forget` and `shutdown`.
verb_dead_man_watch() {
	read_boot
	DATA=$FD_data_dir OWNER=$(stat -c %u "$FD_data_dir")
	find_lease
	case $FD_mode in
	disarm) disarm_by_hand ;;
	forget) forget_lease ;;
	shutdown) announce_shutdown ;;
	*) run_main_loop ;;
	esac
	exit
}

report() {
	printf 'failoverd-watcher: %s\n' "$1" >&2
	[ "$IN_UNIT" = yes ] || in_background logger -t failoverd-watcher -- "$1"
}

# in_background COMMAND...: run a job that this shell need not wait for. It inherits only the FIFO.
in_background() {
	(
		exec </dev/null >/dev/null 2>&1 4>&- 7<&- 8>&-
		# shellcheck disable=SC2030 # only for this job
		[ "$IN_UNIT" = no ] || ! is_starved || is_suspended || ASK_PREFIX='nice -n 10' # below the main loop
		"$@" &
	)
}

# end_job PID: kill a child without waiting for its exit, which a hung disk or a starved host delays.
end_job() {
	kill -KILL "$1" 2>/dev/null
	forget_job "$1"
}

# dash keeps every job in memory until it is waited for, so wait for those that are gone by now.
forget_job() {
	ended_jobs=$ENDED_JOBS ENDED_JOBS=$1
	for job in $ended_jobs; do
		if [ -e "/proc/$job" ]; then ENDED_JOBS="$ENDED_JOBS $job"; else wait "$job" 2>/dev/null; fi
	done
}

emit() { printf '%s\n' "$*" >&6; }

run_main_loop() {
	trap '' HUP INT QUIT PIPE ALRM USR1 USR2
	trap 'STOPPING=yes' TERM
	# shellcheck disable=SC2317 # there is no caller to report to, so continue after a scan error
	cannot() { SCAN_FAILED=yes && return 1; }
	IN_UNIT=${FAILOVERD_WATCHER_UNIT:-no} STOPPING=no TIMER='' TIMER_DUE=0 PSQL='' OPENED=0 SENT=0 SAMPLED=0
	WHY_RELEASE='' WITNESSES='' SPARED=no GUARDED=0 CHECKS=0
	ASKED=0 PASSED=0 LEFTOVER='' LEFTOVER_ON='' CLEANED=0 RELEASED=0 BASE_LSN=0 LAST_LSN=0 SAMPLES='' COVERED=0 ADVANCED=0
	WITNESS_PSQL='' SESSION_WITNESS='' BEST_WITNESS='' QUESTION=0 WITHDRAWN=0 WITHDRAWS=no HELD=0 HOLD_TAKEN=0
	OVERDUE_AT=0 MISSED_AT=0 IS_PAUSED=no IS_SIZED=no IS_LONG=no LATE_SAMPLE=0
	LOGGED_IN=0 VERIFIED=0 UNITS_SUM=0 ENDED_JOBS='' TICKER='' TICKER_STARTED=0 BEAT_DUE=0
	DELAYED_TICK=0 LATE_TICK=0 STARVED_SINCE=0 STALLED=0 LAST_REFUSED=0 SUSPENDED_PIDS='' BACKEND='' RENEWER='' RETAINED=0
	SERVER='' SEARCHED=0 GONE=0 EXITED=no CRASH_STARTS=0 CRASH_STARTED=0 SERVING_PROCESS=/proc/0 SHUTDOWN_SEARCHED=0
	ASK_RUNNER=run_peer_command HAS_ANSWERED=no QUESTIONS='' FIFO_NUMBER=0 SESSION_NUMBER=1 TITLED=/proc/0
	read_started "$$" && BEGAN=$STARTED && become_only_watcher && open_run || exit 1
	# Where the kernel schedules each session as a group, the unit's Nice counts only within it.
	[ "$IN_UNIT" = no ] || { echo -20 >/proc/self/autogroup; } 2>/dev/null
	resume
	replace_questions
	QUERIES=queries.$$.1
	mkfifo "$RUN/$QUERIES" "$RUN/queries.$$.2" 2>/dev/null
	trap last_resort EXIT
	while :; do
		keep_lease
		notice_exit
		notice_shutdown
		keep_starting
		keep_cleaning
		write_state
		must_stay || break
		keep_ticker
		set_timer
		event=
		read -r event first second third fourth <&6 || :
		read_now
		note_lateness "$TIMER_DUE"
		handle_event
	done
	leave
}

leave() {
	trap - EXIT
	close_session
	close_witness_session
	rm -f "$RUN/$QUERIES" "$RUN/queries.$$.$((SESSION_NUMBER + 1))"
	exit 0
}

# The unit's watcher replaces one that the daemon or a start script has started.
become_only_watcher() {
	mkdir -p "$LEASE" && exec 7<"$LEASE" || return 1
	flock -n 7 && return 0
	[ "$IN_UNIT" = yes ] || exit 0
	! watcher_runs || send_event replaced
	lock_within 5 7
}

open_run() { { read_watcher && create_run "${RUN%"$DATA"}"; } || run_places create_run; }

create_run() {
	RUN=$1$DATA
	{
		{ [ -d "$1" ] || mkdir -m 700 "$1"; } && is_private "$1" && mkdir -p "$RUN" &&
			{ [ -s "$RUN/state" ] || printf '%199s\n' '' >"$RUN/state"; } && { [ -p "$RUN/events" ] || mkfifo "$RUN/events"; }
	} 2>/dev/null && exec 6<>"$RUN/events"
}

# Write the state in place and with a fixed length, so that it needs no new space. logind may remove
# the directory when its owner logs out. The second line says that this process knows sized renewals.
write_state() {
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	[ "$RUN/events" -ef "/proc/$$/fd/6" ] || { run_places create_run && TIMER_DUE=0; }
	session=no
	[ -z "$PSQL" ] || [ "$SAMPLED" -lt "$OPENED" ] || session=yes
	! is_alone || session=alone
	{ printf '%-199s\n%-19s\n' "$BOOT_ID $$ $BEGAN $NOW $ID $EPOCH $PHASE $RENEWED $DEADLINE $KILLED $SPARED $session $IN_UNIT" "sized $$" 1<>"$RUN/state"; } 2>/dev/null
}

# Continue where the previous watcher of this boot ended.
resume() {
	read_now
	ID=$WATCHER_ID EPOCH=$WATCHER_EPOCH PHASE=$WATCHER_PHASE KILLED=$WATCHER_KILLED RENEWED=0 DEADLINE=0 HANDLED=$NOW VOUCHED=$NOW COVERED=$NOW
	[ "$PHASE" = none ] || RENEWED=$WATCHER_RENEWED DEADLINE=$WATCHER_DEADLINE SPARED=$WATCHER_SPARED
	[ "$SPARED" = short ] || MISSED_AT=$((RENEWED + MISSED_AFTER)) OVERDUE_AT=$((RENEWED + MISSED_AFTER))
	load 0
	[ -n "$WATCHER" ] || HELD=0 # This lease dates from before the boot.
	scan
	inherit_suspension
	[ -z "$PROCESSES" ] || spare
	want_start
}

# load SENT [LENGTH]: read the record and the lease. SENT is the time of a new lease's first renewal, or 0.
load() {
	HAS_RECORD=no RESTARTS=no NEEDED=$NOW known_peers=$FD_peers LOGIN_LSN='' LOGIN_AT=0
	# shellcheck disable=SC1091 # written by write_record
	[ ! -r "$LEASE/record" ] || { . "$LEASE/record" && is_same_cluster && HAS_RECORD=yes; }
	[ "$FD_peers" = "$known_peers" ] || close_witness_session
	[ ! -e "$LEASE/restarts" ] || RESTARTS=$HAS_RECORD
	if [ "$HAS_RECORD" = no ] || ! read_armed; then
		! is_armed_phase "$PHASE" || release "it is no longer armed on disk"
		return 0
	fi
	GRANT=$ARMED_GRANT HOLD=$ARMED_HOLD MODE=$ARMED_MODE WITNESSES=$ARMED_WITNESSES
	case " $WITNESSES " in *" $BEST_WITNESS "*) ;; *) BEST_WITNESS='' && close_witness_session ;; esac
	case " $WITNESSES " in *" $SESSION_WITNESS "*) ;; *) close_witness_session ;; esac
	if [ "$ARMED_ID" != "$ID" ]; then
		ID=$ARMED_ID EPOCH=$ARMED_EPOCH PHASE=armed RENEWED=0 DEADLINE=0 LEFTOVER_ON='' ASKED=$NOW VOUCHED=$NOW COVERED=$NOW
		VERIFIED=$NOW WITHDRAWS=no RETAINED=0 OVERDUE_AT=0 MISSED_AT=0 SPARED=no HOLD_TAKEN=0 IS_LONG=no
		HELD=$NOW # Its first renewal may follow in a later event, so it is not abandoned yet.
		scan
		[ -z "$PROCESSES" ] || KILLED=0 DEADLINE=$((NOW + WITNESS_GRANT))
		close_session
		OPENED=0
	fi
	renew "$EPOCH" "$1" "${2-}"
}

is_same_cluster() { [ "$(od -A n -N 8 -t u8 "$DATA/global/pg_control" 2>/dev/null | tr -d ' ')" = "$FD_system_identifier" ]; }

handle_event() {
	case $event in
	tick) TIMER_DUE=0 ;;
	beat) [ -z "$TICKER" ] || { note_lateness "$BEAT_DUE" && BEAT_DUE=$((NOW + 100)); } ;;
	load) load "$first" "$second" ;;
	renews) { [ -z "$third" ] || RENEWER=$third IS_SIZED=no; } && renew "$first" "$second" ;;
	renews_for) RENEWER=$fourth IS_SIZED=yes && renew "$first" "$second" "$third" ;;
	surrenders) surrender "$first" "$second" "$third" ;;
	retains) retain "$first" "$second" "$third" ;;
	unanimous) [ "$first $PHASE" != "$ID expired" ] || ! is_suspended || extend "$((second + WITNESS_GRANT))" ;;
	releases) [ "$second" != "$ID" ] || [ "$first" -lt "$EPOCH" ] || ! may_release "$third" || release "on request" ;;
	sample) note_sample "$first" "$second" "$third" ;;
	unused) [ -z "$PSQL" ] || echo 'execute leave;' >&8 ;;
	logged_in) LOGIN_AT=$first LOGIN_LSN=$second ;;
	vouched) [ "$first $PHASE" != "$ID armed" ] || note_witness "$second" "$third" "$fourth" ;;
	prompted) [ "$first $PHASE" != "$ID armed" ] || VOUCHED=$NOW ;;
	answered) [ "$first $PHASE" != "$QUESTION armed" ] || note_answer "$second" "$third" "$fourth" ;;
	withdrew) case $first:$second in "$QUESTION:00000" | "$QUESTION:42704") [ "$WITHDRAWS" != sent ] || WITHDRAWS=dropped ;; esac ;;
	took) [ "$first" != "$QUESTION" ] || case $second in 00000) HOLD_TAKEN=$first HELD=$NOW ;; 42704 | 55006) HOLD_TAKEN=$first ;; esac ;;
	protected) UNITS_SUM=$first GATE_SCRIPT="$second${third:+ $third}${fourth:+ $fourth}" ;;
	unprotected)
		WHY_RELEASE="the start gate or the watcher's unit is not in place"
		[ "$first $PHASE" != "$ID armed" ] || for witness in $WITNESSES; do withdraw "$witness"; done
		;;
	held) [ "$first" != "$ID" ] || HELD=$NOW ;;
	unmarked) [ "$first $PHASE" != "$ID armed" ] || [ "$NOW" -ge "$DEADLINE" ] || release "$WHY_RELEASE" ;;
	dropped)
		case $first:$LEFTOVER_ON in
		"$LEFTOVER":*" $second "*) LEFTOVER_ON="${LEFTOVER_ON%%" $second "*} ${LEFTOVER_ON#*" $second "}" ;;
		esac
		;;
	followed) SERVING_PROCESS=/proc/0 ;;
	replaced) leave ;;
	*) handle_start_event ;;
	esac
}

# ---- grants

# extend TIME [SPARED]: let the server run until then. This also revives an expired lease.
extend() {
	[ "$1" -le "$DEADLINE" ] || DEADLINE=$1 SPARED=${2:-no}
	[ "$PHASE" != expired ] || [ "$DEADLINE" -le "$NOW" ] || PHASE=armed
}

# renew EPOCH TIME [LENGTH]: the daemon was still vouching at that time. The next renewal is missed at
# MISSED_AT, or once a heartbeat from OVERDUE_AT on has not found it.
renew() {
	is_armed_phase "$PHASE" && [ "$1" -ge "$EPOCH" ] && [ "$2" -gt "$RENEWED" ] && [ "$2" -le "$NOW" ] || return 0
	RENEWED=$2 BASE_LSN=$LAST_LSN SAMPLES=''
	[ "$2" -le "$COVERED" ] || COVERED=$2
	length=${3:-$GRANT} overdue_at=$(($2 + MISSED_AFTER)) missed_at=$(($2 + MISSED_AFTER))
	[ -z "${3-}" ] || overdue_at=$(($2 + length * 3 / 7)) missed_at=$(($2 + length * 3 / 7 + 70))
	if [ "${3:-0}" -ge "$LONG_FROM" ]; then IS_LONG=yes; else IS_LONG=no; fi
	[ "$missed_at" -le "$MISSED_AT" ] || OVERDUE_AT=$overdue_at MISSED_AT=$missed_at
	if [ "${3:-$SHORT_BELOW}" -lt "$SHORT_BELOW" ]; then extend "$(($2 + length))" short; else extend "$(($2 + length))"; fi
}

# retain ID TIME BACKEND: the keeper saw after that time that no daemon ran (keeper/lease.py). That
# grants as much time as a renewal, but the daemon still counts as missing.
retain() {
	[ "$1 $PHASE" = "$ID armed" ] && [ "$2" -gt "$RETAINED" ] && [ "$2" -le "$NOW" ] || return 0
	RETAINED=$2 RENEWER=$3
	extend "$(($2 + GRANT))"
}

# Succeed if the daemon or the keeper has just granted the full time.
is_granted() { [ "$NOW" -lt "$MISSED_AT" ] || [ "$((NOW - RETAINED))" -lt "$MISSED_AFTER" ]; }

is_missed() { [ "$NOW" -ge "$MISSED_AT" ] || [ "$SAMPLED" -ge "$OVERDUE_AT" ] || [ "$STOPPING" = yes ] || is_suspended; }

# Nobody was asked while this process was stalled or being restarted, so allow one round of questions.
# That stays within the daemon's margin, unless the server has already run unwatched beyond it and
# cannot be suspended.
spare() {
	[ "$PHASE $SPARED" = 'armed no' ] && [ "$DEADLINE" -lt "$((NOW + OVERSLEPT_GRACE))" ] || return 0
	[ "$NOW" -lt "$((DEADLINE + OVERSLEPT_GRACE))" ] || is_suspended || DEADLINE=$NOW
	SPARED=yes DEADLINE=$((DEADLINE + OVERSLEPT_GRACE))
}

keep_lease() {
	discount_stall
	suspend_if_overloaded
	if [ "$((NOW - HANDLED))" -ge 200 ] || is_suspended; then spare; fi
	HANDLED=$NOW
	[ "$PHASE" != armed ] || [ "$NOW" -lt "$DEADLINE" ] || { PHASE=expired && pause_after_short_lease; }
	if is_suspended && ! keep_suspended; then
		[ "$PHASE" != expired ] || keep_down
		continue_server
	fi
	case $PHASE in
	armed)
		keep_session
		if is_missed; then interval=$ASK_EVERY; elif is_starved || is_throttled; then interval=$((REHEARSE_EVERY * 4)); else interval=$REHEARSE_EVERY; fi
		[ "$((NOW - ASKED))" -lt "$interval" ] || ask_witnesses
		if [ "$((NOW - VERIFIED))" -ge "$CHECK_EVERY" ] && [ "$MODE" != bare ] && ! is_starved; then
			VERIFIED=$NOW
			in_background check_safeguards
		fi
		;;
	expired) if is_suspended; then ask_to_continue; else keep_down; fi ;;
	# The daemon may be waiting to see the release in the session's application_name.
	*)
		if is_starved; then shown_for=1500; else shown_for=200; fi
		if [ -n "$PSQL" ] && [ "$((NOW - RELEASED))" -lt "$shown_for" ]; then keep_session; else close_session; fi
		;;
	esac
}

# Succeed if the witnesses have stopped answering, so that the loss of the daemon would stop the server.
# That does no harm while commits are synchronous and no standby acknowledges them. On an idle
# server, a standby that is cut off differs from one that streams only after wal_sender_timeout.
is_alone() {
	[ "$((ASKED - VOUCHED))" -gt "$((REHEARSE_EVERY * 3 / 2))" ] && [ "$((NOW - ASKED))" -gt 300 ] || return 1
	[ "$IS_SIZED" = yes ] || return 0
	[ "$LAST_LSN" != 0 ] || return 1
	[ "$((NOW - ADVANCED))" -lt "$((REHEARSE_EVERY / 2))" ] || [ "$((ASKED - VOUCHED))" -gt "$((REHEARSE_EVERY * 9 / 2))" ]
}

# While renewals are missing, one witness is asked in a session that stays open, because an
# overloaded host cannot log in twice a second. Logins ask all witnesses if that is not enough.
ask_witnesses() {
	ASKED=$NOW
	if ! is_serving; then
		VOUCHED=$NOW
		is_starting || [ "$MODE" = bare ] || server_runs || return 0
	fi
	already_asked=
	if ! is_missed; then
		close_witness_session
	elif awaits_late_renewal; then
		[ "$HAS_ANSWERED" = no ] || ask_in_session
		return 0
	elif ask_in_session && [ "$((DEADLINE - NOW))" -gt "$OVERSLEPT_GRACE" ]; then
		[ "$((NOW - COVERED))" -gt 200 ] || return 0
		already_asked=$SESSION_WITNESS # Another witness may have more WAL.
	fi
	! is_starved || [ "$((NOW - LOGGED_IN))" -ge 250 ] || return 0
	! is_missed || LOGGED_IN=$NOW
	for witness in $WITNESSES; do [ "$witness" = "$already_asked" ] || in_background ask_witness "$witness"; done
}

# Succeed if the server can commit. One that is starting, shutting down or suspended cannot.
is_serving() {
	read_backend && is_not_stopped "$BACKEND" "$STATE" && return 0
	find_titled walwriter && is_not_stopped "$TITLED" "$STATE" && return 0
	COVERED=$NOW
	return 1
}

# The grant counts from the end of the login, which takes most of the round trips. On a link that
# replication saturates, a grant that included the login would have ended before it arrived. A
# rehearsal grants nothing, so it leaves the daemon's hold where it is.
ask_witness() {
	ASK_SECONDS=6 ASK_CONNECT_S=5
	if is_missed; then question=grants; else question=vouches; fi
	needs_login || ASK_PASSFILE=no-password
	# shellcheck disable=SC2016 # psql's shell expands it
	"$question" "$1" -c '\! read -r seconds _ </proc/uptime && echo "logged_in=${seconds%.*}${seconds#*.};"' || {
		case $ASK_PASSFILE:$reply in no-password:*fe_sendauth:*) emit prompted "$ID" ;; esac
		return
	}
	logged_in=${reply#*logged_in=}
	logged_in=${logged_in%%;*}
	! is_number "$logged_in" || [ "$logged_in" -le "$ASKED" ] || ASKED=$logged_in
	is_missed || ASKED=0
	emit vouched "$ID" "$ASKED" "$1" "$PEER_BYTES"
	is_missed || emit logged_in "$NOW" "$LAST_LSN"
}

# Fail if a rehearsal may end at the password prompt, for which log_connections writes one line
# instead of three. A prompt grants no time. The role cannot change without WAL.
needs_login() {
	is_missed || [ "$LOGIN_LSN" != "$LAST_LSN" ] || [ "$LAST_LSN" = 0 ] ||
		[ "$((NOW - SAMPLED))" -ge "$MISSED_AFTER" ] || [ "$((NOW - LOGIN_AT))" -ge "$LOG_IN_EVERY" ]
}

# note_witness ASKED NAME BYTES
note_witness() {
	VOUCHED=$NOW
	extend "$(($1 + WITNESS_GRANT))"
	[ -n "$BEST_WITNESS" ] && [ "$3" -le "$BASE_LSN" ] && [ "$QUESTION" = 0 ] || BEST_WITNESS=$2
	[ "$2" = "$SESSION_WITNESS" ] || [ "$((QUESTION == 0 ? 0 : NOW - QUESTION))" -lt 90 ] || close_witness_session
	[ "$3" -le "$BASE_LSN" ] || BASE_LSN=$3
	cover_samples
	is_missed || return 0
	[ "$((NOW - WITHDRAWN))" -ge "$WITHDRAW_EVERY" ] && should_release || return 0
	withdraw "$2"
}

# note_sample SENT BYTES BACKEND: remember how far the acknowledged commits reached at that time.
note_sample() {
	[ "$2" = "$LAST_LSN" ] || { ask_returning_standby && ADVANCED=$1; }
	[ "$((NOW - $1))" -lt "$LATE_SAMPLE_AFTER" ] || LATE_SAMPLE=$NOW
	SAMPLED=$1 LAST_LSN=$2 BACKEND=$3 SAMPLES="$SAMPLES $1:$2"
	cover_samples
}

# The failed questions to a standby that was cut off say nothing once it acknowledges commits again.
ask_returning_standby() {
	[ "$IS_SIZED $PHASE" = 'yes armed' ] && [ "$((ASKED - VOUCHED))" -gt "$((REHEARSE_EVERY * 3 / 2))" ] || return 0
	[ "$LAST_LSN" != 0 ] && [ "$((NOW - ADVANCED))" -lt "$((REHEARSE_EVERY / 2))" ] || ASKED=0
}

# Advance COVERED, the time before which every commit has reached a witness or was seen by a daemon.
# Both have seen the WAL up to BASE_LSN.
cover_samples() {
	for sample in $SAMPLES; do
		[ "${sample#*:}" -le "$BASE_LSN" ] || break
		[ "${sample%:*}" -le "$COVERED" ] || COVERED=${sample%:*}
		SAMPLES=${SAMPLES#" $sample"}
	done
}

# ---- release

# The daemon may have no SSH access to see that the gate or the watcher's unit was removed.
check_safeguards() {
	if [ -e "$HOST_STATE/gate/$FD_system_identifier$DATA/closed" ]; then
		name_unit
		[ -n "$UNIT" ] && [ -z "$FD_start_command" ] || return
		WATCHER=$$ WATCHER_UNIT=$IN_UNIT
		name_watcher_unit
		sum_unit_files
		[ "$SUM" != "$UNITS_SUM" ] || return
	fi
	# shellcheck disable=SC2317 # called by the checks below
	cannot() { exit; }
	find_data_dir
	scan
	read_gate
	check_start_path || return
	case "$GATE_STATE $MODE $MISSING" in
	none* | *drop_in* | *script* | *supervised*watcher*) emit unprotected "$ID" ;;
	*) emit protected "$UNITS_SUM" "${GATE_SCRIPT-}" ;;
	esac
}

# Succeed if a failover must no longer rely on this lease, and set WHY_RELEASE. A server that
# commits nothing keeps its lease.
#
# The daemon assumes that a failover loses at most the commits of the TTL plus 3 s. The lease
# outlasts COVERED by the limit below, one ASK_EVERY and one WITNESS_GRANT, which add up to that.
should_release() {
	if [ "$STOPPING" = yes ]; then
		# When the host shuts down, an answer may arrive after the server has exited.
		WHY_RELEASE="the watcher is being stopped"
		find_titled '' || ! scan || [ -n "$PROCESSES" ]
	elif is_suspended; then
		WHY_RELEASE="this host is too slow to enforce it"
		! may_get_long_lease
	elif [ "$((NOW - RENEWED))" -ge "$HOLD" ] && [ "$((NOW - HELD))" -ge "$((HOLD / 2))" ]; then
		WHY_RELEASE="failoverd has not renewed it for $(((NOW - RENEWED) / 100)) s"
		[ "$MODE" != supervised ] || is_serving
	else
		WHY_RELEASE="failoverd is away and the replication lag cannot be measured"
		[ -z "$SAMPLES" ] || WHY_RELEASE="failoverd is away and every standby lags, so a failover could lose too much"
		# The time since the last commit adds nothing to what a failover can lose.
		idle=$((SAMPLED - (ADVANCED > COVERED ? ADVANCED : COVERED)))
		[ "$((NOW - COVERED - (idle > 0 ? idle : 0)))" -gt "$((GRANT - __RELEASE_LEAD_CS__))" ] && is_serving
	fi
}

withdraw() {
	WITHDRAWN=$NOW
	report "withdrawing the dead-man switch's marker from $1: $WHY_RELEASE."
	if is_missed && [ -n "$WITNESS_PSQL" ] && [ "$1 $QUESTION" = "$SESSION_WITNESS 0" ]; then
		ask_in_session withdraw_in_session
	else
		in_background withdraw_marker "$1"
	fi
}

# The daemon freezes a witness and then reads its marker. Doing the same in the opposite order
# ensures that at least one side notices the other.
withdraw_marker() { drop_marker "$1" "$MARKER$ID" && vouches "$1" && emit unmarked "$ID"; }

# may_release VOUCHER: a release lets a server continue whose lease has ended, and which may have been
# replaced. Only an operator, or a daemon in the session in which it renews, can vouch for that.
may_release() {
	is_armed_phase "$PHASE" || return 1
	[ -n "$1" ] || [ "$NOW" -lt "$DEADLINE" ] || { [ "$PHASE" = expired ] && ! is_suspended; }
}

release() {
	close_witness_session
	PHASE=released RELEASED=$NOW LEFTOVER=$ID LEFTOVER_ON=" $WITNESSES " CLEANED=0 SENT=$SAMPLED
	in_background remove_files "$LEASE/armed.$ID"
	report "disarmed the dead-man switch: $1."
}

# Drop the markers of a released lease, so that a daemon with an outdated journal finds none.
keep_cleaning() {
	[ "$CLEANED" = 0 ] || [ "$((NOW - CLEANED))" -ge 500 ] || return 0
	! is_starved || [ "$((NOW - (CLEANED > RELEASED ? CLEANED : RELEASED)))" -ge 12000 ] || return 0
	CLEANED=$NOW
	for witness in $LEFTOVER_ON; do in_background drop_leftover "$witness"; done
}

drop_leftover() {
	drop_marker "$1" "$MARKER$LEFTOVER" && drop_marker "$1" "$MARKER$LEFTOVER$HOLD_SUFFIX" && emit dropped "$LEFTOVER" "$1"
}

# A watcher that is told to stop must first release the lease of a running server. Outside its unit,
# it is started on demand and exits when it has been idle for a while.
must_stay() {
	! is_suspended || return 0
	if [ "$STOPPING" = yes ]; then
		[ "$PHASE" = armed ] && server_runs
		return
	fi
	[ "$IN_UNIT" = no ] && [ "$PHASE" != armed ] || return 0
	[ -d "$LEASE" ] && [ -d "$DATA" ] || return 1
	[ "$PHASE" != expired ] && [ "$WANTS_START" = no ] && [ -z "$PSQL$SERVER" ] || NEEDED=$NOW
	case $LEFTOVER_ON in *[!\ ]*) idle_limit=6000 ;; *) idle_limit=1000 ;; esac
	[ "$((NOW - NEEDED))" -lt "$idle_limit" ]
}

# Release the lease for an operator, and drop its markers before a start can follow.
disarm_by_hand() {
	read_armed || ARMED_WITNESSES=
	armed_slot=$MARKER$ARMED_ID witnesses=$ARMED_WITNESSES
	release_lease operator || { echo "cannot disarm the dead-man switch: its watcher does not respond." >&2 && exit 1; }
	# shellcheck disable=SC1091 # written by write_record
	[ ! -r "$LEASE/record" ] || . "$LEASE/record"
	for witness in $witnesses; do
		drop_marker "$witness" "$armed_slot" ||
			echo "$witness is unreachable, so failoverd may still promote it. Keep failoverd stopped until it can reach this host." >&2
	done
}
