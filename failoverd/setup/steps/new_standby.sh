# Creates the directories, configuration files and unit of a standby that has no data yet. $private
# and $shared list directories, one per line. Each line of $content is: MODE OWNER =BASE64 PATH
is_done() { false; }

# make_directory PATH MODE: create the directory for the server's owner. Its missing parents get the
# same owner, so that a later copy can work next to it.
make_directory() {
	[ ! -d "$1" ] || return 0
	[ -d "${1%/*}/" ] || make_directory "${1%/*}" 755
	mkdir -m "$2" "$1"
	chown "$owner:" "$1"
	sync "$1" "${1%/*}/"
}

# Give the path its default SELinux label. A label of PostgreSQL's stays, because it may have been
# set without a rule that restorecon would find, and a confined server could not read the default.
restore_label() {
	command -v restorecon >/dev/null || return 0
	case $(stat -c %C "$1" 2>/dev/null) in *:postgresql_*) ;; *) restorecon "$1" ;; esac
}

# install_copy MODE OWNER BASE64 PATH: a file that differs is kept with the suffix .before-failoverd.
install_copy() {
	(umask 022 && create_directory "${4%/*}")
	printf '%s' "$3" | base64 -d >/dev/null # The pipe below would hide an error.
	printf '%s' "$3" | base64 -d | write_draft "$4" "$1" "$([ "$(id -u)" != 0 ] || echo "$2")"
	case $4 in
	"$data_dir"/*) ;;
	*)
		if [ -e "$4" ] && [ ! -e "$4.before-failoverd" ] && ! cmp -s "$4" "$4.new"; then
			cp -p "$4" "$4.before-failoverd.new"
			put_in_place "$4.before-failoverd.new" "$4.before-failoverd"
		fi
		;;
	esac
	put_in_place "$4.new" "$4"
	restore_label "$4"
}

act() {
	printf '%s\n' "$private" | while IFS= read -r directory; do
		[ ! -L "$directory" ] || directory=$(readlink -f "$directory")
		make_directory "$directory" 700
		chown "$owner:" "$directory"
		chmod 700 "$directory"
		sync "$directory"
		restore_label "$directory"
	done
	printf '%s\n' "$shared" | while IFS= read -r directory; do
		[ -z "$directory" ] || make_directory "$directory" 755
	done
	printf '%s\n' "$content" | while read -r mode owned_by encoded file; do
		[ -z "$file" ] || install_copy "$mode" "$owned_by" "${encoded#=}" "$file"
	done
	[ -n "$unit" ] || return 0
	case $(systemctl is-enabled "$unit" 2>/dev/null) in
	masked*) systemctl unmask --quiet "$unit" && systemctl unmask --quiet --runtime "$unit" || exit ;;
	esac
	blocker=/etc/systemd/system/$unit.service.d/failoverd-upgraded.conf # from an abandoned upgrade
	[ ! -e "$blocker" ] || remove_files "$blocker"
	# Debian's generator starts the cluster at boot, as its start.conf says.
	if [ -n "$debian_cluster" ]; then systemctl daemon-reload; else systemctl enable --quiet "$unit"; fi
	sync_unit_links
}
