# Statements go through standard input, where other users cannot see them. If $passfile is set, the
# step first writes the line $secret to it.
is_done() {
	[ -z "${passfile-}" ] || echo "$password_sum  $passfile" | as_owner sha256sum -c >/dev/null 2>&1 || return 1
	[ "$(printf '%s\n' "$query" | sql 2>/dev/null)" = t ]
}

act() {
	[ -z "${passfile-}" ] || printf '%s\n' "$secret" | write_as as_owner replace_file "$passfile" 600
	run_statements "$statements"
	case $statements in *'alter system set'*) await_reload "$query" ;; esac
}

take_back() { run_statements "$opposite"; }

# The statements can also be pasted into psql, so they may end with a plain reload.
run_statements() {
	printf '%s\n' "${1%'select pg_reload_conf()'*}" | run_sql
	case $1 in *'select pg_reload_conf()'*) reload_server ;; esac
}

# Succeed if the query $gone shows that nothing is left to undo. A server that is not running cannot
# be asked, but a setting can be removed from its file, as the line $auto_conf_line.
is_gone() {
	answer=$(sql -c "${gone:-select false}" 2>/dev/null) && { [ "$answer" = t ]; return; }
	if [ -z "${auto_conf_line-}" ]; then
		echo "PostgreSQL does not accept connections on this host. Start it, then try again" >&2
		exit 1
	fi
	file=$data_dir/postgresql.auto.conf
	[ ! -e "$file" ] || edit_file "$file" "/^$auto_conf_line\$/d" || exit 1
}
