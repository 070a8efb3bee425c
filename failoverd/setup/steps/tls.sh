# Turns on TLS with a reload. A certificate that the settings name is used as it is. Otherwise the
# server gets the certificate $content and its key $secret under PostgreSQL's default names, so that
# they travel with every copy of postgresql.auto.conf.
is_done() { [ "$(sql -c 'show ssl')" = on ]; }

are_readable() { (cd "$data_dir" && as_owner test -r "$1" && as_owner test -r "$2"); }

has_certificate() { are_readable "$(sql -c 'show ssl_cert_file')" "$(sql -c 'show ssl_key_file')"; }

install_certificate() {
	if ! are_readable server.crt server.key; then
		printf '%s' "$secret" | write_as as_owner write_draft "$data_dir/server.key" 600
		printf '%s' "$content" | write_as as_owner write_draft "$data_dir/server.crt" 644
		for file in server.key server.crt; do write_as as_owner put_in_place "$data_dir/$file.new" "$data_dir/$file"; done
	fi
	[ "$(sql -c 'show ssl_cert_file')" = server.crt ] || write_setting "ssl_cert_file = 'server.crt'"
	[ "$(sql -c 'show ssl_key_file')" = server.key ] || write_setting "ssl_key_file = 'server.key'"
}

# The setting reads `on` even if the files could not be loaded, so only a handshake can tell.
accepts_tls() {
	address=$(as_owner sed -n '6{s/^[*]$/localhost/;p;}' "$data_dir/postmaster.pid")
	for pause in 0 0.1 0.2 0.7 1 1 2; do
		sleep "$pause"
		! "$bin_dir/pg_isready" -q -h "$address" -p "$port" -U "$superuser" \
			-d 'dbname=postgres sslmode=require sslrootcert=/nonexistent sslcert=/nonexistent gssencmode=disable' || return 0
	done
	return 1
}

act() {
	! is_done || return 0
	has_certificate || install_certificate
	write_setting "ssl = 'on'"
	reload_server
	! { await_reload "select current_setting('ssl') = 'on'" && accepts_tls; } || return 0
	# A server that cannot load its TLS files would not start again.
	edit_file "$data_dir/postgresql.auto.conf" "/^ssl = 'on'\$/d"
	reload_server
	echo "PostgreSQL does not accept TLS connections, so ssl stays off. Its log says why" >&2
	exit 1
}
