# Run a command as the data directory's owner. Avoid a PAM session, because closing one can remove
# the server's shared memory. CentOS 7's setpriv lacks --init-groups, and BusyBox's cannot change
# the user at all.
as_owner() {
	if [ "$(id -un)" = "$owner" ]; then
		"$@"
	elif setpriv --help 2>&1 | grep -q -e --reuid; then
		setpriv --reuid="$(id -u "$owner")" --regid="$(id -g "$owner")" --groups="$(id -G "$owner" | tr ' ' ,)" -- "$@"
	else
		# shellcheck disable=SC2016 # for the inner shell
		su -s /bin/sh -c 'exec "$@"' -- "$owner" sh "$@"
	fi
}

# edit_file FILE SCRIPT [LINE]: as that owner, replace a file with the output of sed, and add LINE.
edit_file() {
	edited=$(as_owner sed "$2" "$1") &&
		printf '%s\n' "$edited" ${3:+"$3"} | write_as as_owner replace_file "$1"
}

# write_setting LINE: replace a setting in postgresql.auto.conf. ALTER SYSTEM may be disabled.
write_setting() { edit_file "$data_dir/postgresql.auto.conf" "/^[[:space:]]*${1%% *}[[:space:]=]/d" "$1"; }

# Restrict search_path, so that functions and operators of ordinary users never run as superuser.
sql() { PGOPTIONS='-c search_path=pg_catalog,pg_temp -c client_min_messages=error' run_sql "$@"; }

# Keep the database's search_path, which event triggers may need. The grants use qualified names.
run_sql() {
	PGOPTIONS="${PGOPTIONS-} ${session_options-} $(print_trigger_option)" as_owner "$bin_dir/psql" -XAtq -v ON_ERROR_STOP=1 -v SHOW_CONTEXT=never -h "$socket_dir" -p "$port" -U "$superuser" -d postgres "$@"
}

# Print the option that skips login event triggers, which exist from version 17. One that writes would
# wait for a synchronous standby. The grants wait for none, and their DDL must reach the triggers.
print_trigger_option() {
	case ${session_options-} in *synchronous_commit=*) return 0 ;; esac
	{ read -r server_major <"${data_dir-}/PG_VERSION" && [ "$server_major" -ge 17 ]; } 2>/dev/null || return 0
	printf '%s' '-c event_triggers=off'
}

# Reload, and keep a pending secret out of the log in the way that the host program's muted_reload.sh explains.
reload_server() {
	reload_unless_secret || return
	[ -z "$changes" ] || (exec 9<"$data_dir" && await_lock && reload_muted)
}

# Reload, or else set `changes` to what find_secret_changes has found.
reload_unless_secret() { changes=$({ find_secret_changes && printf '%s\n' 'select pg_reload_conf() \gset'; } | sql); }

# Take the lock of the daemon's actions, which remove the muting lines whenever they write a setting.
await_lock() {
	for pause in 0 0.1 0.2 0.7 1 1 2 5; do
		sleep "$pause"
		! flock -n 9 || return 0
	done
	echo "another failoverd action on $data_dir is in progress" >&2
	return 1
}

reload_muted() {
	reload_unless_secret || return # An action may have changed the values in the meantime.
	[ -n "$changes" ] || return 0
	drop_muting='/^LOG_min_messages /,/^log_MIN_messages /{/^LOG_min_messages /d;/^log_MIN_messages /d;/^restore_command /d;/^primary_conninfo /d;}'
	edit_file "$data_dir/postgresql.auto.conf" "$drop_muting" "$(printf '%s\n' "LOG_min_messages = 'panic'" "${changes#muted=}")" &&
		sql -c 'select pg_reload_conf()' >/dev/null && await_reload "$(find_secret_changes && echo 'select true')" &&
		edit_file "$data_dir/postgresql.auto.conf" "$drop_muting" && sql -c 'select pg_reload_conf()' >/dev/null
}

# await_reload QUERY: wait until the query is true. A reload is asynchronous, and reports no error.
await_reload() {
	for pause in 0 0.1 0.2 0.7 1 1 2 5; do
		sleep "$pause"
		[ "$(printf '%s\n' "$1" | sql 2>/dev/null)" != t ] || return 0
	done
	echo "PostgreSQL has not applied the setting. For the cause, see its log and pg_file_settings" >&2
	return 1
}

# is_running DIRECTORY: succeed if its server runs. After a power cut, the PID in postmaster.pid may
# belong to another process of the same user, which pg_ctl would take for the server.
is_running() (
	as_owner "$bin_dir/pg_ctl" status -D "$1" >/dev/null 2>&1 || exit 1
	# If anything cannot be read, the answer of pg_ctl stands.
	process=/proc/$(as_owner sed -n '1s/^-\{0,1\}//p' "$1/postmaster.pid" 2>/dev/null) || exit 0
	name=$(cat "$process/comm" 2>/dev/null) || exit 0
	case $name in postgres | postmaster) ;; *) exit 1 ;; esac
	cwd=$(stat -L -c %d:%i "$process/cwd" 2>/dev/null) && data=$(stat -L -c %d:%i "$1" 2>/dev/null) || exit 0
	[ "$cwd" = "$data" ]
)

# is_unused DIRECTORY: succeed if the cluster has no database, table or large object that initdb did not
# create. A running server is also asked for objects that have no file. NextOID cannot tell, because
# ANALYZE advances it. Source: src/include/access/transam.h, FirstNormalObjectId.
is_unused() (
	paths=$(cd "$1" && find base global pg_tblspc ! -name 2613 -o -size +0) || exit 1
	printf '%s\n' "$paths" | awk -F / '$NF + 0 >= 16384 || $NF == "2613" { exit 1 }' || exit 1
	is_running "$1" || exit 0
	data_dir=$1 port=$(sed -n 4p "$1/postmaster.pid") socket_dir=$(sed -n 5p "$1/postmaster.pid")
	for database in postgres template1; do
		[ "$(sql -d "$database" -c "select max(oid) < 16384 from (select oid from pg_roles union all select oid from pg_class
			union all select oid from pg_proc union all select oid from pg_namespace
			union all select oid from pg_largeobject_metadata) objects" 2>/dev/null)" = t ] || exit 1
	done
)
