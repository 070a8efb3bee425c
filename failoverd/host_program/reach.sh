# Probe a server from this host. pg_isready(1) exits with 0 (accepting), 1 (rejecting), 2 (no
# response) or 3 (no attempt). Our timeout is shorter than its own, so status 2 means that the
# connection failed outright (refused, no socket, no route), and a timeout is reported separately.
verb_reach() {
	[ -x "$FD_bin_dir/pg_isready" ] || cannot "$FD_bin_dir/pg_isready is missing on this host"
	longer=$((${FD_seconds%.*} + 3))
	read_now
	began=$NOW
	timeout -k 1 "$FD_seconds" "$FD_bin_dir/pg_isready" -q -t "$longer" -h "${FD_host:-$FD_socket_dir}" -p "$FD_port"
	case $? in
	0) say answer accepting ;;
	1) say answer rejecting ;;
	2) say answer nobody ;;
	124 | 137) say answer no_response ;;
	125 | 143)
		# Older uutils and BusyBox report a timeout this way, but so does an error or another signal.
		read_now
		case $FD_seconds in *.?) centiseconds "${FD_seconds}0" ;; *) NUMBER=$(((${FD_seconds%.*} + 1) * 100)) ;; esac
		[ $((NOW - began)) -ge "$NUMBER" ] || cannot "pg_isready was interrupted"
		say answer no_response
		;;
	*) cannot "pg_isready made no attempt" ;;
	esac
	finish 0 tried ""
}
