# Try out a change of postgresql.auto.conf, a start of the server, and what it would do in the other
# role. The server and its files are not touched.

# Another postgresql.auto.conf for the trial start, which `failoverd set` uses to test new values.
TRIAL_SETTINGS=

# Print the values that a start would use, and the errors that PostgreSQL can already see in its
# files. pg_hba.conf comes last, because reading it fails if the file is missing.
say_next_settings() {
	printf '%s\n' "with file as materialized (select lower(name) as name, setting, seqno, error from pg_file_settings),
		next as (select name, setting as now, case when source in ('command line', 'override') then setting
		  else coalesce((select setting from file where name = s.name order by seqno desc limit 1),
		    case when source = 'configuration file' and not exists (select from file where name is null)
		         then boot_val else setting end) end as setting
		  from pg_settings s where name ~ '^(max_|ssl_|recovery_target|archive_)' or name in ('primary_conninfo', 'port',
		    'huge_pages', 'hot_standby', 'recovery_min_apply_delay', 'restore_command',
		    'listen_addresses', 'unix_socket_directories', 'logging_collector', 'log_directory'))
		select case when name = 'primary_conninfo' then 'saved_conninfo_b64=' ||
		              translate(encode(decode(replace(setting, '\\', '\\\\'), 'escape'), 'base64'), chr(10), '')
		            when name = 'ssl_passphrase_command' then name || '=' || (setting <> '')
		            else name || '=' || setting end from next
		union all select 'in_recovery=' || pg_is_in_recovery();
		select 'hba_error=' || coalesce(min('line ' || line_number || ': ' || error) filter (where type is null),
		  case when count(*) = 0 then 'it has no rules' end, '') from pg_hba_file_rules;" | sql 3
}

# next_setting NAME: set VALUE from the output of say_next_settings, which is in NEXT_SETTINGS.
next_setting() {
	VALUE=$LINE_END$NEXT_SETTINGS
	case $VALUE in *"$LINE_END$1="*) VALUE=${VALUE#*"$LINE_END$1="} ;; *) VALUE='' ;; esac
	VALUE=${VALUE%%"$LINE_END"*}
}

# Create the directory SCRATCH, which is removed on exit.
make_scratch() {
	make_room || return 1
	SCRATCH=$ROOM
	trap 'rm -rf "$SCRATCH"' EXIT
	trap 'exit 143' HUP PIPE TERM
}

# Succeed if a file can be written in the data directory. It is unlinked at once, so that it does not
# disturb someone who copies the directory. Base backups skip its name.
is_data_directory_writable() {
	probe=$DATA/pgsql_tmp.failoverd.$$
	# shellcheck disable=SC2094 # the file stays open
	{ rm "$probe" && echo; } >"$probe"
}

# Print why postgresql.auto.conf could not be replaced, as CODE DETAIL. The test runs
# write_settings, as a failover does, but on a copy. An immutable flag or a mount on the original
# would not affect the copy, so those are checked separately.
why_settings_are_unwritable() {
	original=$DATA/postgresql.auto.conf
	is_data_directory_writable 2>/dev/null || { echo "failed no file can be created in $DATA" && return; }
	if [ -e "$original" ]; then
		[ -r "$original" ] || { echo unreadable && return; }
		attributes=$(lsattr -d "$original" 2>/dev/null)
		case ${attributes%% *} in *[ia]*) echo immutable && return ;; esac
		mount_point=$(printf '%s' "$original" | sed 's/\\/\\134/g; s/ /\\040/g')
		! grep -q -s -F " $mount_point " /proc/self/mountinfo || { echo mounted && return; }
	fi
	# shellcheck disable=SC2317,SC2329 # a copy need not be durable, and some hosts would flush every disk
	sync() { :; }
	errors=$({
		{ [ ! -e "$original" ] || cp -p "$original" "$SCRATCH/"; } && write_settings "primary_conninfo = ''" "$SCRATCH"
	} 2>&1) || echo "failed $(first_line "$errors")"
}

