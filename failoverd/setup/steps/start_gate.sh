# Installs the gate's script, creates its directory and, if there is a unit, adds the drop-in. A
# missing script blocks every start, so the script is installed first and removed last.
gate() { as_owner "$path" ${state_dir:+--state-dir "$state_dir"} "$@" "$data_dir"; }

gate_directory() (
	export FAILOVERD_GATE_LOCATE=yes
	gate 2>/dev/null
)

is_our_script() { echo "$sum  $path" | sha256sum -c >/dev/null 2>&1; }
is_our_drop_in() { [ "$(cat "$drop_in" 2>/dev/null)" = "$drop_in_text" ]; }
is_loaded() { systemctl show -p ExecStartPre "$unit" | grep -qF "$path"; }

is_done() {
	is_our_script && [ -d "$(gate_directory)" ] || return 1
	[ -z "$unit" ] || { is_our_drop_in && is_loaded; }
}

# install_file PATH MODE: write standard input to the file, atomically and durably.
install_file() {
	(umask 022 && mkdir -p "${1%/*}" && cat >"$1.new")
	chmod "$2" "$1.new"
	sync "$1.new"
	mv "$1.new" "$1"
	sync "${1%/*}" "${1%/*}/.."
	! command -v restorecon >/dev/null || restorecon "$1"
}

act() {
	printf '%s' "$content" | install_file "$path" 755
	# A new standby has no data yet. Its first start registers it.
	[ ! -e "$data_dir/global/pg_control" ] || gate --register
	[ -n "$unit" ] || return 0
	printf '%s\n' "$drop_in_text" | install_file "$drop_in" 644
	systemctl daemon-reload
}

keep() {
	echo "$1" >&2
	exit 1
}

# Uninstall the gate. Its state directory is removed even if a modified file must stay, because
# otherwise the gate would remain closed with no daemon to open it.
take_back() {
	[ -e "$path" ] || [ -e "$drop_in" ] || return 0
	directory=$(gate_directory) || directory=
	last_start=
	case $directory in */gate/*"$data_dir")
		last_start=$(readlink "$directory/passed") || last_start=
		as_owner rm -rf "$directory"
		(cd "${directory%%/gate/*}" && as_owner rmdir -p "gate/$(dirname "${directory#*/gate/}")") 2>/dev/null || :
		;;
	esac
	if [ -e "$drop_in" ]; then
		is_our_drop_in || keep "$drop_in has changed since setup created it, so it was kept. The start gate script was kept too, because that file may run it"
		rm "$drop_in"
		rmdir "${drop_in%/*}" 2>/dev/null || :
		systemctl daemon-reload
	fi
	[ -e "$path" ] || return 0
	case $last_start in *,) keep "a start script calls $path: remove that line, then try again" ;; esac
	! caller=$(grep -rlsF "$path" /etc/systemd/system) || keep "the start gate script is still used by $caller"
	is_our_script || keep "the start gate script has changed since setup created it"
	rm "$path"
}
