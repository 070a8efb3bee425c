# Detach a standby, and put it back. The slot name is the mark of a frozen standby.

# stands_still SECONDS...: the position once nothing arrives any more, after so many looks.
stands_still() {
	waiting="exists (select from pg_stat_wal_receiver)
		or current_setting('primary_conninfo') <> '' or current_setting('primary_slot_name') <> '$FROZEN_SLOT'"
	echo "select $waiting as waiting \\gset"
	# A session reads new settings between its statements only, so no loop on the server will do.
	for pause in "$@"; do
		printf '%s\n' '\if :waiting' "select pg_sleep($pause);" "select $waiting as waiting \\gset" '\endif'
	done
	echo "select 'position=' || greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
		where not :'waiting'::bool;"
}

# The startup process ends the receiver, but not while replay is paused or delayed.
end_receiver() {
	title=$(tr '\0' ' ' <"/proc/$1/cmdline" 2>/dev/null) || return 0
	case $title in 'postgres: '*walreceiver*) kill_one TERM "$1" ;; esac
}

# What was archived goes on arriving by restore_command: it was committed, and whoever takes over needs it.
verb_freeze() {
	may_act
	name_frozen_slot
	case $CONTROL_STATE in 'in archive recovery') ;; *) not_done not_frozen "it is not in recovery" ;; esac
	NEW_SETTINGS="primary_slot_name = '$FROZEN_SLOT'
primary_conninfo = ''
max_standby_archive_delay = '0'
max_standby_streaming_delay = '0'"
	# Before it is detached: after that nobody tells from which timeline it received.
	RELOAD="select 'timeline=' || greatest((select received_tli from pg_stat_wal_receiver),
			(select timeline_id from pg_control_checkpoint()),
			(select min_recovery_end_timeline from pg_control_recovery()),
			(select ('x' || substr(max(name collate \"C\"), 1, 8))::bit(32)::int from pg_ls_dir('pg_wal') as name
			  where name ~ '^[0-9A-F]{24}\$')) where pg_is_in_recovery();
		$RELOAD"
	told=$(reload stands_still 0.002 0.005 0.01 0.02 0.02 0.02 0.02 0.05 0.05) ||
		not_done not_frozen "$(complaint "$told")"
	case $told in
	unwritten) not_done not_frozen "postgresql.auto.conf cannot be written" ;;
	timeline=*position=*) ;;
	timeline=*)
		scan
		each_process end_receiver
		said=$(stands_still 0.01 0.02 0.05 0.05 0.1 0.1 0.1 0.1 0.1 0.2 0.2 0.2 0.2 0.2 0.4 0.4 0.4 | sql) ||
			not_done not_frozen "$(complaint "$said")"
		[ -n "$said" ] || not_done not_frozen "its WAL receiver did not stop within 3 s"
		told=$told$LINE_END$said
		;;
	*) not_done not_frozen "it is not in recovery" ;;
	esac
	printf '%s\n' "$told"
	say_boot
	finish 0 frozen ""
}

# restored SETTING: its line, as it was before; fails where its old value was not given. A line break would
# end the value there.
restored() {
	eval "unset=\${FD_restore_${1}_unset-} given=\${FD_restore_${1}_b64+yes} value=\${FD_restore_${1}_b64-}"
	if [ "$unset" = yes ]; then
		echo "$1"
	elif [ "$given" = yes ]; then
		value=$(printf '%s' "$value" | base64 -d 2>/dev/null) || return 1
		case $value in *"$LINE_END"*) return 1 ;; esac
		set_to "$1" "$value"
	else
		return 1
	fi
}

# An older epoch's freeze is undone, too; a newer one's is safe, since this host keeps the epoch.
verb_thaw() {
	need base64
	may_act
	is_frozen || finish 0 not_frozen ""
	lines=$(
		restored primary_conninfo && restored max_standby_archive_delay && restored max_standby_streaming_delay &&
			restored primary_slot_name
	) || cannot "the settings to put back are not all given"
	write_settings "$lines" || not_done not_thawed "postgresql.auto.conf cannot be written"
	said=$(reload true) || not_done not_thawed "$(complaint "$said")"
	finish 0 thawed ""
}