# Put into SCRATCH what a postmaster needs until it has loaded its libraries.
prepare_trial_postmaster() {
	{
		mkdir "$SCRATCH/global" "$SCRATCH/base" "$SCRATCH/pg_notify" "$SCRATCH/pg_dynshmem" &&
			cp "$DATA/PG_VERSION" "$SCRATCH/" && cp "$DATA/global/pg_control" "$SCRATCH/global/" &&
			ln -s "$FD_bin_dir/postgres" "$SCRATCH/failoverd-trial" &&
			owned "$SCRATCH" "$SCRATCH/PG_VERSION" "$SCRATCH/global" "$SCRATCH/global/pg_control" "$SCRATCH/base" \
				"$SCRATCH/pg_notify" "$SCRATCH/pg_dynshmem"
	} 2>/dev/null
}

# run_trial_postmaster ARGUMENT...: run a postmaster on SCRATCH, and set TRIAL to its output. Fail if
# that shows nothing. The program runs under another name, so that nothing mistakes it for a server.
run_trial_postmaster() {
	# shellcheck disable=SC2046 # split into options
	TRIAL=$(run_postgres 3 "$SCRATCH/failoverd-trial" "$@" -c data_directory="$SCRATCH" $(print_isolation '') 2>&1)
	case $? in 124 | 125 | 137 | 143) return 1 ;; esac
	case $TRIAL in *'checksum in control file'* | *'"root" execution'*) return 1 ;; esac # the copy was torn, or we cannot switch users
}

trial_error() {
	error=$(printf '%s\n' "$TRIAL" | grep -v -E 'system is shut down|skipping missing|LOG:  starting |^(WARNING|HINT|LOCATION)' |
		sed -E 's/^(FATAL|LOG|DETAIL): +//' | tail -n 2 | tr '\n' ';' | sed "s/;\$//; s/;/; /g")
	replace_text "${error:-the postmaster exits without a message}" "$SCRATCH" "$DATA"
}

