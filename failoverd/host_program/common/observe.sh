# Inspect the server: its data directory, control file, processes, port and guard.

# Set DATA to the data directory, with symbolic links resolved as they are in /proc/PID/cwd. Also
# read its owner and its control file.
find_data_dir() {
	DATA=
	! cd -P "${FD_data_dir:-/nowhere}" 2>/dev/null || DATA=$PWD
	cd / || cannot "cannot change to the root directory"
	{ [ -n "$DATA" ] && [ -f "$DATA/PG_VERSION" ]; } ||
		finish "$EXIT_NO_DATA_DIR" no_data_dir "${FD_data_dir:+no data directory at }${FD_data_dir:-the location of the data directory is unknown}"
	identity=$(stat -c '%u %g %d:%i %U' "$DATA") || cannot "cannot stat $DATA"
	OWNER=${identity%% *}
	identity=${identity#* }
	GROUP=${identity%% *}
	identity=${identity#* }
	DIRECTORY_IDENTITY=${identity%% *}
	OWNER_NAME=${identity#* }
	read_control
}

# Read the control file. Retry on a checksum warning, because a running server may be writing it.
read_control() {
	for _ in 1 2 3; do
		output=$(timeout -k 1 5 "$FD_bin_dir/pg_controldata" -D "$DATA" 2>&1) ||
			cannot "pg_controldata: $(first_line "$output")"
		case $output in *WARNING* | *' warning: '*) continue ;; esac # lower case since PostgreSQL 17
		parse_control
		return 0
	done
	cannot "pg_controldata: $(printf '%s\n' "$output" | grep -i -m 1 'warning: ')"
}

parse_control() {
	CONTROL_OUTPUT=$output
	SYSTEM_IDENTIFIER='' CONTROL_STATE='' CONTROL_TIMELINE='' CHECKPOINT_LSN='' WAL_SEGMENT='' WAL_BLOCK=''
	IFS=$LINE_END
	for line in $output; do
		case $line in Database* | Latest*[Dn]:* | *WAL*) ;; *) continue ;; esac
		value=${line#*:}
		value=${value#"${value%%[! ]*}"}
		case $line in
		'Database system identifier:'*) SYSTEM_IDENTIFIER=$value ;;
		'Database cluster state:'*) CONTROL_STATE=$value ;;
		"Latest checkpoint's TimeLineID:"*) CONTROL_TIMELINE=$value ;;
		'Latest checkpoint location:'*) CHECKPOINT_LSN=$value ;;
		'Bytes per WAL segment:'*) WAL_SEGMENT=$value ;;
		'WAL block size:'*) WAL_BLOCK=$value ;;
		esac
	done
	unset IFS
	{ [ -n "$SYSTEM_IDENTIFIER" ] && [ -n "$CONTROL_STATE" ]; } || cannot "cannot parse the output of pg_controldata"
}

# Set STATE and PARENT from /proc/PID/stat. Fail if the process has exited or is a zombie.
read_stat() {
	STATE=
	{ read -r stat <"$1/stat"; } 2>/dev/null && parse_stat
}

