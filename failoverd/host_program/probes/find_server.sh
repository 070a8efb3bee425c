# Detect the paths of the server running here, so that they need not be configured. Changes nothing.

# is_postmaster PROCESS: succeed if postmaster.pid in the process's working directory names this
# process. Reject a server in a container, whose paths are not valid on the host. Also reject one whose
# socket is not the usual one: a private server, or one that has not yet written its status line.
is_postmaster() {
	{ read -r name <"$1/comm"; } 2>/dev/null || return 1
	case $name in postgres | postmaster) ;; *) return 1 ;; esac
	{
		{
			read -r pid && read -r _ && read -r _ && read -r FOUND_PORT && read -r FOUND_SOCKET &&
				read -r address && read -r _ && read -r _
		} <"$1/cwd/postmaster.pid"
	} 2>/dev/null || return 1
	[ "$pid" = "${1#/proc/}" ] || return 1
	[ -n "$address" ] || ! grep -q -s -a unix_socket_group= "$1/cmdline" || return 1
	FOUND_DATA=$(readlink "$1/cwd" 2>/dev/null) && FOUND_PROGRAM=$(readlink "$1/exe" 2>/dev/null) || return 1
	# shellcheck disable=SC3013 # as in works_here
	[ "$FOUND_DATA" -ef "$1/cwd" ]
}

# Report the Debian cluster or the systemd unit. The postmaster must be the unit's main process,
# because a server that was started by hand belongs to sshd's unit.
say_own_unit() {
	cluster=$(tr '\0' '\n' <"/proc/$1/cmdline" | sed -n 's,^.*config_file=/etc/postgresql/\([^/]*/[^/]*\)/postgresql.conf$,\1,p' | head -n 1)
	say debian_cluster "$cluster"
	[ -z "$cluster" ] || return 0
	unit=$(sed -n 's,.*/\([^/]*\)\.service$,\1,p' "/proc/$1/cgroup" 2>/dev/null | head -n 1)
	[ -n "$unit" ] && [ "$(timeout -k 1 2 systemctl show -p MainPID "$unit" 2>/dev/null)" = "MainPID=$1" ] || unit=
	say service "$unit"
}

# Describe the server on FD_port. Without a port, choose the one on 5432 or the only one running.
verb_installation() {
	chosen='' ports=''
	set +f
	for process in /proc/[0-9]*; do
		is_postmaster "$process" || continue
		ports="$ports $FOUND_PORT"
		[ "$FOUND_PORT" != "${FD_port:-5432}" ] || chosen=$process
		last=$process
	done
	set -f
	case $ports in
	'') not_done not_found "found no running PostgreSQL server that $(id -un) can inspect" ;;
	' '*' '*) ;;
	*) [ -n "$FD_port" ] || chosen=$last ;;
	esac
	{ [ -n "$chosen" ] && is_postmaster "$chosen"; } ||
		not_done not_found "no server is running on port ${FD_port:-5432}, only on$ports. Set the right port in failoverd's configuration, as postgres: {port: N}"
	say data_dir "$FOUND_DATA"
	say bin_dir "${FOUND_PROGRAM%/*}"
	say port "$FOUND_PORT"
	# A relative socket directory starts at the data directory. "@" marks an abstract socket.
	case $FOUND_SOCKET in
	'' | /* | @*) ;;
	.) FOUND_SOCKET=$FOUND_DATA ;;
	*) FOUND_SOCKET=$FOUND_DATA/$FOUND_SOCKET ;;
	esac
	say socket_dir "$FOUND_SOCKET"
	say_own_unit "${chosen#/proc/}"
	finish 0 found ""
}
