# If $owner is set, the file is a program that this user must be able to run.
is_done() { echo "$sum  $path" | sha256sum -c >/dev/null 2>&1 && { [ -z "${owner-}" ] || as_owner test -x "$path"; }; }

act() {
	# Other users must be able to enter a new directory, even if root has a strict umask.
	(umask 022 && create_directory "${path%/*}")
	printf '%s' "$content" | write_draft "$path" "$mode" "$owned_by"
	# shellcheck disable=SC2086 # words
	[ -z "$check" ] || $check "$path.new"
	put_in_place "$path.new" "$path"
}

take_back() { remove_files "$path"; }

is_gone() { [ ! -e "$path" ]; }
