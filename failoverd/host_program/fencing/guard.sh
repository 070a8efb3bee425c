# The guard is a standby.signal file, which makes the server start read-only, plus our marker file
# failoverd.guard. The marker is created first and removed last, so a standby.signal without it is
# never ours. The guard is on disk before any process is stopped.
#
# lay_guard [COMMAND]: create the guard. COMMAND runs once the files exist, while they are synced.
lay_guard() {
	look=${1-:}
	read_guard
	case $GUARD in
	foreign) finish "$EXIT_FOREIGN_GUARD" foreign_guard "the server is a standby: $DATA has a standby.signal that failoverd did not create" ;;
	none) GUARD_LAID_AT='' GUARD_LAID_AT_UPTIME='' GUARD_BOOT_ID=$BOOT_ID ;;
	esac
	if [ "$GUARD" != ours ] || [ "$GUARD_EPOCH/$GUARD_INCIDENT" != "$FD_epoch/$FD_incident" ]; then
		write_marker && create_standby_signal || return 1
		[ "$ME" != 0 ] || chown -h "$OWNER:$GROUP" "$DATA/failoverd.guard" "$DATA/standby.signal" || return 1
	fi
	! may_be_set recovery_target_action || hold_at_target "$DATA" || return 1
	set -- "$DATA/standby.signal" "$DATA"
	[ -L "$DATA/failoverd.guard" ] || set -- "$DATA/failoverd.guard" "$@"
	sync "$@" &
	laid=$!
	"$look"
	wait "$laid" || return 1
	[ -n "$GUARD_LAID_AT" ] || note_laid
}

# hold_at_target DIRECTORY: set recovery_target_action to pause. Otherwise a recovery target left
# over from a point-in-time restore could promote the standby as soon as it receives WAL beyond that
# target. The line goes into postgresql.auto.conf, which is read last. It stays when the guard is
# removed, because a primary ignores it. Source: PostgreSQL documentation, "Recovery Target".
hold_at_target() {
	[ "$(configured recovery_target_action "$1")" != pause ] || return 0
	[ -e "$1/postgresql.auto.conf" ] || true >"$1/postgresql.auto.conf" || return 1
	[ "$ME" != 0 ] || chown "$OWNER:$GROUP" "$1/postgresql.auto.conf" || return 1
	[ -w "$1/postgresql.auto.conf" ] || {
		(write_settings "recovery_target_action = 'pause'" "$1")
		return
	}
	printf "\nrecovery_target_action = 'pause' # by failoverd: a standby is not to promote itself\n" \
		>>"$1/postgresql.auto.conf" && sync "$1/postgresql.auto.conf"
}

# Record when the guard was completed, because a server that starts after that time is known to be a
# standby. The time need not be durable: without it, that conclusion is simply not drawn.
note_laid() {
	[ "$GUARD_BOOT_ID" = "$BOOT_ID" ] || return 0
	read_boot
	GUARD_LAID_AT=$(date +%s) GUARD_LAID_AT_UPTIME=$UPTIME
	if [ -L "$DATA/failoverd.guard" ]; then
		write_marker || :
	else
		printf 'laid_at_uptime=%s\nlaid_at=%s\n' "$GUARD_LAID_AT_UPTIME" "$GUARD_LAID_AT" >>"$DATA/failoverd.guard" || :
	fi
}

write_marker() {
	marker="epoch=$FD_epoch${LINE_END}incident=$FD_incident${LINE_END}boot_id=$GUARD_BOOT_ID$LINE_END"
	[ -z "$GUARD_LAID_AT" ] || marker="${marker}laid_at_uptime=$GUARD_LAID_AT_UPTIME${LINE_END}laid_at=$GUARD_LAID_AT$LINE_END"
	{
		printf '%s' "$marker" >"$DATA/failoverd.guard.new" && sync "$DATA/failoverd.guard.new" &&
			mv -f "$DATA/failoverd.guard.new" "$DATA/failoverd.guard"
	} || replace_with_spare "$DATA/$DATA_SPARES_NAME" "$DATA/failoverd.guard" "$marker"
}

guard_or_finish() {
	lay_guard "$@" 2>/dev/null || not_done not_guarded "$(unwritten "$DATA/standby.signal"), so nothing was stopped"
}

verb_guard() {
	may_act
	guard_or_finish scan
	facts
	finish 0 guarded ""
}

# Remove the guard, but only if it is ours and no standby is running. A running standby may have
# become a legitimate one, and would then come up as a primary at its next start. With mode=fast,
# first stop a server that was started under this guard (by a unit with Restart=, for example),
# because it is meant to become the primary again.
verb_unguard() {
	may_act
	withdraw_handover
	read_guard
	case $GUARD in
	foreign) finish "$EXIT_FOREIGN_GUARD" foreign_guard "the standby.signal in $DATA was not created by failoverd" ;;
	none)
		rm -f "$DATA/failoverd.guard"
		finish 0 unguarded ""
		;;
	esac
	[ -z "$FD_incident" ] || [ "$GUARD_INCIDENT" = "$FD_incident" ] ||
		finish "$EXIT_FOREIGN_GUARD" foreign_guard "the server was fenced by another failover (incident $GUARD_INCIDENT)"
	scan
	if [ -n "$PROCESSES" ] && [ "$FD_mode" = fast ] && runs_under_guard; then
		stop_fast || not_done not_stopped "the restarted server did not stop"
	fi
	if [ -n "$PROCESSES" ]; then
		recovering=$(echo 'select pg_is_in_recovery()' | sql)
		[ "$recovering" = f ] ||
			finish "$EXIT_ALIVE" alive "the server is running as a standby and must be stopped first"
	fi
	{ rm -f "$DATA/standby.signal" && sync "$DATA" && rm -f "$DATA/failoverd.guard" && sync "$DATA"; } ||
		not_done not_unguarded "standby.signal could not be removed from $DATA"
	finish 0 unguarded ""
}
