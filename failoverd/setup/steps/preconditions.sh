# The precondition of each setup step. `can_STEP` runs with the variables and functions of STEP.sh,
# before setup makes its first change on any host. It changes nothing, and calls `refuse` if the step
# would fail.
export REFUSED=0 # the exit status of the check
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin

# refuse TEXT: report a problem and its fix on one line. The other conditions are still checked.
refuse() {
	printf '%s\n' "$1" | tr '\n' ' '
	echo
	REFUSED=1
	return 1
}

is_root() { [ "$(id -u)" = 0 ]; }

needs() {
	for needed; do command -v "$needed" >/dev/null 2>&1 || refuse "$needed is not installed. Install it."; done
}

needs_root() { is_root || refuse "This requires root, but setup runs as $(id -un). Run it as root or with sudo."; }

# nearest PATH: print the path, or else its closest parent that exists.
nearest() {
	existing=$1
	while [ -n "$existing" ] && [ ! -e "$existing" ] && [ ! -L "$existing" ]; do existing=${existing%/*}; done
	printf '%s\n' "${existing:-/}"
}

# mount_options PATH: print the options of the file system that holds the path, between commas.
mount_options() {
	resolved=$(readlink -f "$1") longest='' found=''
	while read -r _ point _ options _; do
		case $resolved/ in "${point%/}"/*) [ "${#point}" -lt "${#longest}" ] || longest=$point found=$options ;; esac
	done </proc/self/mounts
	printf ',%s,\n' "$found"
}

# can_create_in DIRECTORY [as_owner]: check that the directory and files in it can be created.
can_create_in() {
	folder=$(nearest "$1")
	[ -d "$folder" ] || refuse "$folder is not a directory. Move it away." || return
	case $(mount_options "$folder") in *,ro,*) refuse "$folder is on a read-only file system. Make it writable." || return ;; esac
	# shellcheck disable=SC2016 # for the inner shell
	${2-} sh -c '[ -w "$1" ] && [ -x "$1" ]' sh "$folder" ||
		refuse "$(${2-} id -un) cannot write to $folder. Check its owner, mode and attributes: ls -ld $folder"
	# Root may use reserved blocks. Some virtual file systems report no size at all.
	if is_root && [ -z "${2-}" ]; then free_blocks=%f; else free_blocks=%a; fi
	case $(stat -f -c "%b $free_blocks" "$folder" 2>/dev/null) in
	[1-9]*' 0') refuse "The file system of $folder is full. Free some space." ;;
	esac
}

# can_replace FILE [as_owner]: check that a new file can be written and renamed to FILE.
can_replace() {
	can_create_in "${1%/*}" "${2-}" || return
	[ ! -d "$1" ] || refuse "$1 is a directory. Move it away."
	[ -e "$1" ] || return 0
	! grep -qF " $1 " /proc/self/mounts || refuse "$1 is a mount point, so it cannot be replaced. Unmount it."
	# The only file that root cannot write to is an immutable one.
	[ -w "$1" ] || ! is_root || refuse "$1 is immutable. To allow changes: chattr -i $1"
}

# can_run_from FILE: check that the data directory's owner could run a program at that path.
can_run_from() {
	folder=$(nearest "${1%/*}")
	as_owner test -x "$folder" || refuse "$owner cannot enter $folder. To allow it: chmod o+x $folder (and its parents)"
	case $(mount_options "$folder") in *,noexec,*) refuse "$folder is mounted with noexec. Mount it without that option." ;; esac
}

can_file() {
	needs sha256sum
	can_replace "$path"
	[ -z "${owner-}" ] || can_run_from "$path"
	case $owned_by in
	'') ;;
	:*)
		getent group "${owned_by#:}" >/dev/null || refuse "The group ${owned_by#:} does not exist. Create it."
		id -Gn | tr ' ' '\n' | grep -qxF "${owned_by#:}" || needs_root
		;;
	*) [ "$(id -un)" = "$owned_by" ] || needs_root ;;
	esac
	[ -n "$check" ] || return 0
	draft=$(mktemp) || return 0
	trap 'rm -f "$draft"' EXIT
	printf '%s' "$content" >"$draft"
	# shellcheck disable=SC2086 # words
	complaint=$($check "$draft" 2>&1) || refuse "${check%% *} rejects the file. ${complaint:-Use --print and correct it by hand.}"
}

can_edit() {
	needs sha256sum
	can_replace "$(readlink -f "$path")"
	[ -w "$path" ] || refuse "$(id -un) cannot write to $path. Run setup as root."
}

can_lines() {
	if [ -e "$path" ]; then
		{ [ -f "$path" ] && [ -w "$path" ]; } || refuse "$(id -un) cannot append to $path. Check it: ls -ld $path" || return
		[ "$(stat -L -c %u "$path")" = "$(id -u)" ] || needs_root
		path=$(readlink -f "$path")
	fi
	can_replace "$path"
}

can_reread_secrets() { needs nsenter awk; }

can_service() {
	needs_root
	case $(systemctl is-enabled failoverd 2>/dev/null) in
	masked*) refuse "failoverd.service is masked. To allow it to start: systemctl unmask failoverd" ;;
	esac
}

# Test a transaction by running it and rolling it back. ALTER SYSTEM cannot be rolled back, so only
# its preconditions are checked.
can_sql() {
	case $statements in
	*'COMMIT;')
		complaint=$(printf '%s\n' "set lock_timeout = '10s';" "${statements%COMMIT;}ROLLBACK;" | run_sql 2>&1 >/dev/null) ||
			refuse "PostgreSQL rejects the statements: $(printf '%s\n' "$complaint" | grep -v -E '^(LINE|WARNING| )' | tail -n 3)"
		;;
	*'alter system'*)
		[ "$(sql -c "select current_setting('allow_alter_system', true)")" != off ] ||
			refuse "allow_alter_system is off. Turn it on, or change the setting yourself in postgresql.conf."
		directory=$(sql -c 'show data_directory') || exit
		can_replace "$directory/postgresql.auto.conf" as_owner
		[ ! -e "$directory/postgresql.auto.conf" ] || as_owner test -w "$directory/postgresql.auto.conf" ||
			refuse "$directory/postgresql.auto.conf is read-only. Make it writable, or change the setting yourself in postgresql.conf."
		;;
	esac
}

can_conninfo() { can_replace "$data_dir/postgresql.auto.conf" as_owner; }

can_tls() {
	can_replace "$data_dir/postgresql.auto.conf" as_owner
	has_certificate || are_readable server.crt server.key || for file in "$data_dir/server.crt" "$data_dir/server.key"; do
		[ ! -e "$file" ] || refuse "$file is not part of a readable certificate and key. Complete it, or move it away."
	done
}

can_access_rules() {
	find_file
	can_replace "$file"
	is_root || [ "$(stat -c %u "$file")" = "$(id -u)" ] ||
		refuse "$file belongs to $(stat -c %U "$file"). Log in as root, or use --print and add the rules by hand."
}

can_authorized_key() {
	find_file
	[ "$configured" != none ] ||
		refuse "sshd reads no authorized_keys file for $owner (AuthorizedKeysFile none). Use --print and add the key by hand." || return
	if is_managed_by_root; then
		is_root || refuse "Only root can write to $file. Log in as root, or use --print and add the key by hand." || return
		can_replace "$file"
	else
		can_replace "$file" as_owner
	fi
	accepts_key_type "${key%% *}" ||
		refuse "sshd does not accept ${key%% *} keys. Move failoverd's key file away, and setup creates one that it accepts."
}

can_start_gate() {
	needs sha256sum
	can_replace "$path"
	can_run_from "$path"
	can_create_in "${state_dir:-$(getent passwd "$owner" | cut -d : -f 6)/.failoverd}" as_owner
	[ -n "$unit" ] || return 0
	needs systemctl
	can_replace "$drop_in"
	[ ! -d "${drop_in%/*}" ] || can_owner_list "${drop_in%/*}" ||
		refuse "$owner cannot list ${drop_in%/*}, so the start gate could not be verified. To allow it: chmod o+rx ${drop_in%/*}"
}

can_health_responder() {
	needs sha256sum systemctl setpriv
	id "$account" >/dev/null 2>&1 || needs useradd
	for installed in "$path" "$passfile" "$units/$socket"; do can_replace "$installed"; done
	case $(mount_options /proc) in
	*,hidepid=*gid=* | *,gid=*hidepid=*) ;; # the account may be in that group
	*,hidepid=*) refuse "/proc is mounted with hidepid, so $account could not see which unit runs PostgreSQL. Let the daemon serve the checks: docs/load-balancers.md" ;;
	esac
	[ ! -d "${gate_file%/*}" ] || ! is_root || can_account_enter "${gate_file%/*}" ||
		refuse "$account cannot enter ${gate_file%/*}, so the primary would fail its health checks. To allow it: chmod o+x ${gate_file%/*}"
	id "$account" >/dev/null 2>&1 || can_account_enter "$socket_dir" ||
		refuse "Other users cannot enter $socket_dir, so $account could not connect. To allow it: chmod o+x $socket_dir"
	{ [ -n "$starts" ] && ! systemctl is-active --quiet "$socket"; } || return 0
	for listener in $(ss -ltn 2>/dev/null | tr -s ' ' | cut -d ' ' -f 4 | tr '*[]' 'A()'); do
		case $address in 0.0.0.0:* | '[::]':*) ;; *:*) false ;; esac && listener=A:${listener##*:}
		case $listener in
		"$(printf %s "$address" | tr '[]' '()')" | "0.0.0.0:${address##*:}" | "A:${address##*:}")
			refuse "Another program listens on $address. Stop it, or choose another --health-port."
			;;
		esac
	done
}

can_stop() {
	[ -z "$unit" ] || is_root || sudo -n -l systemctl stop "$unit" >/dev/null 2>&1 ||
		refuse "$(id -un) may not stop $unit. Log in as root."
}

can_move_aside() {
	can_stop
	directory=$(readlink -f "$data_dir")
	can_create_in "${directory%/*}"
	[ "$(stat -c %d "$directory")" = "$(stat -c %d "$directory/..")" ] ||
		refuse "$directory is a mount point, so it cannot be renamed. Stop its server, and empty it."
}

can_new_standby() {
	needs base64
	[ -z "$unit" ] || needs_root
	while IFS= read -r directory; do can_create_in "$directory"; done <<END
$private
END
}

can_old_version() {
	[ -z "$old_unit" ] || needs_root
	[ -z "$stops" ] || can_stop
}

can_reload() { :; }

can_retire() { can_stop; }
