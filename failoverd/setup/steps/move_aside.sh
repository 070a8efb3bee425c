# Stops a cluster that nobody has used, and renames its data directory.
is_done() { [ ! -e "$data_dir/PG_VERSION" ]; }

act() {
	! is_done || return 0
	stop_server
	if ! is_unused "$data_dir"; then
		echo "the cluster in $data_dir has been used and may contain data, so it was not moved. Its server is now stopped" >&2
		exit 1
	fi
	directory=$(readlink -f "$data_dir")
	aside=$directory.default
	while [ -e "$aside" ]; do aside=$aside.1; done
	mv "$directory" "$aside"
	sync_parents "$aside"
}
