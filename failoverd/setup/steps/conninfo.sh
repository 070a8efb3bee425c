# Sets primary_conninfo to $conninfo, unless it has changed since its checksum was $old_sum. A reload
# logs the value, so its password is in $passfile, as the line $secret. That file replaces
# $earlier_passfile. $setting is the line for postgresql.auto.conf, and $query tells whether it applies.
#
# With $tries, a streaming standby first tries the new login. If that fails, it takes the one that
# the variables role_* describe.
is_done() {
	[ -z "$password_sum" ] || echo "$password_sum  $passfile" | as_owner sha256sum -c >/dev/null 2>&1 || return 1
	[ ! -e "$earlier_passfile" ] && [ "$(printf '%s\n' "$query" | sql 2>/dev/null)" = t ]
}

STREAMS="select exists (select from pg_stat_wal_receiver where status = 'streaming')"

# Print the commands that export what libpq reads from the server's environment.
print_environment() {
	as_owner cat "/proc/$(as_owner sed -n 1p "$data_dir/postmaster.pid")/environ" 2>/dev/null | tr '\n\0' ' \n' |
		sed -n -E "s/'/'\\\\''/g; s/^(PG[A-Z]+|HOME)=(.*)/export \\1='\\2'/p"
}

draft_passfile() {
	[ -n "$secret" ] || return 0
	(umask 077 && write_as as_owner create_directory "${passfile%/*}")
	printf '%s\n' "$secret" | write_as as_owner write_draft "$passfile" 600
}

# logs_in OPTIONS: try $conninfo as the WAL receiver would, with the draft of the password file.
logs_in() {
	draft_passfile
	# shellcheck disable=SC2016 # for the inner shell
	complaint=$({ print_environment && echo 'cd "$1" && exec "$2" -XAtw -d "$3" -c "SHOW ssl"'; } |
		as_owner env -u PGOPTIONS "HOME=$(getent passwd "$owner" | cut -d : -f 6)" sh -s -- "$data_dir" "$bin_dir/psql" \
			"$conninfo ${secret:+passfile=${passfile#"$data_dir/"}.new} application_name='failoverd rehearsal' connect_timeout=5 $1" 2>&1)
}

# The role's rules may be new, and also admit it to a database, for which no WAL sender must be free.
choose_login() {
	is_streaming=$(sql -c "$STREAMS")
	! logs_in 'replication=true' || return 0
	if [ -n "$role_conninfo" ]; then
		conninfo=$role_conninfo setting=$role_setting query=$role_query secret=$role_secret
		for pause in 0 1 2; do
			[ "$is_streaming" = t ] || return 0
			sleep "$pause"
			! logs_in '' || return 0
		done
	fi
	rm -f "$passfile.new"
	echo "primary_conninfo was left unchanged, because the verified login fails: $complaint" >&2
	exit 1
}

change_setting() {
	[ "$(sql -c "select encode(sha256(textsend(current_setting('primary_conninfo'))), 'hex')")" = "$old_sum" ] || {
		echo "primary_conninfo has changed while setup was running" >&2
		exit 1
	}
	receiver=$(sql -c "select pid from pg_stat_wal_receiver where status = 'streaming'")
	write_setting "$setting"
	reload_server
	await_reload "$query"
	# A standby that delays or pauses its replay keeps its connection for now.
	for pause in ${receiver:+0.1 0.2 0.7 1 1}; do
		sleep "$pause"
		[ "$(sql -c "$STREAMS and not exists (select from pg_stat_wal_receiver where pid = $receiver)")" != t ] || break
	done
}

act() {
	[ -n "$secret" ] || [ -z "$moves_passfile" ] || secret=$(as_owner cat "$earlier_passfile")
	if [ -n "$secret" ] && print_environment | grep -q '^export PGPASSWORD=' && [ -n "$had_password" ]; then
		echo "PGPASSWORD in the server's environment would override the password file. Remove it, and restart the server" >&2
		exit 1
	fi
	[ -z "$tries" ] || choose_login
	draft_passfile
	[ -z "$secret" ] || write_as as_owner put_in_place "$passfile.new" "$passfile"
	[ "$(printf '%s\n' "$query" | sql)" = t ] || change_setting
	write_as as_owner remove_files "$earlier_passfile"
}
