is_done() { [ -z "$(missing)" ]; }

missing() {
	printf '%s\n' "$text" | while IFS= read -r line; do
		grep -qsxF -e "$line" "$path" || printf '%s\n' "$line"
	done
}

act() {
	create_directory "${path%/*}"
	file=$(readlink -f "$path")
	old=$([ ! -e "$file" ] || cat "$file")
	printf '%s\n' ${old:+"$old"} "$(missing)" | write_draft "$file"
	chmod 644 "$file.new"
	put_in_place "$file.new" "$file"
}

take_back() {
	[ -e "$path" ] || return 0
	kept=$(grep -vxF -e "$text" "$path") || [ $? = 1 ]
	if [ -n "$kept" ]; then printf '%s\n' "$kept" | replace_file "$(readlink -f "$path")"; else remove_files "$path"; fi
}