parse_stat() {
	stat=${stat##*) }
	STATE=${stat%% *}
	stat=${stat#* }
	PARENT=${stat%% *}
	case $STATE in Z | X | x) return 1 ;; esac
}

WATCHED_NAMES='postgres|postmaster|patroni|repmgrd|pg_autoctl|pacemakerd|stolon-keeper|python[^)]*'

# Set PROCESSES to the PostgreSQL processes whose working directory is the data directory, one
# PID:STATE:PARENT per line, without zombies. Set OTHER_MANAGER to any other failover manager of
# this server, because it and failoverd would undo each other's actions.
#
# Exit with an error if one of the owner's processes cannot be inspected, because it might belong to
# this server. grep reads the stat files: there may be thousands, and a shell makes one system call
# per byte.
scan() {
	PROCESSES='' OTHER_MANAGER='' pythons='' elsewhere=''
	set +f
	seen=$(grep -h -s -o -E "^($$ \\([^)]*|[0-9]+ \\(($WATCHED_NAMES))\\) . [0-9]+" /proc/[0-9]*/stat "/proc/$$/stat")
	set -f
	# This shell must appear twice, in the glob and as the last file. Otherwise grep stopped early.
	case $LINE_END$seen in *"$LINE_END$$ ("*"$LINE_END$$ ("*) ;; *) cannot "cannot list the processes in /proc" ;; esac
	IFS=$LINE_END
	for stat in $seen; do
		unset IFS
		name=${stat#*(}
		name=${name%%)*}
		process=/proc/${stat%% *}
		case $name in
		postgres | postmaster) ;;
		patroni | repmgrd | pg_autoctl | pacemakerd | stolon-keeper)
			manages_another "$name" "$process" || OTHER_MANAGER=$name
			continue
			;;
		python*)
			pythons="$pythons $process/cmdline"
			continue
			;;
		*) continue ;;
		esac
		parse_stat || continue
		# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
		if [ "$process/cwd" -ef "$DATA" ]; then add_process "$process"; else elsewhere="$elsewhere $process/cwd"; fi
	done
	unset IFS
	[ -z "$elsewhere" ] || scan_by_name
	[ -z "$pythons" ] || find_patroni
}

add_process() { PROCESSES=$PROCESSES${PROCESSES:+$LINE_END}${1#/proc/}:$STATE:$PARENT; }

# Check the remaining PostgreSQL processes by the path of their working directory. The data
# directory may have been deleted and recreated under a running server, or the link may be
# unreadable. Other servers can have thousands of processes, so a single ls lists them all. Its own
# link comes last and shows that it finished.
scan_by_name() {
	# shellcheck disable=SC2012,SC2086 # ls prints the link targets; one file per word
	links=$(ls -n $elsewhere /proc/self/cwd 2>/dev/null)
	case $links in *' /proc/self/cwd -> '*) ;; *) cannot "cannot read the working directories of processes from /proc" ;; esac
	IFS=$LINE_END
	for link in $links; do
		unset IFS
		process=/proc/${link#*/proc/}
		process=${process%%/cwd*}
		case ${link#*/cwd} in
		" -> $DATA" | " -> $DATA (deleted)") ;;
		' -> '*) continue ;;
		*) { read_stat "$process" && works_here "$process"; } || continue ;; # hundreds may just have exited
		esac
		! read_stat "$process" || add_process "$process"
	done
	unset IFS
}

# Detect Patroni running as a script of a Python interpreter. There may be many Python processes, so
# a single grep filters them first.
find_patroni() {
	# shellcheck disable=SC2013,SC2086 # one file per word
	for file in $(grep -l -s patroni $pythons); do
		! tr '\0' '\n' 2>/dev/null <"$file" | grep -q -x -E '(.*/)?patroni(\.py)?' ||
			manages_another patroni "${file%/cmdline}" || OTHER_MANAGER=patroni
	done
}

# manages_another MANAGER PROCESS: succeed if this manager is unrelated to this server, according to
# our configuration or its own. If that cannot be determined, assume that it manages this server.
manages_another() {
	case " $FD_unrelated_managers " in *" $1 "*) return 0 ;; esac
	case $1 in
	pacemakerd)
		resources=$(cat /var/lib/pacemaker/cib/cib.xml 2>/dev/null) && [ -n "$resources" ] || return 1
		case $resources in *'type="pgsql'*) return 1 ;; esac
		;;
	patroni | repmgrd)
		! grep -q -s -a PATRONI_POSTGRESQL_DATA_DIR= "$2/environ" || return 1
		# Within a command substitution, bash 4.2 needs a parenthesis before each case pattern.
		managed=$(tr '\0' '\n' 2>/dev/null <"$2/cmdline" | while IFS= read -r file; do
			case $file in (/*) ;; (*) file=$2/cwd/$file ;; esac
			[ ! -f "$file" ] || sed -n -E "s/^ *data_dir(ectory)? *[:=] *//p" "$file" 2>/dev/null
		done | sed -E "s/ +#.*//; s/^[\"'](.*)[\"'] *\$/\1/")
		[ -n "$managed" ] || return 1
		while IFS= read -r directory; do
			# shellcheck disable=SC3013
			[ ! "$directory" -ef "$DATA" ] || return 1
		done <<END
$managed
END
		;;
	*) return 1 ;;
	esac
}

