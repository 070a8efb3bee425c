# Keep secrets out of the server's log, to which a reload writes each value that it changes.
#
# For one reload, such a value is repeated at the end of postgresql.auto.conf, between a line that raises
# log_min_messages and one that lowers it again. PostgreSQL applies both lines in order, because it looks
# for duplicate names with strcmp. No other message is lost, since a process does nothing else meanwhile.
# Source: ProcessConfigFileInternal in src/backend/utils/misc.
MUTE=LOG_min_messages UNMUTE=log_MIN_messages MUTED_SETTINGS=''
# Every write of the file removes those lines with this sed script.
DROP_MUTING="/^$MUTE /,/^$UNMUTE /{/^($MUTE|restore_command|primary_conninfo|$UNMUTE) /d;}"

# print_reload COMMAND...: print a script that reloads, unless that would log a secret, and then runs the
# SQL that COMMAND prints. Put its output into query_output, and call reload_muted.
print_reload() { find_secret_changes && printf '%s\n' "$RELOAD" && "$@"; }

# reload_muted COMMAND...: do what print_reload's script has left undone, and set query_output and ended.
# The reload takes place even if the file cannot be written, because a failover may depend on it.
reload_muted() {
	case $query_output in muted=*) ;; *) return 0 ;; esac
	MUTED_SETTINGS=${query_output#muted=}$LINE_END
	# NEW_SECRETS matches further names. Their lines are moved instead of repeated, because PostgreSQL
	# applies every line of a custom setting that it does not know yet.
	write_settings "$MUTE = 'panic'$LINE_END${NEW_SECRETS:+$(grep -a -E "^($NEW_SECRETS) = " "$DATA/postgresql.auto.conf")}" || :
	MUTED_SETTINGS=
	query_output=$({ printf '%s\n' "$RELOAD" && "$@"; } | sql)
	ended=$?
	# The second reload changes no value, but lets pg_settings show where each one comes from.
	{ wait_for 300 0.02 has_loaded_secrets && unmute_log && echo 'select pg_reload_conf()' | sql 3; } >/dev/null || :
}

# reload_unlocked SECONDS: reload for a caller that does not hold the lock of failoverd's actions. Muting
# takes that lock, because two writers of postgresql.auto.conf would destroy each other's settings.
reload_unlocked() {
	query_output=$(print_reload true | sql "$1")
	ended=$?
	case $query_output in muted=*) ;; *) printf '%s' "$query_output" && return "$ended" ;; esac
	(
		{ exec 9<"$DATA" && lock_within "$1" 9; } || { echo "another failoverd action on $DATA is in progress" && exit 1; }
		reload true
	)
}

# A new session has the postmaster's settings.
has_loaded_secrets() { [ -z "$(unset NEW_SECRETS && find_secret_changes | sql 3)" ]; }

is_log_muted() { grep -q -s "^$MUTE " "$DATA/postgresql.auto.conf"; }

unmute_log() { is_log_muted && write_settings "$MUTE"; }
