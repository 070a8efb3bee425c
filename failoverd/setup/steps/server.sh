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

# Restrict search_path, so that functions and operators of ordinary users never run as superuser.
sql() { PGOPTIONS='-c search_path=pg_catalog,pg_temp -c client_min_messages=error' run_sql "$@"; }

# Keep the database's search_path, which event triggers may need. The grants use qualified names.
run_sql() {
	PGOPTIONS="${PGOPTIONS-} ${session_options-}" as_owner "$bin_dir/psql" -XAtq -v ON_ERROR_STOP=1 -v SHOW_CONTEXT=never -h "$socket_dir" -p "$port" -U "$superuser" -d postgres "$@"
}
