# Ask other nodes whether they vouch for this primary, and keep the lease's marker on them.
#
# The marker is a physical replication slot that reserves no WAL. It is not replicated and survives
# a restart, so a frozen standby that has it shows that the lease was not released.
#
# The hold is another such slot, which the daemon creates. The watcher drops it before it takes time
# from a witness, so a frozen standby that has it shows that it has granted none lately. Each hold that
# the watcher finds also shows that a daemon still needs the lease.

MARKER=failoverd_armed_ HOLD_SUFFIX=_held
ASK_SECONDS=__ANSWER_WITHIN_S__ ASK_CONNECT_S=2 ASK_RUNNER='' ASK_PREFIX='' ASK_PASSFILE=pgpass ASK_BY_NAME=no

# on_peer NAME ARGUMENT...: run psql on a replication connection to that peer. It uses a WAL sender,
# so it works even if all ordinary connections are taken.
#
# During a rotation, a peer may have the other password. libpq names the file of a refused one.
on_peer() {
	[ -s "$LEASE/pgpass.other" ] || { timed_peer_psql "$@"; return; }
	peer_output=$(timed_peer_psql "$@" 2>&1) && { printf '%s\n' "$peer_output"; return; }
	peer_failure=$?
	case $peer_output in
	*"\"$LEASE/pgpass\""*) with_other_password "$@" ;;
	*) printf '%s\n' "$peer_output" && return "$peer_failure" ;;
	esac
}

with_other_password() {
	ASK_PASSFILE=pgpass.other peer_failure=0
	timed_peer_psql "$@" || peer_failure=$?
	ASK_PASSFILE=pgpass
	return "$peer_failure"
}

timed_peer_psql() { peer_psql "${ASK_RUNNER:-$ASK_PREFIX timeout -k 1 $ASK_SECONDS}" "$@" </dev/null; }

# peer_psql PREFIX NAME ARGUMENT...: PREFIX is a wrapper command such as `timeout`.
#
# The watcher's psql waits for as long as the peer's host responds (watcher_logins.sh).
peer_psql() {
	words=$1 ASKED_PEER=$2 conninfo=$LINE_END$FD_peers timeouts=''
	[ -z "$ASK_RUNNER" ] ||
		timeouts="connect_timeout=0 tcp_user_timeout=${ASK_CONNECT_S}000 keepalives=1 keepalives_idle=1 keepalives_interval=1"
	case $conninfo in *"$LINE_END$2 "*) conninfo=${conninfo#*"$LINE_END$2 "} ;; *) return 2 ;; esac
	shift 2
	conninfo=${conninfo%%"$LINE_END"*}
	[ "$ASK_BY_NAME" = yes ] || has_other_peers || use_last_address
	passfile=PGAPPNAME=failoverd
	! read -r password_line <"$LEASE/pgpass" || [ -z "$password_line" ] || passfile=PGPASSFILE=$LEASE/$ASK_PASSFILE
	# shellcheck disable=SC2086 # split the command prefix into words
	$words $AS_WATCHER env "$passfile" PGGSSENCMODE=disable "$FD_bin_dir/psql" -X -w -q -A -t -v VERBOSITY=sqlstate \
		-d "$conninfo replication=true $timeouts options='-c default_transaction_read_only=off'" "$@"
}

# Succeed if some peer is no witness. A fence proof does not wait for its freeze, so it must not
# vouch from an address that it has taken over from a witness.
has_other_peers() {
	other_peers=$FD_peers$LINE_END
	while [ -n "${WITNESSES-}" ] && [ -n "${other_peers%%"$LINE_END"*}" ]; do
		case " $WITNESSES " in *" ${other_peers%% *} "*) ;; *) return 0 ;; esac
		other_peers=${other_peers#*"$LINE_END"}
	done
	return 1
}

# Make conninfo try the peer's last known address first, unless its name resolves at once. The daemon
# appends that address as "hostaddr=ADDRESS host=NAME hostaddr=''" (effects/primary_record.py).
use_last_address() {
	case $conninfo in *" hostaddr=''") peer_host=${conninfo% hostaddr=*} ;; *) return 0 ;; esac
	peer_address=${peer_host##* hostaddr=} peer_host=${peer_host##* host=}
	timeout -k 1 0.3 getent ahosts "$peer_host" >/dev/null 2>&1 </dev/null ||
		conninfo="$conninfo host=$peer_host,$peer_host hostaddr=${peer_address%% *},"
}

