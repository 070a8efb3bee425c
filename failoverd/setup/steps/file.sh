# If $owner is set, the file is a program that this user must be able to run.
is_done() { echo "$sum  $path" | sha256sum -c >/dev/null 2>&1 && { [ -z "${owner-}" ] || as_owner test -x "$path"; }; }

act() {
	# Other users must be able to enter a new directory, even if root has a strict umask.
	(umask 022 && mkdir -p "${path%/*}")
	(umask 077 && printf '%s' "$content" >"$path.new")
	[ -z "$owned_by" ] || chown "$owned_by" "$path.new"
	chmod "$mode" "$path.new"
	# shellcheck disable=SC2086 # words
	[ -z "$check" ] || $check "$path.new"
	mv "$path.new" "$path"
}

take_back() { rm "$path"; }

is_gone() { [ ! -e "$path" ]; }
