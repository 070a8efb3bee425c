# Replaces the text of a file, keeping its owner, its mode and any symbolic link to it.
has_sum() { echo "$1  $path" | sha256sum -c >/dev/null 2>&1; }

is_done() { has_sum "$sum"; }

write() { printf '%s' "$1" | replace_file "$(readlink -f "$path")"; }

act() {
	if ! has_sum "$old_sum"; then
		echo "$path was edited while setup was running" >&2
		exit 1
	fi
	write "$content"
}

take_back() { write "$old_content"; }
