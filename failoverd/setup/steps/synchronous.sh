# Removes the synchronous_standby_names that failoverd wrote to $path, which is postgresql.auto.conf.
# The server need not run. Only the daemon writes the setting, so this step is only ever undone.
take_back() {
	as_owner sed -i '/^[[:space:]]*synchronous_standby_names[[:space:]=]/d' "$path"
	# A value in postgresql.conf would now apply again, and may name this very node. Mask it.
	is_up=yes
	others=$(sql -c "select count(*) from pg_file_settings where name = 'synchronous_standby_names' and setting <> ''" 2>/dev/null) || is_up=
	# shellcheck disable=SC2016 # for the inner shell
	[ "$others" = 0 ] || printf '%s\n' "synchronous_standby_names = ''" | as_owner sh -c 'cat >>"$1"' sh "$path"
	as_owner sync "$path" "${path%/*}" 2>/dev/null || sync
	if [ -n "$is_up" ]; then
		sql -c 'select pg_reload_conf()' >/dev/null
	else
		# A server that has no free connection slot still reloads.
		as_owner "$bin_dir/pg_ctl" reload -D "$data_dir" >/dev/null 2>&1 || :
	fi
}
