# Stops the server of a node that leaves the cluster, and keeps it from starting at boot. If
# $detaches is set, it also clears primary_conninfo, which may contain the replication password.
is_done() { false; }

act() {
	start_conf=/etc/postgresql/$debian_cluster/start.conf
	if [ -n "$debian_cluster" ] && [ -f "$start_conf" ]; then
		edit_file "$start_conf" 's/^auto\b/manual/'
	elif [ -n "$unit" ] && [ "$(systemctl is-enabled "$unit" 2>/dev/null)" = enabled ]; then
		control_unit disable 2>&1
		sync_unit_links
	fi
	stop_server
	[ -n "$detaches" ] && [ -e "$data_dir/standby.signal" ] || return 0
	edit_file "$data_dir/postgresql.auto.conf" '/^primary_conninfo *=/d; /^primary_slot_name *=/d' "primary_conninfo = ''"
}
