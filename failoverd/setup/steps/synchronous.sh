# Removes the synchronous_standby_names that failoverd wrote to $path, which is postgresql.auto.conf.
# The server need not run. Only the daemon writes the setting, so this step is only ever undone.
take_back() {
	# A value in another file would apply again, and may name this very node. Mask it.
	is_up=yes mask="synchronous_standby_names = ''"
	others=$(sql -c "select count(*) from pg_file_settings where name = 'synchronous_standby_names' and setting <> ''
		and sourcefile not like '%/postgresql.auto.conf'" 2>/dev/null) || is_up=
	[ "$others" != 0 ] || mask=
	edit_file "$path" '/^[[:space:]]*synchronous_standby_names[[:space:]=]/d' "$mask"
	if [ -n "$is_up" ]; then
		reload_server
		await_reload "select current_setting('synchronous_standby_names') = ''"
	else
		# A server that has no free connection slot still reloads.
		! is_running "$data_dir" || as_owner "$bin_dir/pg_ctl" reload -D "$data_dir" >/dev/null 2>&1 || :
	fi
}
