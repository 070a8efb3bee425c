has_postmaster() {
	scan
	find_postmaster
}

# Start the server with this host's usual method, detached from the SSH session.
verb_start() {
	need setsid
	is_number "$FD_start_seconds" || cannot "start_seconds is not a number"
	may_act
	scan
	SAID=
	if [ -z "$PROCESSES" ]; then
		note_log
		# A unit can report success before the postmaster has written its PID file.
		! start_service || wait_for 1000 0.05 has_postmaster
		scan
		read_control
	fi
	facts
	find_postmaster || not_done not_started "the server did not start: $(why_not_started)"
	finish 0 started ""
}
