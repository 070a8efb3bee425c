# Stops the server of a node that leaves the cluster, and keeps it from starting at boot. If
# $detaches is set, it also clears primary_conninfo, which may contain the replication password.
# If $releases is set too, it removes failoverd's synchronous_standby_names, for which a promoted node would wait.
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
	edits='/^primary_conninfo *=/d; /^primary_slot_name *=/d'
	[ -z "${releases-}" ] || edits="$edits; /^synchronous_standby_names *= *'ANY [0-9]* (\"/d"
	edit_file "$data_dir/postgresql.auto.conf" "$edits" "primary_conninfo = ''"
}
