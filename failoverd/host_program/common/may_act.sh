# Checks that precede every action: it is the right cluster, no other action is running, the request
# has not expired, and its epoch is current.

check_identity() {
	find_data_dir
	{ [ -n "$FD_system_identifier" ] && [ "$SYSTEM_IDENTIFIER" = "$FD_system_identifier" ]; } ||
		finish "$EXIT_WRONG_CLUSTER" wrong_cluster "$DATA has system identifier $SYSTEM_IDENTIFIER, not $FD_system_identifier, which is that of the monitored cluster"
	note_handover_step
}

check_expiry() {
	read_boot
	read_now
	[ "$FD_boot_id" = "$BOOT_ID" ] || finish "$EXIT_EXPIRED" expired "the host has rebooted since it was last probed"
	is_number "$FD_expires" || finish "$EXIT_EXPIRED" expired "internal error: the daemon's request has no expiry time"
	[ "$NOW" -le "$FD_expires" ] || finish "$EXIT_EXPIRED" expired "the request arrived too late and was not executed"
}

# Allow one action at a time per data directory. An action whose reply was lost may still be
# running.
take_lock() {
	need flock
	[ -r "$DATA" ] || cannot "$DATA is not readable as $(id -un)"
	exec 9<"$DATA"
	lock_within 2 9 || not_done busy "another failoverd action on $DATA is in progress"
}

# Set TERM_OF to an owner's leadership term. An owner is either a single daemon, written GROUP (term
# 0), or the holder of a lease, written GROUP.TERM.
term_of() {
	TERM_OF=${1##*.}
	case $1 in *.*) is_number "$TERM_OF" || TERM_OF=0 ;; *) TERM_OF=0 ;; esac
}

# outranks OWNER OTHER: succeed if both are in the same group and OWNER has the later term. Terms
# have up to 18 digits.
outranks() {
	[ "${1%%.*}" = "${2%%.*}" ] || return 1
	term_of "$2"
	other=$TERM_OF
	term_of "$1"
	[ "$TERM_OF" -gt "$other" ]
}

# Set FROZEN_SLOT to the slot name that marks a standby as frozen by this epoch and owner.
name_frozen_slot() {
	FROZEN_SLOT=failoverd_frozen_$FD_epoch
	term_of "$FD_owner"
	[ "$TERM_OF" -eq 0 ] || FROZEN_SLOT=${FROZEN_SLOT}_$TERM_OF
}

# Set HOST_STATE to the directory for this host's persistent state, outside the data directory.
find_host_state() { HOST_STATE=${FD_state_dir:-${HOME:-/}/.failoverd}; }

# Set SEEN_EPOCH to the highest epoch that this host has acted on. An unreadable file is an error,
# not epoch 0. Set SEEN_OWNER to the daemon that used that epoch, because two unrelated daemons can
# reach the same number.
read_epoch() {
	find_host_state
	EPOCH_FILE=$HOST_STATE/$SYSTEM_IDENTIFIER.epoch
	SEEN_EPOCH=0 SEEN_OWNER=''
	read_epoch_in "$EPOCH_FILE"
	read_epoch_in "$HOST_STATE.$SYSTEM_IDENTIFIER.epoch"
}

# On a full disk, earlier releases wrote a symbolic link, in the state directory or next to it.
read_epoch_in() {
	epoch='' owner=''
	if [ -L "$1" ]; then
		epoch=$(readlink "$1")
		owner=${epoch#*,} epoch=${epoch%%,*}
	elif [ -e "$1" ]; then
		{ { read -r epoch owner && [ "$epoch$owner" = 0 ] && read -r owner; } <"$1"; } 2>/dev/null
	else
		return 0
	fi
	is_number "$epoch" || cannot "$1 is not readable or does not contain a number"
	[ "$epoch" -ge "$SEEN_EPOCH" ] || return 0
	if [ "$epoch" -gt "$SEEN_EPOCH" ] || ! outranks "$SEEN_OWNER" "$owner"; then
		SEEN_EPOCH=$epoch SEEN_OWNER=$owner
	fi
}

# take_epoch [COMMAND]: refuse an older epoch, or an older term of the same epoch. Store a newer one
# durably outside the data directory. COMMAND runs concurrently with the disk write. Any daemon may
# use epoch 0, until one claims it.
take_epoch() {
	is_number "$FD_epoch" || finish "$EXIT_STALE_EPOCH" stale_epoch "internal error: the daemon's request has no incident number"
	read_epoch
	[ "$FD_epoch" -ge "$SEEN_EPOCH" ] ||
		finish "$EXIT_STALE_EPOCH" stale_epoch "another failoverd has since acted on this host (incident $SEEN_EPOCH; this is incident $FD_epoch)"
	if [ "$FD_epoch" -eq "$SEEN_EPOCH" ] && ! claims_epoch && ! outranks "$FD_owner" "$SEEN_OWNER"; then
		[ -z "$SEEN_OWNER" ] || [ "$SEEN_OWNER" = "$FD_owner" ] ||
			finish "$EXIT_STALE_EPOCH" stale_epoch "another failoverd has already acted on this host in incident $FD_epoch"
		"$@"
		return 0
	fi
	# In the stored format, the owner of epoch 0 is on a line of its own.
	if [ "$FD_epoch" -eq 0 ]; then epoch_text=0$LINE_END$FD_owner; else epoch_text="$FD_epoch $FD_owner"; fi
	{
		{ [ -d "$HOST_STATE" ] || mkdir -p "$HOST_STATE"; } && printf '%s\n' "$epoch_text" >"$EPOCH_FILE.new" &&
			put_in_place "$EPOCH_FILE.new" "$EPOCH_FILE" "$HOST_STATE/.."
	} 2>/dev/null &
	keeps=$!
	"$@"
	wait "$keeps" || replace_with_spare "$HOST_STATE/spares" "$EPOCH_FILE" "$epoch_text$LINE_END" ||
		cannot "$(unwritten "$EPOCH_FILE")"
}

claims_epoch() { [ "$FD_claim" = yes ] && [ -z "$SEEN_OWNER" ]; }

# may_act [COMMAND]: exit unless the action is allowed. COMMAND is passed to take_epoch.
may_act() {
	need sync mkdir mv rm chown date sleep kill
	check_identity
	take_lock
	check_expiry
	take_epoch "$@"
	return_configuration
}
