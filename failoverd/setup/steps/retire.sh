# Stops the server of a node that leaves the cluster, and keeps it from starting at boot. If
# $detaches is set, it also clears primary_conninfo, which may contain the replication password.
is_done() { false; }

act() {
	start_conf=/etc/postgresql/$debian_cluster/start.conf
	if [ -n "$debian_cluster" ] && [ -f "$start_conf" ]; then
		as_owner sed -i 's/^auto\b/manual/' "$start_conf"
	elif [ -n "$unit" ] && [ "$(systemctl is-enabled "$unit" 2>/dev/null)" = enabled ]; then
		control_unit disable 2>&1
	fi
	stop_server
	[ -n "$detaches" ] && [ -e "$data_dir/standby.signal" ] || return 0
	# shellcheck disable=SC2016 # for the inner shell
	as_owner sh -c 'umask 077
		{ grep -v "^primary_conninfo *=\|^primary_slot_name *=" "$1"; echo "$2"; } >"$1.new" && mv "$1.new" "$1"' \
		sh "$data_dir/postgresql.auto.conf" "primary_conninfo = ''"
}