# Start a trial postmaster with the server's own configuration. It parses the configuration, and loads
# the preloaded libraries and the TLS files. Version 15 and later then print the size of the shared
# memory and exit. Older versions exit because they have nowhere to listen. No version opens a socket
# or starts another process.
say_trial_start() {
	find_configuration
	prepare_trial_postmaster || return 1
	trial_settings=${TRIAL_SETTINGS:-$DATA/postgresql.auto.conf}
	[ ! -e "$trial_settings" ] || ln -s -f "$trial_settings" "$SCRATCH/" 2>/dev/null || return 1
	# Only report a wrong mode. Giving it to the scratch directory could let other users write there.
	case $(stat -c %a "$DATA") in 700 | 750 | 2700 | 2750) ;; *) say start_problem "the mode of $DATA must be 0700 or 0750" ;; esac
	IFS=$LINE_END
	# shellcheck disable=SC2086 # one option per line
	set -- $START_OPTIONS
	unset IFS
	for name in ssl_cert_file ssl_key_file ssl_ca_file ssl_crl_file ssl_crl_dir ssl_dh_params_file; do
		next_setting "$name"
		case $VALUE in '' | /*) ;; *) set -- "$@" -c "$name=$DATA/$VALUE" ;; esac
	done
	next_setting ssl_passphrase_command
	[ "$VALUE" != true ] || set -- "$@" -c ssl=off # that command may prompt a person
	# The paths in pg_hosts.conf (version 19) may be relative to the data directory, and no option moves them.
	next_setting ssl_sni
	case $VALUE in [Oo][Nn] | [TtYy1]*) set -- "$@" -c ssl=off ;; esac
	read -r major <"$DATA/PG_VERSION"
	if [ "$major" -ge 15 ]; then
		set -- -C shared_memory_size "$@"
	else
		set -- "$@" -c shared_buffers=1MB -c huge_pages=off
	fi
	run_trial_postmaster "$@" -D "$CONFIG_DIR" -c config_file="$CONFIG_FILE" || return 1
	case $TRIAL in *'no socket created for listening'*) return 0 ;; esac
	megabytes=${TRIAL##*"$LINE_END"}
	if is_number "$megabytes"; then say_memory_problem "$megabytes"; else say start_problem "$(trial_error)"; fi
}

# say_memory_problem MEGABYTES: report if the kernel would refuse that much shared memory. Source:
# Linux, Documentation/mm/overcommit-accounting.rst.
say_memory_problem() {
	total_kb=0 huge_kb=0
	while read -r key value _; do
		case $key in MemTotal: | SwapTotal:) total_kb=$((total_kb + value)) ;; Hugetlb:) huge_kb=$value ;; esac
	done </proc/meminfo
	# dash's `read` fails here: it reads byte by byte, and a numeric sysctl file allows only one read.
	overcommit=$(cat /proc/sys/vm/overcommit_memory 2>/dev/null) || overcommit=1
	next_setting huge_pages
	if [ "$VALUE" = on ] && grep -q Hugetlb /proc/meminfo && [ "$1" -gt $((huge_kb / 1024)) ]; then
		say start_problem "huge_pages is on and the server needs $1 MB, but the host has $((huge_kb / 1024)) MB of huge pages"
	elif [ "$overcommit" != 1 ] && [ "$1" -gt $((total_kb / 1024)) ]; then
		say start_problem "the server needs $1 MB of shared memory, but the host has $((total_kb / 1024)) MB including swap"
	fi
}

# is_writable_directory PATH: test as the server's owner. A relative path starts at the data directory.
is_writable_directory() {
	# shellcheck disable=SC2016,SC2086 # the inner shell expands the script; split the prefix
	timeout -k 1 2 $FD_become sh -c 'cd "$1" && [ -d "$2" ] && [ -w "$2" ]' sh "$DATA" "$1" 2>/dev/null
}

# Report the problems that would make a start fail at a later stage than the trial postmaster
# reaches.
say_later_start_problems() {
	next_setting hba_error
	case $NEXT_SETTINGS in *hba_error=*) ;; *) VALUE=$(complaint "$NEXT_SETTINGS") ;; esac
	[ -z "$VALUE" ] || say start_problem "pg_hba.conf cannot be loaded (${VALUE#psql: })"
	next_setting port
	[ "$VALUE" = "$FD_port" ] || say start_problem "the server would listen on port $VALUE instead of $FD_port"
	next_setting unix_socket_directories
	printf '%s\n' "$VALUE" | tr ',' '\n' | sed 's/^[ "]*//; s/[ "]*$//' | while IFS= read -r directory; do
		case $directory in '' | @*) continue ;; esac
		is_writable_directory "$directory" </dev/null || say start_problem "the server cannot create its socket in $directory"
	done
	next_setting logging_collector
	case $VALUE in on | true | yes | 1)
		next_setting log_directory
		case $VALUE in /*) ;; *) VALUE=$DATA/$VALUE ;; esac
		directory=${VALUE%/}
		[ -e "$directory" ] || directory=${directory%/*}/ # the server creates the last component
		is_writable_directory "$directory" || say start_problem "the server cannot write its log in $VALUE"
		;;
	esac
	say_listen_problem
	[ ! -e "$DATA/recovery.conf" ] || say start_problem "$DATA/recovery.conf exists, which PostgreSQL refuses"
	next_setting in_recovery
	if [ "$VALUE" != true ] && [ -e "$DATA/backup_label" ]; then
		say start_problem "$DATA/backup_label exists, so the server would try to restore a backup"
	fi
}

# Report if the host has none of the listen addresses. Only IPv4 addresses are checked, not names.
say_listen_problem() {
	next_setting listen_addresses
	case $VALUE in '' | *[!0-9.,\ ]* | *0.0.0.0* | *127.*) return 0 ;; esac
	assigned=$(timeout -k 1 2 ip -o addr show 2>/dev/null) && ! grep -q -s 1 /proc/sys/net/ipv4/ip_nonlocal_bind || return 0
	for address in $(printf '%s' "$VALUE" | tr , ' '); do
		case $assigned in *" $address/"* | *" $address "*) return 0 ;; esac
	done
	say start_problem "the host has none of the addresses in listen_addresses ($VALUE)"
}

# Report settings such as max_connections that would be lower than the primary's after a restart. A
# standby then refuses to start. Its control file records the primary's values.
say_lowered_limits() {
	for pair in max_connections:max_connections max_worker_processes:max_worker_processes max_wal_senders:max_wal_senders \
		max_prepared_transactions:max_prepared_xacts max_locks_per_transaction:max_locks_per_xact; do
		required=${CONTROL_OUTPUT#*"${pair#*:} setting:"}
		required=${required%%"$LINE_END"*}
		required=${required##* }
		next_setting "${pair%:*}"
		! is_number "$VALUE" || ! is_number "$required" || [ "$VALUE" -ge "$required" ] ||
			say start_problem "${pair%:*} would be $VALUE after a restart, which is less than the primary's $required"
	done
}

# Report a masked unit, and a time limit that systemd applies to crash recovery. With these types of
# unit, the start lasts until the server accepts connections. Source: systemd.service(5), TimeoutStartSec.
say_start_timeout() {
	name_unit
	[ -n "$UNIT" ] || return 0
	properties=$(timeout -k 1 2 systemctl show -p Type -p TimeoutStartUSec -p LoadState "$UNIT" 2>/dev/null)
	case $properties in *LoadState=masked*) say start_problem "the unit $UNIT is masked" ;; esac
	case $properties in *Type=notify* | *Type=forking*) ;; *) return 0 ;; esac
	limit=${properties#*TimeoutStartUSec=}
	case ${limit%%"$LINE_END"*} in 0 | infinity) ;; *) say start_timeout "${limit%%"$LINE_END"*}" ;; esac
}

# Report the settings and files that decide how the server behaves as a standby or in a promotion.
# Source: PostgreSQL documentation, "Database File Layout".
say_role_files() {
	printf '%s\n' "$NEXT_SETTINGS" | sed -n -E 's/^(recovery_[a-z_]+|hot_standby)=/next_setting=&/p'
	for file in standby.signal recovery.signal; do
		[ ! -e "$DATA/$file" ] || say signal_file "$file"
	done
	# shellcheck disable=SC2016,SC2046,SC2086 # the inner shell expands the script; split the prefix and the list
	timeout -k 1 2 $FD_become sh -c 'cd "$0" && for path; do [ -d "$path" ] && [ -w "$path" ] || echo "unusable_directory=$path"; done' \
		"$DATA" base global pg_commit_ts pg_dynshmem pg_logical/mappings pg_logical/snapshots pg_multixact/members \
		pg_multixact/offsets pg_notify pg_replslot pg_serial pg_snapshots pg_subtrans pg_tblspc pg_twophase pg_wal \
		pg_wal/archive_status pg_xact $(cd "$DATA" && set +f && ls -d base/[0-9]* base/pgsql_tmp 2>/dev/null) 2>/dev/null
	say_volatile_directories
	say role_files yes
}

# Report the socket directories under /run that neither the packages, tmpfiles.d nor the unit create
# at boot. Source: tmpfiles.d(5).
say_volatile_directories() {
	next_setting unix_socket_directories
	for directory in $(printf '%s' "$VALUE" | tr ',"' '  '); do
		name=${directory%/}
		case $name in /run/?* | /var/run/?*) name=${name#*/run/} ;; *) continue ;; esac
		if [ "$name" = postgresql ] || grep -rqsF "/run/$name" /etc/tmpfiles.d /usr/lib/tmpfiles.d; then continue; fi
		name_unit
		{ [ -n "$UNIT" ] && timeout -k 1 2 systemctl cat "$UNIT" 2>/dev/null | grep -qF -e "$name"; } ||
			say volatile_directory "$directory"
	done
}

