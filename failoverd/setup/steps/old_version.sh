# Keeps the server of the previous major version from starting again, and leaves its data. A name
# that the new version has taken over is passed as empty. If $stops is set, the server still runs.
is_done() { false; }

# A unit whose file is in /etc cannot be masked, so it gets a condition that never holds.
block_unit() {
	[ -n "$debian_cluster" ] || systemctl disable --quiet "$old_unit" 2>/dev/null || :
	if ! systemctl mask --quiet --no-reload "$old_unit" 2>/dev/null; then
		(umask 022 && create_directory "${drop_in%/*}")
		printf '[Unit]\nAssertPathExists=!/\n' | replace_file "${drop_in%/*}/failoverd-upgraded.conf" 644
	fi
	sync_unit_links
}

remove_gate() {
	[ ! -e "/etc/systemd/system/$watcher" ] || systemctl disable --quiet --no-reload "$watcher"
	sync_unit_links
	! systemctl is-active --quiet "$watcher" || systemctl stop "$watcher"
	remove_shutdown_unit "failoverd-shutdown-${watcher#failoverd-watcher-}"
	remove_files "/etc/systemd/system/$watcher" "$drop_in" "${drop_in%/*}/failoverd-start-gate.conf"
	rmdir "${drop_in%/*}" 2>/dev/null || :
}

act() {
	[ -z "$stops" ] || stop_server
	# Without this record, no watcher starts the old primary.
	[ ! -e "$record" ] || write_as as_owner remove_files "$record"
	start_conf=/etc/postgresql/$debian_cluster/start.conf
	[ -z "$debian_cluster" ] || [ ! -f "$start_conf" ] || edit_file "$start_conf" 's/^\(auto\|manual\)\b/disabled/'
	[ -n "$old_unit" ] || return 0
	[ -z "$successor" ] || [ "$(systemctl is-enabled "$old_unit" 2>/dev/null)" != enabled ] ||
		systemctl enable --quiet "$successor"
	sync_unit_links
	block_unit
	remove_gate
	systemctl daemon-reload
}
