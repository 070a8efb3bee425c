# The rules go at the top of pg_hba.conf, because the first match wins. Each failoverd host has its
# own block.
begin="# failoverd at $from: begin" end="# failoverd at $from: end"

# If the server is not running, use the path that it had. It reads the file when it starts.
find_file() {
	is_up=yes
	file=$(sql -c 'show hba_file' 2>/dev/null) || file=$hba_file is_up=
	[ ! -e "$file" ] || file=$(readlink -f "$file")
}

is_done() {
	find_file
	[ "$(sed -n "/^$begin\$/,/^$end\$/p" "$file" 2>/dev/null)" = "$(printf '%s\n' "$begin" "$rules" "$end")" ]
}

# A line with both an error and a type is valid, such as hostssl while ssl is off.
mistakes() { sql -c "select format('line %s: %s', line_number, error) from pg_hba_file_rules where error is not null and type is null"; }

# put TEXT: install the new file and validate it before reloading, because PostgreSQL rejects the
# whole file if one line is invalid.
put() {
	previous=$(cat "$file" && echo .)
	printf '%s' "${1%.}" | replace_file "$file"
	[ -n "$is_up" ] || return 0
	if wrong=$(mistakes) && [ -z "$wrong" ]; then
		reload_server
	else
		printf '%s' "${previous%.}" | replace_file "$file"
		echo "$file was left unchanged, because the new version has an error: ${wrong:-it could not be checked}" >&2
		exit 1
	fi
}

# Print the lines outside the block. The final dot, which `put` removes, protects their line ends.
other_lines() { sed "/^$begin\$/,/^$end\$/d" "$file" && echo .; }

act() {
	find_file
	others=$(other_lines)
	put "$(printf '%s\n' "$begin" "$rules" "$end" && printf '%s' "$others")"
}

# Remove the rules for failoverd's roles from the block, except those with which nodes log in as
# $keep_role. Any line that someone else has added there stays.
take_back() {
	find_file
	grep -qsxF "$begin" "$file" || return 0
	roles=$(printf '%s\n' "$rules" | cut -d ' ' -f 3 | grep -vxF "\"${keep_role-}\"" | sed 's/.*/ & /') || :
	keeper=$(printf '%s\n' "$rules" | grep '^host replication "') || :
	others=$(other_lines)
	put "$(
		sed -n "/^$begin\$/,/^$end\$/p" "$file" | grep -vF -e "$begin" -e "$end" -e "${roles:-$end}" -e "${keeper:-$end}" || :
		printf '%s' "$others"
	)"
}
