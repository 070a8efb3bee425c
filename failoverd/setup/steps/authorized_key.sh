find_file() {
	home=$(getent passwd "$owner" | cut -d : -f 6)
	connection="user=$owner,host=$from,addr=$from"
	configured=$(sshd_setting authorizedkeysfile "$connection" | cut -d ' ' -f 1)
	file=$(echo "${configured:-.ssh/authorized_keys}" | sed "s,%h,$home,g; s,%u,$owner,g; s,%U,$(id -u "$owner"),g")
	case $file in /*) ;; *) file=$home/$file ;; esac
	line="restrict,from=\"$from\",command=\"$command\" $key"
}

is_done() {
	find_file
	grep -qxF "$line" "$file" 2>/dev/null
}

# Print the lines to keep: other keys, and this key's entries for other failoverd hosts.
others() {
	blob=$(echo "$key" | cut -d ' ' -f 2)
	grep -vF "$blob" "$file" 2>/dev/null || :
	grep -F "$blob" "$file" 2>/dev/null | grep -F 'from="' | grep -vF "from=\"$from\""
}

# Succeed if the file is in a directory such as /etc/ssh/keys: root owns every directory on the way,
# and the data directory's owner can write to none.
is_managed_by_root() {
	for directory in "${file%/*}" "$(readlink -f "${file%/*}")"; do
		while [ -n "$directory" ] && [ "$directory" != / ]; do
			if [ -e "$directory" ]; then
				{ [ "$(stat -L -c %u "$directory")" = 0 ] && ! as_owner test -w "$directory"; } || return 1
			fi
			directory=${directory%/*}
		done
	done
}

# Write standard input to the authorized_keys file. Unless root manages that file, write as the data
# directory's owner, so that a symlink created by that user cannot redirect a write by root.
write() {
	if is_managed_by_root; then
		(umask 022 && create_directory "${file%/*}") # sshd reads the file as the user who logs in
		if [ -e "$file" ]; then replace_file "$file"; else replace_file "$file" 644; fi
	else
		(umask 077 && write_as as_owner create_directory "${file%/*}")
		write_as as_owner replace_file "$file" 600
	fi
	! command -v restorecon >/dev/null || restorecon -R "${file%/*}"
}

act() {
	find_file
	{
		others || :
		printf '%s\n' "$line"
	} | write
}

take_back() {
	find_file
	others | write
}

is_gone() {
	find_file
	! grep -F "$(echo "$key" | cut -d ' ' -f 2)" "$file" 2>/dev/null | grep -qF "from=\"$from\""
}
