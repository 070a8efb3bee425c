# Loads the rules if one of their $files was written after the server's last reload. A time in the future
# means that the clock was set back, and says nothing. pg_stat_file would omit the fraction of a second.
is_done() {
	changed=$(printf '%s\n' "$files" | while IFS= read -r file; do stat -L -c %z "$file" || exit; done) &&
		[ "$(sql -c "select bool_and(t::timestamptz not between pg_conf_load_time() and now())
			from unnest(string_to_array('$changed', chr(10))) t")" = t ]
}

act() { reload_server; }
