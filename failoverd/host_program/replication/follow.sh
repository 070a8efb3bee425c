# Manage a standby's upstream: read its current settings, create its slots on the upstream, and
# point it at a new one. Like all changes to a standby, this runs as the owner over the local
# socket.

# Report primary_conninfo and primary_slot_name. Changes nothing. The saved_below_* values apply
# when postgresql.auto.conf lacks the setting. Each is the last entry in postgresql.conf and its
# includes, or the active value if those files cannot be parsed to the end.
verb_upstream() {
	check_identity
	need base64
	query not_read "select 'in_recovery=' || pg_is_in_recovery();
			select 'restores_after=' || greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0'
			 where pg_is_in_recovery() and current_setting('restore_command') <> '';
			select 'saved_below_' || name || '_b64=' ||
			       translate(encode(decode(replace(setting, '\\', '\\\\'), 'escape'), 'base64'), chr(10), '')
			  from (select distinct on (name) name, setting
			          from (select name, setting, sourcefile, seqno from pg_file_settings
			                union all select name, setting, sourcefile, 0 from pg_settings) as said
			         where name in ('primary_conninfo', 'primary_slot_name') and setting is not null
			           and sourcefile not like '%/postgresql.auto.conf'
			         order by name, seqno desc) as below;"
	printf '%s\n' "$output"
	! is_frozen || say frozen yes
	for name in primary_conninfo primary_slot_name; do
		! read_own_setting "$name" || say "saved_${name}_b64" "$(printf '%s' "$OWN_SETTING" | base64 | tr -d '\n')"
	done
	read_boot
	say_boot
	finish 0 read ""
}

# Create the physical slots in FD_slots that do not exist yet, and replace invalidated ones. They
# reserve WAL immediately. Those in FD_inherited also get the WAL that was retained for consumers.
verb_slots() {
	may_act
	query not_made "select pg_drop_replication_slot(slot_name) from pg_replication_slots
			 where slot_type = 'physical' and not active and wal_status = 'lost' and slot_name = any(string_to_array('$FD_slots', ' '));
			select 'slot=' || slot_name || ' there' from pg_replication_slots
			 where slot_name = any(string_to_array('$FD_slots', ' '));
			$(inherit_retained_wal)
			select 'slot=' || slot_name || ' made' from (
			  select (pg_create_physical_replication_slot(name, true)).slot_name
			    from unnest(string_to_array('$FD_slots', ' ')) as wanted(name)
			   where not exists (select from pg_replication_slots s where s.slot_name = name)) as made;"
	! is_frozen || printf '%s\n' "$output" | while read -r slot origin; do
		[ "$origin" != made ] || true >>"$DATA/pg_replslot/${slot#slot=}/$FOR_PROMOTION"
	done
	printf '%s\n' "$output" | grep '^slot='
	finish 0 made ""
}

# This empty file marks a slot that was created on a frozen standby. PostgreSQL removes it with the slot.
FOR_PROMOTION=failoverd.for_promotion

# Drop those slots if the standby was not promoted after all, because they would retain WAL for ever.
release_promotion_slots() { each_entry "$DATA/pg_replslot" release_if_marked; }

release_if_marked() {
	[ -e "$1/$FOR_PROMOTION" ] || return 0
	echo "select pg_drop_replication_slot(slot_name) from pg_replication_slots
		where slot_name = '${1##*/}' and pg_is_in_recovery() and not active" | sql 3 >/dev/null && rm -f "$1/$FOR_PROMOTION"
}

# Drop the physical slots in FD_slots that are not in use.
verb_drop_slots() {
	may_act
	query not_dropped "select 'dropped=' || slot_name || pg_drop_replication_slot(slot_name) from pg_replication_slots
			 where slot_type = 'physical' and not active and slot_name = any(string_to_array('$FD_slots', ' '));"
	printf '%s\n' "$output" | grep '^dropped='
	finish 0 dropped ""
}

# Point the standby at a new upstream. The settings may contain a password and arrive as restore_*
# arguments, as for `thaw`. Delay settings that are not given stay unchanged.
verb_follow() {
	need base64
	may_act
	query not_told 'select pg_is_in_recovery()'
	[ "$output" = t ] || not_done not_told "the server is not in recovery"
	# A reload logs a changed primary_conninfo, so its last option, the password, moves to a file.
	password_to_file=''
	! store_password || password_to_file="s, password=.*, passfile=$PASSFILE',"
	lines=$(
		conninfo_line=$(restored primary_conninfo) || exit 1
		printf '%s\n' "$conninfo_line" | sed "$password_to_file" || exit 1
		restored primary_slot_name || exit 1
		restored max_standby_archive_delay
		restored max_standby_streaming_delay
		true
	) || cannot "the request names no server to replicate from"
	write_settings "$lines" || not_done not_told "$(unwritten "$DATA/postgresql.auto.conf")"
	output=$(reload true) || not_done not_told "$(complaint "$output")"
	release_promotion_slots
	remove_placeholders
	finish 0 told ""
}

