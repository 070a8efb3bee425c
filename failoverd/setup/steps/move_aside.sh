# Stops a cluster that nobody has used, and renames its data directory.
is_done() { [ ! -e "$data_dir/PG_VERSION" ]; }

act() {
	! is_done || return 0
	stop_server
	# Only a clean shutdown shows for certain that no object was ever created, in any database.
	next_oid=$(LC_ALL=C "$bin_dir/pg_controldata" "$data_dir" | sed -n 's/.*NextOID: *//p')
	if ! [ "$next_oid" -le 16384 ]; then
		echo "the cluster in $data_dir has been used and may contain data, so it was not moved. Its server is now stopped" >&2
		exit 1
	fi
	directory=$(readlink -f "$data_dir")
	aside=$directory.default
	while [ -e "$aside" ]; do aside=$aside.1; done
	mv "$directory" "$aside"
}
