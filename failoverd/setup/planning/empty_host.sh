# Prints what this host offers to a new standby, as name=value lines, and changes nothing.
# hosts/say.sh, steps/server.sh and platform.sh must be prepended. $files and $directories have one path per line.
set -u
cd /

say_platform
for program in /usr/lib/postgresql/*/bin/postgres /usr/pgsql-*/bin/postgres; do
	[ ! -x "$program" ] || say installed "${program%/*}"
done
say home "$(getent passwd "$owner" | cut -d : -f 6)"
! command -v locale >/dev/null || say locales "$(locale -a 2>/dev/null)"
[ -z "$unit" ] || say unit_load "$(systemctl show -p LoadState "$unit" 2>/dev/null | cut -d = -f 2)"
"$bin_dir/pg_isready" -q -t 3 -h "$upstream_host" -p "$upstream_port" 2>/dev/null
say upstream_status "$?"

# A line lists the possible paths of one file, separated by tabs.
printf '%s\n' "$files" | while IFS= read -r paths; do
	printf '%s\n' "$paths" | tr '\t' '\n' | (while IFS= read -r file; do [ ! -e "$file" ] || exit 0; done && exit 1) ||
		[ -z "$paths" ] || say missing "$paths"
done

# Debian's own cluster of that name may keep its data somewhere else.
configured=$(sed -n "s/^data_directory *= *'\\([^']*\\)'.*/\\1/p" "/etc/postgresql/$debian_cluster/postgresql.conf" 2>/dev/null | tail -n 1)

printf '%s\n' "$directories" "$configured" | while IFS= read -r directory; do
	[ -n "$directory" ] || continue
	say directory "$directory"
	existing=$directory
	while [ ! -e "$existing" ]; do existing=$(dirname "$existing"); done
	say space "$(stat -L -c %d "$existing") $(stat -f -c '%a %S' "$existing")"
	[ -e "$directory" ] || continue
	names=$(ls -A "$directory/" 2>/dev/null) || names='(unreadable)'
	printf '%s\n' "$names" | head -n 50 | while IFS= read -r name; do [ -z "$name" ] || say entry "$name"; done
	[ -f "$directory/PG_VERSION" ] || continue
	say control "$("$bin_dir/pg_controldata" "$directory" 2>/dev/null | tr '\n' '|')"
	! is_running "$directory" </dev/null || say running yes
	! is_unused "$directory" </dev/null 2>/dev/null || say unused yes
done