# Set synchronous_standby_names on a primary, or on a standby that is about to be promoted.
verb_synchronous() {
	need base64
	may_act
	names=$(printf '%s' "$FD_names_b64" | base64 -d 2>/dev/null) || cannot "internal error: the daemon's request has no value for synchronous_standby_names"
	find_free_connection
	before=synchronous_standby_names
	! read_own_setting "$before" || before=$(set_to "$before" "$OWN_SETTING")
	write_settings "$(set_to synchronous_standby_names "$names")" ||
		not_done not_set "$(unwritten "$DATA/postgresql.auto.conf")"
	output=$(reload echo "select error from pg_file_settings where name = 'synchronous_standby_names' and error is not null") ||
		not_done not_set "$(complaint "$output")"
	[ -z "$output" ] || {
		write_settings "$before"
		not_done not_set "$names: $output"
	}
	[ -z "$names" ] || printf '%s\n' "$PROMPT_REPLIES" | sql 2 >/dev/null || :
	finish 0 set ""
}

# Before version 19, a WAL sender releases the commits that a new setting allows only when its receiver
# replies, which new WAL prompts. The daemon's polls do the same, but may have no session on a full
# server. The pause lets the WAL senders reload.
PROMPT_REPLIES="set synchronous_commit = local;
select pg_sleep(0.2), pg_logical_emit_message(true, 'failoverd', 'write check')
 where exists (select from pg_stat_get_activity(null) where wait_event = 'SyncRep');"

# An empty synchronous_standby_names takes effect when the checkpointer reads it, which it does not do
# during an immediate or late checkpoint, or a sync phase. Until then, a session that outlives this
# program ends each wait. The commit succeeds with a warning that it may not have been replicated.
# Source: SyncRepWaitForLSN in src/backend/replication/syncrep.c.
verb_release_commits() {
	need setsid
	may_act
	find_free_connection
	exec 9<&-
	printf '%s\n' "$SET_SESSION" "$END_WAITS" | run_psql 'exec setsid' 0 -f - >/dev/null 2>&1 &
	finish 0 asked ""
}

# The first pause is enough for a checkpointer that is not busy. The setting is read from the files,
# which have a new value before any commit waits for it. Two such sessions would signal a commit twice.
END_WAITS="do \$\$ declare waits int; begin
  perform pg_sleep(0.5);
  if not pg_try_advisory_lock(hashtext('failoverd: release commits')) then return; end if;
  while (select setting = '' from pg_file_settings where name = 'synchronous_standby_names'
          order by seqno desc limit 1) loop
    select count(pg_cancel_backend(pid)) into waits from pg_stat_get_activity(null) where wait_event = 'SyncRep';
    exit when waits = 0 and exists (select from pg_stat_get_activity(null)
                                     where wait_event in ('CheckpointerMain', 'CheckpointWriteDelay'));
    commit;
    perform pg_sleep(0.05);
  end loop;
end \$\$;"

# Begin a new WAL segment, unless the server has already left the one in which it was promoted. It
# forgets that position when it restarts.
verb_switch_wal() {
	may_act
	exec 9<&-
	output=$(echo "select pg_switch_wal() from pg_control_init()
		where div(pg_current_wal_lsn() - '0/0', bytes_per_wal_segment) =
		      div(coalesce(pg_last_wal_replay_lsn(), pg_current_wal_lsn()) - '0/0', bytes_per_wal_segment)" | sql) ||
		not_done not_switched "$(complaint "$output")"
	finish 0 switched ""
}

# Request a checkpoint without waiting for it. It continues after this program exits.
verb_checkpoint() {
	need setsid
	may_act
	exec 9<&-
	# While a function runs, dash keeps copies of what it has redirected, so no shell may stay behind.
	printf '%s\ncheckpoint;\n' "$SET_SESSION" | run_psql 'exec setsid' 0 -f - >/dev/null 2>&1 &
	finish 0 asked ""
}
