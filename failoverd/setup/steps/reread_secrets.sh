# Lets the running daemon see the current $files. What its unit passes with LoadCredential= is a copy
# from its start, so that takes a restart. A restart leaves the dead-man switch armed.

# Print the first file that the daemon cannot read, or sees with other content.
first_unseen() {
	[ -z "$daemon_unit" ] || daemon_pid=$(systemctl show -p MainPID "$daemon_unit" | cut -d = -f 2)
	uid=$(awk '/^Uid:/ { print $3 }' "/proc/$daemon_pid/status") gid=$(awk '/^Gid:/ { print $3 }' "/proc/$daemon_pid/status")
	printf '%s\n' "$files" | while IFS= read -r file; do
		seen=$(nsenter -t "$daemon_pid" -m -S "$uid" -G "$gid" cat "$file" 2>/dev/null) &&
			[ "$seen" = "$(cat "$file")" ] && continue
		printf '%s\n' "$file"
		break
	done
}

is_done() { [ -z "$(first_unseen)" ]; }

act() {
	is_done || [ -z "$daemon_unit" ] || systemctl restart "$daemon_unit"
	unseen=$(first_unseen)
	[ -n "$unseen" ] || return 0
	echo "the daemon cannot read $unseen. Make the daemon's user its owner, with mode 400" >&2
	exit 1
}
