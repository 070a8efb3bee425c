# Loads a pg_hba.conf that was written after the server's last reload. A time in the future means
# that the clock was set back, and says nothing.
is_done() {
	[ "$(sql -c "select change <= pg_conf_load_time() or change > now() from pg_stat_file(current_setting('hba_file'))")" = t ]
}

act() { sql -c 'select pg_reload_conf()' >/dev/null; }