# run_as_archiver SCRIPT: run shell commands as the server would run its archive_command, and set
# OUTPUT. The script travels through a pipe, because it may contain secrets.
run_as_archiver() {
	# shellcheck disable=SC2016,SC2086 # the inner shell expands $1; split the command prefix into words
	OUTPUT=$(printf '%s\ncd "$1" && {\n%s\n} </dev/null\n' "$SERVER_ENVIRONMENT" "$1" |
		timeout -k 1 3 $FD_become sh -s -- "$DATA" 2>&1)
}

# print_archive_check COMMAND: print the archive tool's own check, with the options of this
# archive_command. Print nothing for another tool, or if the command does more than call the tool.
# pgBackRest's `check` needs the primary, and switches its WAL file. So it is asked for a file that no
# archive has instead: it verifies the paths, the repository and the stanza, and then exits with 1.
print_archive_check() {
	case $1 in *[\;\&\|\<\>\`]* | *\$\(*) return 0 ;; esac
	case " $1" in
	*[\ /]pgbackrest\ *archive-push*)
		printf '%s ' "$1" | sed -E 's/ archive-push / /; s/ [^ ]*%p[^ ]*//; s/ --(no-)?(archive|compress|log)-[^ ]*//g'
		echo '--log-level-console=error --log-level-file=off archive-get 7FFFFFFF.history failoverd.tried || [ $? = 1 ]'
		;;
	*[\ /]barman-wal-archive\ * | *[\ /]barman-cloud-wal-archive\ *) # it validates the file's name
		printf '%s\n' "$1" | sed 's/wal-archive /&--test /; s/%[pf]/000000010000000000000001/g'
		;;
	esac
}

# Test a standby's archive_command without archiving anything: its programs and local directories
# must exist, and the tool's own check must pass.
say_archiving() {
	next_setting archive_mode
	case $VALUE in off | false | no | 0) return 0 ;; esac
	next_setting archive_library
	[ -z "$VALUE" ] || return 0
	next_setting archive_command
	case $VALUE in '' | '(disabled)') return 0 ;; esac
	read_server_environment '[A-Za-z][A-Za-z0-9_]*'
	case " $VALUE" in *PATH=* | *[\ \;]cd\ * | *[\ \;].\ * | *source\ *) return 0 ;; esac # it changes where programs are found
	for program in $(printf '%s\n' "$VALUE" | sed -E "s/'[^']*'|\"[^\"]*\"/?/g; s/[<>]&/>/g" | tr ';&|' '\n' |
		sed -n -E 's,^ *([A-Za-z/][A-Za-z0-9_./-]*)( .*)?$,\1,p'); do
		run_as_archiver "program=\$(command -v $program) && case \$program in /*) test -x \"\$program\" ;; esac"
		case $? in 1 | 127) say archive_problem "the program $program is missing or not executable" && return ;; esac
	done
	case $VALUE in *cp\ * | *zip\ * | *zstd\ * | *lz4\ * | *xz\ * | *rsync\ *) is_copy=yes ;; *) is_copy=no ;; esac
	case $VALUE in *ssh* | *mkdir* | *:*) is_copy=no ;; esac
	[ "$is_copy" = no ] || for directory in $(printf '%s\n' "$VALUE" | tr " >\"'" '\n' | sed -n -E 's,^(/[A-Za-z0-9_./-]*)/[^/]*%f[^/]*$,\1,p'); do
		is_writable_directory "$directory" || { say archive_problem "the directory $directory is missing or not writable" && return; }
	done
	script=$(print_archive_check "$VALUE")
	[ -n "$script" ] || return 0
	run_as_archiver "$script"
	case $? in
	0 | 124 | 137 | 143) ;;
	*)
		error=$(printf '%s\n' "$OUTPUT" | sed -n -E 's/.*ERROR: (\[[0-9]+\]: .{1,200}).*/: \1/p' | head -n 1)
		say archive_problem "a test with the archive tool fails$error"
		;;
	esac
}

verb_rehearse() {
	need mkdir cp mv rm ln tail
	begin_step rehearsal
	find_data_dir
	NEXT_SETTINGS=$(say_next_settings) || say_if_interrupted "$NEXT_SETTINGS"
	next_setting in_recovery
	[ -n "$VALUE" ] || not_done not_read "$(complaint "$NEXT_SETTINGS")"
	say in_recovery "$VALUE" data_dir "$DATA"
	# Try the command that only the other role runs. It may wait for a network, so it runs alongside.
	if [ "$VALUE" = true ]; then
		begin_step archiving
		say_archiving &
	else
		begin_step ''
		next_setting restore_command
		try_restore_command "$VALUE" &
	fi
	next_setting saved_conninfo_b64
	say saved_conninfo_b64 "$VALUE"
	begin_step start
	if make_scratch; then
		say unwritable "$(why_settings_are_unwritable)"
		! say_trial_start || say start_tried yes
	fi
	say_later_start_problems
	next_setting in_recovery
	[ "$VALUE" != true ] || say_lowered_limits
	say_start_timeout
	begin_step role
	say_role_files
	wait
	finish 0 rehearsed ""
}