# Succeed if the process's working directory is the data directory. Retry, because an exiting
# process briefly has no working directory.
works_here() {
	for _ in 1 2 3 4 5 6 7 8 9 10; do
		# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
		[ ! "$1/cwd" -ef "$DATA" ] || return 0
		if directory=$(readlink "$1/cwd" 2>/dev/null); then
			[ "$directory" = "$DATA" ] || [ "$directory" = "$DATA (deleted)" ]
			return
		fi
		! is_gone_or_foreign "$1" || return 1
		sleep 0.02
	done
	cannot "the PostgreSQL process ${1#/proc/} cannot be inspected as $(id -un)"
}

is_gone_or_foreign() {
	read_stat "$1" || return 0
	# An exiting process can wait long for its turn. Source: proc_pid_stat(5), flags, and PF_EXITING.
	flags=${stat#* * * * * }
	[ "$((${flags%% *} & 4))" = 0 ] || return 0
	owner=$(stat -c %u "$1" 2>/dev/null) || return 0
	[ "$owner" != "$OWNER" ] || has_other_postmaster "$1"
}

# Succeed if the process belongs to a running postmaster that is not this server's, according to both
# postmaster.pid and its command line. The kernel hides the working directory of a process with
# another group or more capabilities, even from the same user. Call read_stat first.
has_other_postmaster() {
	its_postmaster=${1#/proc/} own_postmaster=''
	! is_child "$its_postmaster" || its_postmaster=$PARENT
	{ read -r name <"/proc/$its_postmaster/comm"; } 2>/dev/null || return 1
	case $name in postgres | postmaster) ;; *) return 1 ;; esac
	[ ! -s "$DATA/postmaster.pid" ] || { read -r own_postmaster <"$DATA/postmaster.pid"; } 2>/dev/null || return 1
	[ "${own_postmaster#-}" != "$its_postmaster" ] || return 1
	! tr '\0' '\n' 2>/dev/null <"/proc/$its_postmaster/cmdline" | sed 's/^-D//; s,/*$,,' | grep -q -x -F -e "$DATA" -e "${FD_data_dir%/}"
}

# each_process COMMAND...: call COMMAND with PID STATE PARENT for each process, until it fails.
each_process() {
	for found in $PROCESSES; do
		pid=${found%%:*} state=${found#*:}
		"$@" "$pid" "${state%:*}" "${found##*:}" || return 1
	done
}

is_not_stopped() {
	case $2 in T | t) return 1 ;; esac
}

some_are_stopped() { ! each_process is_not_stopped; }

is_in_scan() {
	case $LINE_END$PROCESSES in *"$LINE_END$1:"*) ;; *) return 1 ;; esac
}

# Read lines 1, 3 and 8 of postmaster.pid into PID_FILE_PID, PID_FILE_STARTED (Unix time) and
# PID_FILE_STATUS. The status is starting, stopping, ready or standby (in recovery and not accepting
# connections). Source: src/include/utils/pidfile.h
read_pid_file() {
	PID_FILE_PID='' PID_FILE_STARTED='' PID_FILE_STATUS=''
	[ -r "$DATA/postmaster.pid" ] || return 0
	{
		{
			read -r PID_FILE_PID && read -r _ && read -r PID_FILE_STARTED && read -r _ && read -r _ && read -r _ &&
				read -r _ && read -r PID_FILE_STATUS
		} <"$DATA/postmaster.pid"
	} 2>/dev/null || :
	# A power cut may have left anything in the file. Single-user mode writes a negative PID.
	is_number "${PID_FILE_PID#-}" || PID_FILE_PID='' PID_FILE_STARTED='' PID_FILE_STATUS=''
}

