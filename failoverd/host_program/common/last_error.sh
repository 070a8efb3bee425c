# Find the server's log, and quote the error with which the server stopped.

newest_log() {
	cluster=$(printf '%s' "$FD_debian_cluster" | tr / -)
	logs=$(
		printf '%s\n' "$FD_server_log" "$DATA/failoverd-start.log" "/var/log/postgresql/postgresql-$cluster.log"
		while read -r _ file; do
			case $file in /*) printf '%s\n' "$file" ;; *) printf '%s\n' "$DATA/$file" ;; esac
		done 2>/dev/null <"$DATA/current_logfiles"
	)
	IFS=$LINE_END
	# shellcheck disable=SC2086,SC2012 # one file per line
	ls -t $logs 2>/dev/null | head -n 1
}

# Filter a server log. Two errors repeat an operator's command, which may contain a secret.
hide_commands() { sed -E '/The failed archive command was/d; s/(recovery_end_command) \\?".*": /\1: /'; }

# last_words [running]: read a server log from standard input, and print the error with which the
# server last stopped or failed to start, with its DETAIL and HINT. The log begins with a start,
# unless the argument is given. While the server runs, a FATAL ends only one session or helper
# process, so it counts only if the postmaster then reports a failed process or exits.
last_words() { hide_commands | find_last_words "$@"; }

find_last_words() {
	quoted='' latest='' in_error='' stopping='' running=${1-}
	while IFS= read -r entry || [ -n "$entry" ]; do
		case $entry in
		*'starting PostgreSQL'*) quoted='' latest='' in_error='' stopping='' running='' ;;
		*'ready to accept'*) quoted='' latest='' in_error='' stopping='' running=yes ;;
		*' shutdown request'*) quoted='' latest='' in_error='' stopping=yes ;;
		*'database system is shut down'*)
			[ -z "$in_error" ] || quoted=$latest
			latest='' in_error='' stopping='' running=''
			;;
		*'the database system is'* | *FATAL*'terminating '* | *'background worker "'*) in_error='' ;;
		*PANIC*) latest="PANIC: $(after_label PANIC)" in_error=cause ;;
		*FATAL*)
			[ -n "$stopping" ] || latest="FATAL: $(after_label FATAL)" in_error=yes
			[ -n "$stopping$running" ] || in_error=cause
			;;
		*DETAIL*) [ -z "$in_error" ] || latest="$latest DETAIL: $(after_label DETAIL)" ;;
		*HINT*) [ -z "$in_error" ] || latest="$latest HINT: $(after_label HINT)" ;;
		*'exited with exit code'*) quoted=${latest:-$quoted} in_error='' ;;
		*LOG:* | *WARNING:* | *ERROR:*) in_error='' ;;
		esac
		[ "$in_error" != cause ] || quoted=$latest
	done
	printf '%.1000s' "$quoted"
}

# after_label LABEL: print what follows the label in the log entry.
after_label() {
	entry=${entry#*"$1"}
	entry=${entry#:}
	printf '%s' "${entry#"${entry%%[! ]*}"}"
}

# recent_log LINES: print the end of this run's log file, or else of the unit's journal if we may read it.
recent_log() {
	name_unit
	newest=$(newest_log)
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -nt
	if [ -n "$UNIT" ] && { [ -z "$newest" ] || [ "$DATA/postmaster.opts" -nt "$newest" ]; }; then
		timeout -k 1 1 journalctl -q -a -o cat -n "$(($1 < 2000 ? $1 : 2000))" -u "$UNIT" </dev/null
	else
		tail -n "$1" "$newest"
	fi 2>/dev/null | hide_commands
}

# Print the latest error in the log of a server that keeps running, such as its WAL receiver's.
recent_error() {
	read_pid_file
	if [ "$PID_FILE_STATUS" = starting ] && refusal=$(run_psql 'timeout -k 1 2' 2 -w -c '' 2>&1 </dev/null | grep -a -m 1 ':  '); then
		recent_log 20000 | error_among_refusals "$refusal"
		return
	fi
	recent_log 20 |
		sed -n -E '/FATAL: *(the database system is|terminating |connection to client lost)/d; s/.*(FATAL|PANIC): *(.{1,250}).*/\1: \2/p' | tail -n 1
}

# error_among_refusals REFUSAL: read the log of a server that refuses connections, in plain, CSV or
# JSON format, and print its latest other fatal error. REFUSAL is psql's error message, which shows
# how this version and language spell both FATAL and the refusal. Entries before the first such
# refusal of this run are obsolete. A run begins with the version string, which is not translated.
error_among_refusals() {
	severity=${1%%:  *} refusal=${1#*:  }
	severity=${severity##*: }
	label="($(printf '%s' "$severity" | sed 's/[[:punct:]]/./g')|FATAL)"
	grep -a -F -e "$severity" -e FATAL -e ', compiled by ' | sed -n -E "
		/PostgreSQL .*, compiled by /{s/.*/start/p;d;}
		s/,$label,[0-9A-Z]{5},\"(([^\"]|\"\")*)\".*/\\1:  \\2/
		s/\"error_severity\":\"$label\".*\"message\":\"(([^\"\\\\]|\\\\.)*)\".*/\\1:  \\2/
		s/$label:  /\\$LINE_END/
		s/.*\\n//p" | sed '$!N; /^\(.*\)\n\1$/!P; D' | { # A shell reads slowly, so drop repetitions.
		latest='' is_current=''
		while IFS= read -r entry; do
			case ${entry#57P03: } in
			start) latest='' is_current='' ;;
			"$refusal") is_current=yes ;;
			*) [ -z "$is_current" ] || latest="$severity: $entry" ;;
			esac
		done
		printf '%.1000s' "$latest"
	}
}

# The server rewrites postmaster.opts at each start, so an older log belongs to an earlier run.
current_log() {
	newest=$(newest_log)
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -nt
	[ "$DATA/postmaster.opts" -nt "$newest" ] || printf '%s' "$newest"
}

say_last_error() {
	say last_error "$(tail -n 50 "$(current_log)" 2>/dev/null | last_words running)"
}
