# The rules go at the top of pg_hba.conf, because the first match wins. Each failoverd host has its
# own block.
begin="# failoverd at $from: begin" end="# failoverd at $from: end"

find_file() {
	file=$(sql -c 'show hba_file') || exit 1
	file=$(readlink -f "$file")
}

is_done() {
	find_file
	[ "$(sed -n "/^$begin\$/,/^$end\$/p" "$file")" = "$(printf '%s\n' "$begin" "$rules" "$end")" ]
}

mistakes() { sql -c "select format('line %s: %s', line_number, error) from pg_hba_file_rules where error is not null"; }

# Install the new file and validate it before reloading, because PostgreSQL rejects the whole file
# if one line is invalid.
put() {
	chown "$(stat -c %u:%g "$file")" "$file.new"
	chmod "$(stat -c %a "$file")" "$file.new"
	cp -p "$file" "$file.old"
	mv "$file.new" "$file"
	if wrong=$(mistakes) && [ -z "$wrong" ]; then
		rm "$file.old"
		sql -c 'select pg_reload_conf()' >/dev/null
	else
		mv "$file.old" "$file"
		echo "$file was left unchanged, because the new version has an error: ${wrong:-it could not be checked}" >&2
		exit 1
	fi
}

act() {
	find_file
	{
		printf '%s\n' "$begin" "$rules" "$end"
		sed "/^$begin\$/,/^$end\$/d" "$file"
	} >"$file.new"
	put
}

take_back() {
	find_file
	sed "/^$begin\$/,/^$end\$/d" "$file" >"$file.new"
	put
}