# Load the facts that were cached while the server was running. REMEMBERED_LIFE identifies the
# postmaster by boot ID, PID and start time. REMEMBERED_START is its start time according to SQL.
# REMEMBERED_ADDRESSES are its listen addresses, in the format of /proc/net/tcp. The file's other
# lines are from print_start_variables.
read_remembered() {
	find_host_state
	MEMORY=$HOST_STATE/$SYSTEM_IDENTIFIER.$FD_port.server
	REMEMBERED_START='' REMEMBERED_LIFE='' REMEMBERED_ADDRESSES=''
	{ read -r REMEMBERED_START boot pid began REMEMBERED_ADDRESSES <"$MEMORY"; } 2>/dev/null || return 0
	REMEMBERED_LIFE="$boot $pid $began"
}

# Set SERVER_STARTED to pg_postmaster_start_time() if available, or else to the time in
# postmaster.pid. They can differ by a minute, because the server writes that file before it
# resolves names and loads libraries. The result is cached per postmaster. Call `listens` first.
read_server_started() {
	SERVER_STARTED=$PID_FILE_STARTED life="$BOOT_ID $PID_FILE_PID $PID_FILE_STARTED"
	read_remembered
	if [ "$life" = "$REMEMBERED_LIFE" ]; then
		SERVER_STARTED=$REMEMBERED_START
	elif [ "$PID_FILE_STATUS" = ready ] && is_in_scan "$PID_FILE_PID"; then
		query_output=$(echo 'select floor(extract(epoch from pg_postmaster_start_time()))::bigint' | sql 0.3) && is_number "$query_output" || return 0
		SERVER_STARTED=$query_output
		{
			mkdir -p "$HOST_STATE" && { echo "$query_output $life $OWN_ADDRESSES" && print_start_variables; } >"$MEMORY.new" &&
				put_in_place "$MEMORY.new" "$MEMORY"
		} 2>/dev/null || :
	fi
}

# Print the postmaster's environment variables that hold paths, such as those of its libraries and
# locales. The others may be secrets. NOTIFY_SOCKET is only for the process that systemd started.
print_start_variables() {
	tr '\n\0' ' \n' <"/proc/$PID_FILE_PID/environ" |
		sed -n -E '/^(NOTIFY_SOCKET|PWD|OLDPWD|_)=/d; /^(LD_[A-Z_]+|PATH|PGPORT)=|^[A-Za-z0-9_]+=[/][a-z0-9_.-]+([/:]|$)/p'
}

# Set POSTMASTER to the PID in postmaster.pid. Fail unless the scan found that PID too, because a
# stale file may name an unrelated process.
find_postmaster() {
	read_pid_file
	POSTMASTER=$PID_FILE_PID
	is_number "$POSTMASTER" && is_in_scan "$POSTMASTER"
}

# A child of the postmaster sets its title to "postgres: ...", while the postmaster keeps its
# original command line. Source: src/backend/utils/misc/ps_status.c.
is_child() {
	title=$(head -c 10 "/proc/$1/cmdline" 2>/dev/null) || {
		[ ! -d "/proc/$1" ]
		return
	}
	case $title in 'postgres: ' | '') ;; *) return 1 ;; esac # empty while it exits
}

