# control_unit VERB: run systemctl on the unit. Other users than root need setup's sudo rules.
control_unit() {
	if [ "$(id -u)" = 0 ]; then systemctl "$1" "$unit"; else sudo -n systemctl "$1" "$unit"; fi
}

# Stop the unit first, because systemd may restart a server that was stopped in another way.
stop_server() {
	[ -z "$unit" ] || ! systemctl is-active --quiet "$unit" || control_unit stop
	! is_running "$data_dir" || as_owner "$bin_dir/pg_ctl" stop -D "$data_dir" -m fast -w -t 100 >/dev/null
}
