# Run a checkpoint and wait for the archiver while applications can still write, so that the clean
# shutdown that follows is short. Stop waiting if the archiver makes no progress for 15 s; the new
# primary archives the rest. A host that is shutting down has no time to wait for it.
verb_checkpoint_now() {
	is_number "$FD_seconds" || cannot "the argument seconds is not a number"
	may_act
	exec 9<&-
	read_now
	until=$((NOW + FD_seconds * 100))
	read_gate
	! is_host_shutting_down || write_state_note "$GATE/checkpoint" running || :
	# With less than 10 MB free, the checkpoint may crash the server, and it only saves time.
	output=$(if say_free_space | grep -q -E '=[0-9]{1,7}$'; then echo select; else echo checkpoint; fi | sql "$FD_seconds")
	checkpoint_status=$?
	! has_note "$GATE/checkpoint" || rm -f "$GATE/checkpoint"
	# A shutdown's switchover goes on without the checkpoint, so it still needs the inspection.
	if is_host_shutting_down; then
		[ "$checkpoint_status" = 0 ] || say incomplete yes
		say_databases 15 unlogged
		say unarchived "$(count_unarchived)" shutting_down yes
		finish 0 made ""
	fi
	[ "$checkpoint_status" = 0 ] ||
		not_done not_done "the checkpoint did not complete within $FD_seconds s: $(complaint "$output")"
	least=$(count_unarchived) left=$least
	read_now
	patience=$((NOW + 1500))
	while [ "$left" -gt 0 ] && [ "$NOW" -lt "$until" ] && [ "$NOW" -lt "$patience" ]; do
		sleep 0.2
		left=$(count_unarchived)
		read_now
		[ "$left" -ge "$least" ] || least=$left patience=$((NOW + 1500))
	done
	say unarchived "$left"
	say_databases 15 unlogged
	finish 0 made ""
}

count_unarchived() {
	set +f
	set -- "$DATA"/pg_wal/archive_status/*.ready
	[ -e "$1" ] || shift
	echo "$#"
}