# vouches NAME [ARGUMENT...]: succeed if that peer is a standby of this cluster that is neither frozen
# nor on a later timeline. Set PEER_BYTES to its WAL position on our timeline, or else PEER_PROBLEM.
vouches() {
	reply=$(on_peer "$@" -c IDENTIFY_SYSTEM -c 'SHOW primary_slot_name' -c 'SHOW transaction_read_only' 2>&1)
	peer_status=$? peer=$1 PEER_BYTES=0
	PEER_PROBLEM="$peer does not answer${reply:+: ${reply%%"$LINE_END"*}}"
	[ "$peer_status" = 0 ] || return 1
	identity_row=$(printf '%s\n' "$reply" | grep -m 1 -E '^[0-9]+\|[0-9]+\|[0-9A-F]+/[0-9A-F]+\|') || return 1
	IFS='|'
	# shellcheck disable=SC2086 # split into columns
	set -- $identity_row
	unset IFS
	case $reply in *"$LINE_END"failoverd_frozen_*) peer_slot=failoverd_frozen_ ;; *) peer_slot= ;; esac
	judge_peer "$peer" "$1" "$2" "$3" "${reply##*"$LINE_END"}" "$peer_slot"
}

# grants NAME [ARGUMENT...]: like vouches, but take the hold first, so that the answer may extend the
# lease. The daemon freezes a witness and then reads the hold, so at least one side notices the other.
# 55006 (object_in_use) means that another drop waits for the witness's disk. Such a hold does not count.
grants() {
	is_armed_phase "$PHASE" || { vouches "$@"; return; }
	vouches "$@" -c "DROP_REPLICATION_SLOT $MARKER$ID$HOLD_SUFFIX" -c '\echo took :SQLSTATE' || return 1
	case $reply in
	*'took 00000'*) emit held "$ID" ;;
	*'took 42704'* | *'took 55006'*) ;;
	*) PEER_PROBLEM="$1 cannot drop a replication slot" && return 1 ;;
	esac
}

# judge_peer NAME SYSTEM_IDENTIFIER TIMELINE POSITION READ_ONLY [SLOT]: decide `vouches` from an answer.
judge_peer() {
	PEER_BYTES=0
	if [ "$2" != "$FD_system_identifier" ]; then
		PEER_PROBLEM="$1 belongs to another cluster"
	elif [ "${5-}" != on ]; then
		PEER_PROBLEM="$1 is a primary"
	elif [ "$3" -gt "$FD_timeline" ]; then
		PEER_PROBLEM="$1 is on the later timeline $3"
	else
		case ${6-} in failoverd_frozen_*) PEER_PROBLEM="$1 is disconnected for a failover" && return 1 ;; esac
		read_position "$4"
		[ "$3" != "$FD_timeline" ] || PEER_BYTES=$BYTES
		return 0
	fi
	return 1
}

# drop_marker NAME SLOT: succeed once that peer no longer has the slot. 42704 is undefined_object.
drop_marker() {
	reply=$(on_peer "$1" -c "DROP_REPLICATION_SLOT $2" 2>&1) && return 0
	case $reply in *':  42704') ;; *) return 1 ;; esac
}

# make_witness NAME ID: print "witness=NAME" if that peer vouches and has been given the marker, and
# otherwise "refused=REASON". The outdated markers in FD_slots are dropped first, to free their slots.
make_witness() {
	vouches "$1" || { say refused "$PEER_PROBLEM" && return; }
	witness=$1 slot=$MARKER$2
	set --
	for outdated in $FD_slots; do
		case $outdated in "$MARKER"*) set -- "$@" -c "DROP_REPLICATION_SLOT $outdated" ;; esac
	done
	reply=$(on_peer "$witness" "$@" -c "CREATE_REPLICATION_SLOT $slot PHYSICAL" 2>&1)
	case $reply in
	*"$slot|"*) say witness "$witness" ;;
	*':  53400') say refused "$witness has no free replication slot (max_replication_slots)" ;;
	'') say refused "$witness did not create a replication slot in time" ;;
	*) say refused "cannot create a replication slot on $witness: ${reply##*"$LINE_END"}" ;;
	esac
}