# Set RECOVERING to the WAL file named in the startup process's title, if any. Source:
# src/backend/access/transam/xlogrecovery.c, "recovering %s"; PostgreSQL 13 also has it.
read_progress() {
	titles=''
	each_process add_title
	# shellcheck disable=SC2086 # one file per word
	RECOVERING=$(grep -h -s -a -o 'startup .*recovering [0-9A-F]*' /dev/null $titles)
	RECOVERING=${RECOVERING%%"$LINE_END"*}
	RECOVERING=${RECOVERING##* }
}

add_title() { titles="$titles /proc/$1/cmdline"; }

# Succeed if a postmaster is running, even without postmaster.pid. Orphaned backends do not count.
# A crash leaves hundreds of them, so one grep recognizes those that it can.
postmaster_lives() {
	! find_postmaster || return 0
	[ -n "$PROCESSES" ] || return 1
	titles=''
	each_process add_title
	# shellcheck disable=SC2086 # one file per word
	orphans=$(grep -l -s -a '^postgres: ' $titles)
	! each_process is_orphan
}

is_orphan() {
	case $orphans in *"/proc/$1/"*) ;; *) [ ! -d "/proc/$1" ] || is_child "$1" ;; esac
}

# Succeed if this server listens on its port, or if an unknown process listens on an address that
# the server used. The same port on another address, such as a pooler's or a load balancer's, does
# not count. Set OWN_ADDRESSES to the server's listen addresses. Source: proc(5), /proc/net/tcp:
# local address, state 0A, inode.
listens() {
	[ -r /proc/net/tcp ] || cannot "/proc/net/tcp is not readable"
	OWN_ADDRESSES=''
	! is_port_free || return 1
	sockets=$(grep -h -s "^ *[0-9]*: [0-9A-F]*:$(printf '%04X' "$FD_port") [0-9A-F]*:[0-9A-F]* 0A " /proc/net/tcp /proc/net/tcp6)
	[ -n "$sockets" ] || return 1
	# shellcheck disable=SC2012 # ls prints the link targets
	held=$(ls -n "/proc/${PID_FILE_PID:-0}/fd" 2>/dev/null)
	others=''
	while read -r _ at _ _ _ _ _ _ _ inode _; do
		case $held in *"socket:[$inode]"*) OWN_ADDRESSES="$OWN_ADDRESSES ${at%:*}" ;; *) others="$others ${at%:*}" ;; esac
	done <<END
$sockets
END
	[ -z "$OWN_ADDRESSES" ] || return 0
	read_remembered
	[ -n "$REMEMBERED_ADDRESSES" ] || return 0
	for address in $others; do
		case $address in *[!0]*) ;; *) return 0 ;; esac
		case " $REMEMBERED_ADDRESSES " in *" $address "* | *' 00000000 '* | *' 00000000000000000000000000000000 '*) return 0 ;; esac
	done
	return 1
}

# Reading /proc/net/tcp makes the kernel walk its whole connection table, whose size grows with the
# host's memory. That takes as long as the rest of a probe, so the next two functions handle the
# common cases without it.

# Succeed if the cached postmaster is still running, because it keeps its sockets until it exits.
# Call read_boot and read_pid_file first.
listens_as_remembered() {
	read_remembered
	# shellcheck disable=SC3013 # dash, bash, ksh and busybox have -ef
	[ "$REMEMBERED_LIFE" = "$BOOT_ID $PID_FILE_PID $PID_FILE_STARTED" ] && [ -n "$REMEMBERED_ADDRESSES" ] &&
		is_in_scan "$PID_FILE_PID" && [ /proc/self/ns/net -ef "/proc/$PID_FILE_PID/ns/net" ]
}

# Succeed if ss, which queries only listening sockets, shows none on the port. Trust it only if it
# lists at least one socket (sshd's, for example) and prints nothing unexpected.
is_port_free() {
	command -v ss >/dev/null && sockets=$(ss -H -t -n state listening 2>&1) && [ -n "$sockets" ] || return 1
	IFS=$LINE_END
	# shellcheck disable=SC2086 # split into lines
	set -- $sockets
	unset IFS
	for socket in "$@"; do
		case $socket in *":$FD_port "*) return 1 ;; [0-9]*:[0-9]*' '*':*'*) ;; *) return 1 ;; esac
	done
}

