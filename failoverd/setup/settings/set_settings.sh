# The host's part of `failoverd set`. This file is not part of the host program, so the daemon's key
# cannot run it. It is sent in front of that program, whose functions it uses, and runs as the owner
# of the data directory.
#
# FD_changed           the names of the settings, in lower case
# FD_secret_settings   a configuration line for each of them that is not reset
# FD_hidden            a pattern for those of the names whose values the server must not log
# FD_session_libraries the new libraries that each session would load

# shellcheck disable=SC2034 # reload_muted reads it
NEW_SECRETS=$FD_hidden

# Set BEFORE and AFTER to the arguments for write_settings that undo and make the change.
prepare_change() {
	need base64 cut flock
	check_identity
	find_work
	# A rewind sets the node's own file aside, and later puts it back.
	{ ! rejoin_runs && [ ! -e "$WORK/saved/postgresql.auto.conf" ]; } || not_done rejoining "its rejoin has not finished"
	pattern=$(printf '%s' "$FD_changed" | sed 's/\./\\./g; s/ /|/g')
	entries=$(grep -a -s -i -E "^[[:space:]]*($pattern)[[:space:]=]" "$DATA/postgresql.auto.conf" |
		sed -E 's/^[[:space:]]*([^[:space:]=]+)[[:space:]]*=?[[:space:]]*/\1 = /')
	BEFORE=$(printf '%s' "$FD_changed" | tr ' ' '\n')$LINE_END$entries
	AFTER=$(printf '%s\n' "$BEFORE" | cut -d ' ' -f 1)$LINE_END$FD_secret_settings
}

# value_in DIRECTORY NAME: print the value that a start would use with that directory's
# postgresql.auto.conf. Fail if the configuration is invalid.
value_in() {
	IFS=$LINE_END
	# shellcheck disable=SC2086 # one option per line
	set -- -C "$2" $START_OPTIONS -D "$CONFIG_DIR" -c config_file="$CONFIG_FILE" -c data_directory="$1"
	unset IFS
	run_postgres 10 "$FD_bin_dir/postgres" "$@"
}

# say_value KEY DIRECTORY NAME: report a value in base64, unless no file defines that custom setting.
say_value() {
	ENCODED=$(value_in "$2" "$3" 2>/dev/null) || return 0
	ENCODED=$(printf '%s' "$ENCODED" | base64 | tr -d '\n')
	say "$1" "$3 $ENCODED"
}

# Report what only the running server knows: its settings, and how much of each limit it uses.
# Logical slots are reported only before version 19, where they depend on wal_level.
say_running() {
	output=$(printf '%s\n' "select 'running=' || json_build_array(lower(name), vartype, coalesce(unit, ''), context, source,
		  case when context = 'postmaster' then encode(textsend(setting), 'hex') else '' end)
		  from pg_settings where lower(name) = any(string_to_array('$FD_changed', ' ')) or name like 'max\\_%';
		select 'used=max_replication_slots ' || count(*) from pg_replication_slots where not temporary
		union all select 'used=max_prepared_transactions ' || count(*) from pg_prepared_xacts
		union all select 'used=max_wal_senders ' || count(*) from pg_stat_replication
		union all select 'connections=' || count(*) + current_setting('superuser_reserved_connections')::int
		  from pg_stat_activity where backend_type = 'client backend'
		union all select 'synchronous=' || current_setting('synchronous_standby_names') where not pg_is_in_recovery()
		union all select 'receivers=' || count(*) from pg_stat_replication where sync_state in ('sync', 'quorum')
		union all select 'logical_slot=' || slot_name from pg_replication_slots
		 where slot_type = 'logical' and current_setting('effective_wal_level', true) is null;" | sql) || {
		say not_running "$(complaint "$output")"
		return 1
	}
	printf '%s\n' "$output"
}

# try_new_start DIRECTORY: report why a start with that postgresql.auto.conf would fail.
try_new_start() {
	# shellcheck disable=SC2034 # say_trial_start reads it
	TRIAL_SETTINGS=$1/postgresql.auto.conf NEXT_SETTINGS="hba_error=${LINE_END}in_recovery=true"
	for name in ssl_cert_file ssl_key_file ssl_ca_file ssl_crl_file ssl_crl_dir ssl_dh_params_file huge_pages port \
		unix_socket_directories logging_collector log_directory listen_addresses ssl_sni; do
		NEXT_SETTINGS=$NEXT_SETTINGS$LINE_END$name=$(value_in "$1" "$name" 2>/dev/null)
	done
	[ -z "$(value_in "$1" ssl_passphrase_command)" ] || NEXT_SETTINGS=$NEXT_SETTINGS${LINE_END}ssl_passphrase_command=true
	say_later_start_problems
	# Before version 15, the trial does not show how much memory the server needs.
	blocks=$(value_in "$1" shared_buffers) && say_memory_problem "$((blocks / 128))"
	repeat_trial say_trial_start
}

# Refuse values that a preloaded library rejects, and libraries that sessions could not load. The
# first only causes a warning, which say_trial_start does not see.
try_new_libraries() {
	case $FD_changed in *.*)
		repeat_trial load_libraries
		for name in $FD_changed; do
			warning=$(printf '%s\n' "$TRIAL" | grep '^WARNING' | grep -m 1 -i -F "\"$name\"") && not_done refused "${warning#*:  }"
		done
		;;
	esac
	[ -n "$FD_session_libraries" ] || return 0
	repeat_trial load_libraries -c "shared_preload_libraries=$FD_session_libraries"
	case $TRIAL in *'no socket created for listening'*) ;; *) not_done refused "no session could start: $(trial_error)" ;; esac
}

