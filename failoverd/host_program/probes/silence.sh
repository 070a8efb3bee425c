# Report why a running server may not answer, and whether it still commits. FD_explain_silence is
# `lock` if the daemon's own login has given up on one.

say_why_silent() {
	find_postmaster || return 0
	say_wal_written
	titles=''
	each_process add_title
	# A login's title ends with its database, its client and its state. Source: ps_status.c.
	# shellcheck disable=SC2086 # one file per word
	logins=$(grep -h -s -a -o -E '[^ ]+ [^ ]+[])] (startup|authentication) waiting' /dev/null $titles)
	[ -n "$logins" ] || [ "$FD_explain_silence" = lock ] || return 0
	[ -z "$logins" ] || say logins_wait yes
	# Most catalogs belong to one database, so a login to another can name the lock. If that one waits
	# too, its title keeps the next from being tried.
	case $logins in *authentication* | *'template1 [local]'*) return 0 ;; esac
	choose_trigger_option
	run_psql 'timeout -k 1 0.5' 1 -d "dbname=template1 application_name=failoverd-host options='$SESSION $NO_TRIGGERS'" -f - 2>/dev/null <<'END'
select 'lock_wait=' || row_to_json(result)::text from (@LOCK_WAIT@) result
END
}

say_wal_written() {
	set +f
	wal_times=$(stat -c %Y "$DATA"/pg_wal/???????????????????????? 2>/dev/null)
	set -f
	wal_written=0
	for wal_time in $wal_times; do [ "$wal_time" -le "$wal_written" ] || wal_written=$wal_time; done
	[ "$wal_written" = 0 ] || say wal_written "$wal_written"
}
