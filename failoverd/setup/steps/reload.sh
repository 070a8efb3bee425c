# Loads a pg_hba.conf that was written after the server's last reload. A time in the future means
# that the clock was set back, and says nothing. pg_stat_file would omit the fraction of a second.
is_done() {
	changed=$(stat -L -c %z "$(sql -c 'show hba_file')") &&
		[ "$(sql -c "select timestamptz '$changed' not between pg_conf_load_time() and now()")" = t ]
}

act() { sql -c 'select pg_reload_conf()' >/dev/null; }
