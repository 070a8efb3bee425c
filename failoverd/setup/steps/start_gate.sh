# Installs the gate's script, creates its directory and, if there is a unit, adds the drop-in and the
# units for the watcher and the host's shutdown. A missing script blocks every start, so the script is
# installed first and removed last.
watcher_file=${watcher:+/etc/systemd/system/$watcher}
shutdown_unit=${watcher:+failoverd-shutdown-${watcher#failoverd-watcher-}}
shutdown_file=/etc/systemd/system/$shutdown_unit
session_drop_in=/etc/systemd/system/session-.scope.d/$shutdown_unit.conf

gate() { as_owner "$path" ${state_dir:+--state-dir "$state_dir"} "$@" "$data_dir"; }

gate_directory() (
	export FAILOVERD_GATE_LOCATE=yes
	gate 2>/dev/null
)

is_our_script() { echo "$sum  $path" | sha256sum -c >/dev/null 2>&1; }
is_loaded() { systemctl show -p ExecStartPre "$unit" | grep -qF "$path"; }

# An interrupted setup or an update by hand can leave the earlier watcher running. One that runs the
# same text is fine, because the setup of another cluster on this host replaces the file too.
runs_our_script() {
	main_pid=$(systemctl show -p MainPID "$watcher")
	running_sum=$(print_replaced_gate_sum "${main_pid#*=}")
	[ "${running_sum:-$sum}" = "$sum" ]
}

# systemd reads drop-ins as root, but the host program verifies them as the data directory's owner.
can_owner_list() { as_owner test -r "$1" && as_owner test -x "$1"; }

# The prefix + needs systemd 231. Older versions have no sandbox that the gate would have to leave.
wanted_drop_in() {
	version=$(systemctl --version | sed -n '1s/^systemd \([0-9]*\).*/\1/p')
	if [ "${version:-231}" -ge 231 ]; then printf '%s\n' "$drop_in_text"; else printf '%s\n' "$drop_in_text" | sed 's/^\(ExecStartPre="*\)+/\1/'; fi
}

is_done() {
	is_our_script && [ -e "$(gate_directory)/knows_lease" ] || return 1
	[ -n "$unit" ] || return 0
	[ "$(cat "$drop_in" 2>/dev/null)" = "$(wanted_drop_in)" ] && is_loaded &&
		can_owner_list "${drop_in%/*}" &&
		[ "$(cat "$watcher_file" 2>/dev/null)" = "$watcher_text" ] && systemctl is-active --quiet "$watcher" && runs_our_script &&
		[ "$(systemctl is-enabled "$watcher" 2>/dev/null)" = enabled ] &&
		[ "$(cat "$shutdown_file" 2>/dev/null)" = "$shutdown_text" ] && [ "$(cat "$session_drop_in" 2>/dev/null)" = "$session_text" ]
}

act() {
	printf '%s' "$content" | install_file "$path" 755
	# A new standby has no data yet. Its first start registers it.
	if [ -e "$data_dir/global/pg_control" ]; then
		gate --register
		write_as as_owner sync "$(gate_directory)/knows_lease" "$(gate_directory)"
	fi
	[ -n "$unit" ] || return 0
	systemctl unmask --quiet "$watcher" 2>/dev/null || :
	systemctl unmask --quiet --runtime "$watcher" 2>/dev/null || :
	printf '%s\n' "$watcher_text" | install_file "$watcher_file" 644
	printf '%s\n' "$shutdown_text" | install_file "$shutdown_file" 644
	printf '%s\n' "$session_text" | install_file "$session_drop_in" 644
	wanted_drop_in | install_file "$drop_in" 644
	systemctl daemon-reload
	is_loaded || keep "$unit does not run the start gate, because a drop-in that sorts after $drop_in resets ExecStartPre. Rename that drop-in; see: systemctl cat $unit"
	systemctl enable --quiet "$watcher"
	sync_unit_links
	systemctl restart "$watcher"
	systemctl start --no-block "$shutdown_unit" # It would wait for a start that the gate holds.
}

keep() {
	echo "$1" >&2
	exit 1
}

# Succeed if the file has only the kinds of lines that setup writes into the gate's drop-in.
is_plain_drop_in() {
	! grep -qvE '^(\[(Unit|Service)\]|RequiresMountsFor=.*|OOMPolicy=continue|(Wants|After)=failoverd-(watcher|shutdown)-.*|ExecStartPre="?[+]?/.*/failoverd-start-gate"? .*|)$' "$1"
}

# Disarm the dead-man switch, open the gate and remove their state. The script of an earlier release
# cannot disarm, but its watcher exits when its claim file appears.
release_server() {
	if grep -qs -e --release "$path" && [ -e "$data_dir/global/pg_control" ]; then
		gate --release || keep "the dead-man switch could not be disarmed, so the start gate was kept"
	fi
	[ -z "$watcher" ] || [ ! -e "$watcher_file" ] || systemctl disable --quiet --now "$watcher"
	[ -z "$watcher" ] || sync_unit_links
	case $directory in */gate/*"$data_dir") ;; *) return 0 ;; esac
	state=${directory%%/gate/*} identifier=${directory#*/gate/} uid=$(id -u "$owner")
	for arming in "/dev/shm/failoverd-dead-man.$uid/${identifier%%/*}".*/arming; do
		[ ! -e "$arming" ] || as_owner touch "${arming%/*}/claim.$(sed -n 's/^arming=//p' "$arming")"
	done
	as_owner rm -rf "$directory" "$state/lease$data_dir" "$state/run$data_dir" "/dev/shm/failoverd-lease.$uid$data_dir"
	as_owner rm -rf "$data_dir/pgsql_tmp.failoverd-spares"
	write_as as_owner sync_parents "$directory" "$state/lease$data_dir"
	for parent in "gate/$(dirname "$identifier")" "lease$(dirname "$data_dir")" "run$(dirname "$data_dir")"; do
		(cd "$state" && as_owner rmdir -p "$parent") 2>/dev/null || :
	done
	sql -c "select pg_drop_replication_slot(slot_name) from pg_replication_slots where starts_with(slot_name, 'failoverd_armed_')" >/dev/null 2>&1 || :
}

# Uninstall the gate. Its state is removed even if a modified file must stay, because otherwise the
# gate would remain closed with no daemon to open it.
take_back() {
	older_drop_in=${drop_in:+${drop_in%/*}/failoverd-start-gate.conf} # The previous release may have left it empty.
	[ -e "$path" ] || [ -e "$drop_in" ] || [ -e "$older_drop_in" ] || return 0
	directory=$(gate_directory) || directory=
	last_start=$(read_note "$directory/passed") || last_start=
	release_server
	[ -z "$shutdown_unit" ] || remove_shutdown_unit "$shutdown_unit"
	for file in "$drop_in" "$older_drop_in"; do
		[ -e "$file" ] || continue
		is_plain_drop_in "$file" || keep "$file has changed since setup created it, so it was kept. The start gate script was kept too, because that file may run it"
		remove_files ${watcher_file:+"$watcher_file"} "$file"
		rmdir "${file%/*}" 2>/dev/null || :
		systemctl daemon-reload
	done
	[ -e "$path" ] || return 0
	case $last_start in *,) keep "a start script calls $path: remove that line, then try again" ;; esac
	! caller=$(grep -rlsF "$path" /etc/systemd/system) || keep "the start gate script is still used by $caller"
	is_our_script || keep "the start gate script has changed since setup created it"
	remove_files "$path"
}