load_libraries() {
	prepare_trial_postmaster &&
		run_trial_postmaster "$@" -D "$CONFIG_DIR" -c config_file="$CONFIG_FILE" -c shared_buffers=1MB -c huge_pages=off -c ssl=off
}

# repeat_trial COMMAND...: retry a trial postmaster, whose short timeout a busy host can exceed.
repeat_trial() {
	for _ in 1 2 3; do
		for file in global base pg_notify pg_dynshmem failoverd-trial postmaster.pid; do rm -rf "${SCRATCH:?}/$file"; done
		! "$@" || return 0
	done
	not_done refused "a trial start with the new values gave no result"
}

# Succeed if writing the change would do nothing: the file has it, and a running server has read it.
is_applied() {
	[ "$(printf '%s\n' "$entries" | sort)" = "$(printf '%s\n' "$FD_secret_settings" | sort)" ] || return 1
	scan
	find_postmaster || return 0
	modified=$(stat -L -c %y "$DATA/postgresql.auto.conf" 2>/dev/null) || return 1
	[ "$(echo "select pg_conf_load_time() >= '$modified' and not exists ($(rejected_settings))" | sql)" = t ]
}

# Print a query for the changed settings that the server has not accepted. A setting that needs a
# restart has an error in pg_file_settings until then.
rejected_settings() {
	echo "select from pg_file_settings f join pg_settings s on lower(s.name) = lower(f.name)
		where lower(s.name) = any(string_to_array('$FD_changed', ' ')) and error is not null and context <> 'postmaster'"
}

# Validate the change on a copy of postgresql.auto.conf, and report its effect. Changes nothing.
verb_try_settings() {
	prepare_change
	find_configuration
	make_scratch || not_done refused "no file can be created in /tmp"
	obstacle=$(why_settings_are_unwritable)
	[ -z "$obstacle" ] || not_done refused "postgresql.auto.conf cannot be replaced ($obstacle)"
	new=$SCRATCH/new
	{ mkdir "$new" && { [ ! -e "$DATA/postgresql.auto.conf" ] || cp "$DATA/postgresql.auto.conf" "$new/"; } &&
		write_settings "$AFTER" "$new"; } || not_done refused "no file can be written in $SCRATCH"
	errors=$(value_in "$new" port 2>&1 >/dev/null) || not_done refused "$(printf '%s\n' "$errors" | grep -v 'contains errors' |
		sed -E "s/^.*[A-Z]:  //; s, in file \"$new/[^\"]*\" line [0-9]+,," | tr '\n' ';' | sed 's/;$//; s/;/; /g')"
	try_new_start "$new"
	try_new_libraries
	is_running=yes
	say_running || is_running=no
	for name in $FD_changed; do
		say_value old "$DATA" "$name"
		say_value new "$new" "$name"
		# These name objects in the catalog, which a postmaster cannot look up.
		case $is_running:$name in yes:default_table* | yes:default_text_search_config)
			query refused "select set_config('$name', convert_from(decode('$ENCODED', 'base64'), 'UTF8'), true)"
			;;
		esac
	done
	case " $FD_changed " in *' ssl_cert_file '*)
		say certificate "$(cd "$DATA" && head -c 100000 -- "$(value_in "$new" ssl_cert_file)" 2>/dev/null |
			sed -n '/END CERTIFICATE/q; /BEGIN CERTIFICATE/,${/BEGIN/!p;}' | tr -d '\r\n')"
		;;
	esac
	for name in $STANDBY_LIMITS; do say_value new "$new" "${name%:*}"; done
	! is_applied || say applied yes
	finish 0 tried ""
}

# Hold the lock of failoverd's actions only while writing, so that a failover never waits for `set`.
write_locked() { (exec 9<"$DATA" && lock_within "$1" 9 && write_settings "$2"); }

# A server that accepts no session must reload too.
reload_postmaster() { reload_unlocked 10 >/dev/null || kill_one HUP "$POSTMASTER"; }

reload_if_running() {
	scan
	! find_postmaster || reload_postmaster
}

# Reload a running server, and exit unless a new session shows that it has accepted the change.
reload_and_verify() {
	scan
	find_postmaster || return 0
	written_at=$(echo 'select extract(epoch from now())' | sql)
	was_reached=$?
	reload_postmaster
	[ "$was_reached" = 0 ] || not_done unverified "$(complaint "$written_at")"
	for pause_s in 0 0.1 0.2 0.7 1 1 2; do
		sleep "$pause_s"
		query unverified "select extract(epoch from pg_conf_load_time()) >= $written_at and not exists ($(rejected_settings))"
		[ "$output" != t ] || return 0
	done
	not_done unverified "the server has not applied it. For the cause, see its log and pg_file_settings"
}

# Write the change, and keep it only if the line `commit` arrives on descriptor 3 within FD_seconds.
# The change is therefore undone if the command is killed or the connection is lost.
verb_write_settings() {
	trap '' HUP INT PIPE TERM
	find_data_dir
	exec 8<"$DATA/global"
	lock_within 1 8 || not_done refused "another failoverd set is in progress"
	prepare_change
	if write_locked 5 "$AFTER"; then
		say written yes
		decision=$(timeout -k 1 "$FD_seconds" head -n 1 <&3)
		[ "$decision" != commit ] || { reload_and_verify; finish 0 committed ""; }
	else
		written_before=$BEFORE
		prepare_change
		[ "$BEFORE" != "$written_before" ] || not_done refused "postgresql.auto.conf cannot be written"
		BEFORE=$written_before
	fi
	write_locked 60 "$BEFORE" || not_done kept "postgresql.auto.conf cannot be written"
	reload_if_running # someone may have reloaded the new values in the meantime
	not_done undone "the change was undone"
}
