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

# Read a server log from standard input and print the last FATAL or PANIC with its DETAIL and HINT.
# Skip errors that only reject or end a session, and errors that the server has since recovered from
# or that belong to a requested shutdown.
last_words() {
	quoted='' in_error='' stopping=''
	while IFS= read -r entry || [ -n "$entry" ]; do
		case $entry in
		*'ready to accept'*) quoted='' in_error='' stopping='' ;;
		*' shutdown request'*) quoted='' in_error='' stopping=yes ;;
		*'database system is shut down'*) in_error='' stopping='' ;;
		*'the database system is'* | *FATAL*'terminating '*) in_error='' ;;
		*PANIC*) quoted="PANIC: $(after_label PANIC)" in_error=yes ;;
		*FATAL*) [ -n "$stopping" ] || quoted="FATAL: $(after_label FATAL)" in_error=yes ;;
		*DETAIL*) [ -z "$in_error" ] || quoted="$quoted DETAIL: $(after_label DETAIL)" ;;
		*HINT*) [ -z "$in_error" ] || quoted="$quoted HINT: $(after_label HINT)" ;;
		*LOG:* | *WARNING:* | *ERROR:*) in_error='' ;;
		esac
	done
	printf '%.1000s' "$quoted"
}

# after_label LABEL: print what follows the label in the log entry.
after_label() {
	entry=${entry#*"$1"}
	entry=${entry#:}
	printf '%s' "${entry#"${entry%%[! ]*}"}"
}

say_last_error() {
	say last_error "$(tail -n 50 "$(newest_log)" 2>/dev/null | last_words)"
}
