# Installs the responder's user, program, password and units. If $starts is empty, Patroni still holds
# the port. The socket is then not enabled, because it would take the port from Patroni at boot.
units=/etc/systemd/system socket=failoverd-health.socket
account_comment='failoverd health checks'
if [ -n "${python-}" ]; then
	service=failoverd-health.service unused_service=failoverd-health@.service
else
	service=failoverd-health@.service unused_service=failoverd-health.service
fi

has_text() { [ "$(cat "$1" 2>/dev/null)" = "$2" ]; }
as_account() { setpriv --reuid="$(id -u "$account")" --regid="$(id -g "$account")" --clear-groups -- "$@"; }

# Until the account exists, the user nobody stands in for it.
can_account_enter() {
	if id "$account" >/dev/null 2>&1; then
		as_account test -x "$1"
	else
		setpriv --reuid=65534 --regid=65534 --clear-groups -- test -x "$1"
	fi
}

as_server_owner() { setpriv --reuid="$(id -u "$server_owner")" --regid="$(id -g "$server_owner")" --clear-groups -- "$@"; }

# The host program and the start gate reach the responder's directory through this link.
link=${host_state-}/lease${data_dir-}/responder

share_role() {
	install -d -o "$server_owner" -m 755 "${standby_file%/*}"
	(umask 077 && write_as as_server_owner create_directory "${link%/*}")
	as_server_owner ln -sfn "${standby_file%/*}" "$link"
	for closed in "$host_state"/gate/*"$data_dir/closed"; do
		[ ! -e "$closed" ] || [ ! -e "$data_dir/standby.signal" ] || as_server_owner touch "$standby_file"
	done
	sync "${standby_file%/*}" "${standby_file%/*}/.."
	write_as as_server_owner sync "${link%/*}"
}

# systemd before 235 cannot keep a runtime directory, and before 229 cannot limit a service's
# duration. There, the socket creates the directory, and timeout(1) ends a stalled request.
systemd_version=$(systemctl --version 2>/dev/null | sed -n '1s/^systemd \([0-9]*\).*/\1/p')
if [ "${systemd_version:-235}" -lt 235 ]; then
	service_text=$(printf '%s\n' "$service_text" | sed '/^Runtime/d; s|^ExecStart=-|&/usr/bin/timeout -s KILL 6 |')
	socket_text=$(printf '%s\n' "$socket_text" | sed "/^Accept=/a\\
ExecStartPre=/usr/bin/install -d -o $account ${cache_file%/*}")
fi

is_done() {
	[ -d "$link" ] && printf '%s\n' "$sum  $path" "$password_sum  $passfile" | sha256sum -c >/dev/null 2>&1 &&
		has_text "$units/$socket" "$socket_text" && has_text "$units/$service" "$service_text" &&
		{ [ -z "$python" ] || echo "$server_sum  $path.py" | sha256sum -c >/dev/null 2>&1; } &&
		[ ! -e "$units/$unused_service" ] && { [ "$(id -u)" != 0 ] || can_account_enter "${gate_file%/*}"; } &&
		{ [ -z "$starts" ] || { systemctl is-enabled --quiet "$socket" && systemctl is-active --quiet "$socket"; }; }
}

give_up() {
	echo "$1" >&2
	exit 1
}

# The role may take a moment to reach a standby.
check_access() {
	as_account test -r /proc/1/cgroup ||
		give_up "/proc is mounted with hidepid, so $account cannot see which unit runs PostgreSQL"
	[ -e "$data_dir/global/pg_control" ] || return 0 # In a major upgrade, the copy comes later.
	attempts=50
	until error=$(as_account "$bin_dir/psql" -Xw -h "$socket_dir" -p "$port" -U "$account" -d postgres -c '' 2>&1 </dev/null); do
		[ "$((attempts -= 1))" -gt 0 ] || give_up "$account cannot connect to PostgreSQL: $error"
		sleep 0.2
	done
}

install_all() {
	check_access
	share_role
	printf '%s\n' "$secret" | install_file "$passfile" 400 "$account"
	printf '%s' "$content" | install_file "$path" 755 root
	[ -z "$python" ] || printf '%s' "$server_content" | install_file "$path.py" 644 root
	printf '%s\n' "$service_text" | install_file "$units/$service" 644 root
	printf '%s\n' "$socket_text" | install_file "$units/$socket" 644 root
	systemctl daemon-reload
	[ -z "$starts" ] || listen
	# The other kind of service has answered the checks until now.
	[ -n "$python" ] || remove_files "$path.py"
	remove_files "$units/$unused_service"
}

# Restarting the socket also restarts the resident service, which requires it.
listen() {
	[ -n "$python" ] || [ ! -e "$units/$unused_service" ] || systemctl stop "$unused_service"
	systemctl enable --quiet "$socket"
	sync_unit_links
	systemctl restart "$socket" 2>/dev/null ||
		give_up "cannot listen on $address. Is the port in use? See: journalctl -u $socket"
}

# A failed step is not recorded for --undo, so a first installation that fails removes itself.
act() {
	if [ -e "$passfile" ] && id "$account" >/dev/null 2>&1; then
		# A new password needs no restart, during which a load balancer's check could fail.
		printf '%s\n' "$secret" | install_file "$passfile" 400 "$account"
		! is_done || return 0
	fi
	[ -e "$path" ] || trap take_back EXIT
	id "$account" >/dev/null 2>&1 ||
		useradd --system --no-create-home --home-dir / --shell /sbin/nologin --comment "$account_comment" "$account"
	sync /etc
	install_all
	trap - EXIT
}

take_back() {
	[ ! -e "$units/$socket" ] || systemctl disable --quiet --now "$socket"
	sync_unit_links
	systemctl stop 'failoverd-health@*.service'
	[ ! -e "$units/failoverd-health.service" ] || systemctl stop failoverd-health.service
	remove_files "$units/$socket" "$units/$service" "$units/$unused_service" "$path.py" "$path"
	remove_files "$passfile" "$drain_file" "$cache_file" "$cache_file".*
	remove_files ${standby_file:+"$standby_file" "$link"}
	rmdir "${passfile%/*}" "${cache_file%/*}" ${standby_file:+"${standby_file%/*}"} 2>/dev/null || :
	systemctl daemon-reload
	[ "$(getent passwd "$account" | cut -d : -f 5)" != "$account_comment" ] || userdel "$account"
	sync /etc
}
