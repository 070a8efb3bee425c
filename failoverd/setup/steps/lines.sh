is_done() { [ -z "$(missing)" ]; }

missing() {
	printf '%s\n' "$text" | while IFS= read -r line; do
		grep -qsxF -e "$line" "$path" || printf '%s\n' "$line"
	done
}

act() {
	mkdir -p "${path%/*}"
	added=$(missing)
	printf '%s\n' "$added" >>"$path"
	chmod 644 "$path"
}

take_back() {
	[ -e "$path" ] || return 0
	kept=$(grep -vxF -e "$text" "$path") || kept=
	if [ -n "$kept" ]; then printf '%s\n' "$kept" >"$path"; else rm "$path"; fi
}
