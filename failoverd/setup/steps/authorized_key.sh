find_file() {
	home=$(getent passwd "$owner" | cut -d : -f 6)
	file=$(sshd -T -C "user=$owner,host=localhost,addr=127.0.0.1" 2>/dev/null | sed -n 's/^authorizedkeysfile \([^ ]*\).*/\1/p')
	file=$(echo "${file:-.ssh/authorized_keys}" | sed "s,%h,$home,g; s,%u,$owner,g")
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
	grep -vF "$blob" "$file" 2>/dev/null
	grep -F "$blob" "$file" 2>/dev/null | grep -F 'from="' | grep -vF "from=\"$from\""
}

# Write as the owner, so that a symlink in the owner's home cannot redirect a write by root.
write() {
	# shellcheck disable=SC2016 # for the inner shell
	as_owner sh -c 'umask 077; mkdir -p "${1%/*}"; cat >"$1.new" && mv "$1.new" "$1"' sh "$file"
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