# Set GUARD to none, ours or foreign, and load the fields of our marker. Foreign means a
# standby.signal without our marker, as on a regular standby.
read_guard() {
	GUARD_EPOCH='' GUARD_INCIDENT='' GUARD_LAID_AT='' GUARD_LAID_AT_UPTIME='' GUARD_BOOT_ID='' GUARD_LAID_BY=''
	if [ ! -e "$DATA/standby.signal" ]; then
		GUARD=none
	elif [ -f "$DATA/failoverd.guard" ] || [ -L "$DATA/failoverd.guard" ]; then
		GUARD=ours
	else
		GUARD=foreign
	fi
	if [ -L "$DATA/failoverd.guard" ]; then
		read_linked_marker
	elif [ -r "$DATA/failoverd.guard" ]; then
		{
			read_keys epoch:GUARD_EPOCH incident:GUARD_INCIDENT boot_id:GUARD_BOOT_ID laid_at_uptime:GUARD_LAID_AT_UPTIME \
				laid_at:GUARD_LAID_AT laid_by:GUARD_LAID_BY <"$DATA/failoverd.guard"
		} 2>/dev/null || :
	fi
}

# Parse a marker that an earlier release wrote as a symbolic link on a full disk. It holds only the
# first part of the boot ID, which is enough.
read_linked_marker() {
	marker=$(readlink "$DATA/failoverd.guard")
	IFS=,
	# shellcheck disable=SC2086 # split into fields
	set -- $marker
	unset IFS
	GUARD_EPOCH=${1-} GUARD_INCIDENT=${2-} GUARD_LAID_AT=${3-} GUARD_LAID_AT_UPTIME=${4-} GUARD_BOOT_ID=${5-}
}

# Set STARTED to a process's start time, in centiseconds since boot. It distinguishes processes that
# reuse a PID. Source: proc(5), stat, starttime.
read_started() {
	{ read -r stat <"/proc/$1/stat"; } 2>/dev/null || return 1
	# shellcheck disable=SC2086 # split into fields
	set -- ${stat##*) }
	STARTED=${20-}
	is_number "$STARTED"
}

# Succeed if the postmaster started after the guard was created. That is true if the host has
# rebooted since. Otherwise compare times since boot, which cannot be adjusted. If /proc/uptime and
# /proc/PID/stat count from different origins, as in a container, compare wall-clock seconds.
started_after_guard() {
	find_postmaster || return 1
	read_boot
	case $BOOT_ID in "${GUARD_BOOT_ID:-none}"*) ;; *) [ -z "$GUARD_BOOT_ID" ] || return 0 ;; esac
	read_now
	if [ -n "$GUARD_LAID_AT_UPTIME" ] && read_started "$POSTMASTER" && [ "$STARTED" -le "$NOW" ]; then
		centiseconds "$GUARD_LAID_AT_UPTIME"
		is_number "$NUMBER" && [ "$STARTED" -gt "$NUMBER" ]
	else
		is_number "$PID_FILE_STARTED" && is_number "$GUARD_LAID_AT" && [ "$PID_FILE_STARTED" -gt "$GUARD_LAID_AT" ]
	fi
}

belongs_to_postmaster() { [ "$1" = "$POSTMASTER" ] || [ "$3" = "$POSTMASTER" ]; }

# Succeed if the server was restarted after the guard was created (by a unit with Restart=, for
# example), is a standby, and no process of the previous postmaster remains. During crash recovery
# the server rejects connections, so fall back to the control file. A promotion would have removed
# standby.signal.
runs_under_guard() {
	read_guard
	{ [ "$GUARD" = ours ] && started_after_guard && each_process belongs_to_postmaster; } || return 1
	case $(echo 'select pg_is_in_recovery()' | sql) in
	t) return 0 ;;
	f) return 1 ;;
	esac
	read_control
	case $CONTROL_STATE in *recovery*) return 0 ;; *) return 1 ;; esac
}
