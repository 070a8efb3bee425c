# The host program's side of the start gate. standalone_gate.sh is the gate itself, and describes the
# files in its directory.

PERMIT_CS=1000
PASSED_WITHIN_CS=3000 # maximum time between a start's passing the gate and its postmaster's start

# Set GATE to the gate's directory, and GATE_STATE to none, open or closed.
read_gate() {
	find_host_state
	GATE=$HOST_STATE/gate/$SYSTEM_IDENTIFIER$DATA GATE_STATE=none
	[ ! -d "$GATE" ] || GATE_STATE=open
	[ ! -e "$GATE/closed" ] || [ -e "$GATE/open.${BOOT_ID-}" ] || GATE_STATE=closed
}

# Set REQUEST_PID, and succeed if a start of the server has waited at the gate since this host
# booted.
read_start_request() {
	has_note "$GATE/request" && start_request=$(read_note "$GATE/request") || return 1
	REQUEST_PID=${start_request#*,}
	[ "${start_request%,*}" = "$BOOT_ID" ] && is_number "$REQUEST_PID"
}

is_start_waiting() { read_start_request && grep -q -s -a failoverd-start-gate "/proc/$REQUEST_PID/cmdline"; }

# Set START_REQUESTED. A request is obsolete once the server runs, however it was started.
read_start_requested() {
	START_REQUESTED=no
	read_start_request || return 0
	if is_in_scan "${PID_FILE_PID:-0}"; then rm -f "$GATE/request"; else START_REQUESTED=yes; fi
}

# Succeed if this host has announced its shutdown (host_shutdown.sh). The note outlives a cancelled
# shutdown and a soft reboot, so systemd is asked. It stops answering late in a shutdown.
is_host_shutting_down() {
	has_note "$GATE/shutdown" && announcement=$(read_note "$GATE/shutdown") || return 1
	if [ "${announcement%,*}" = "$BOOT_ID" ]; then
		! grep -q -s -a failoverd-start-gate "/proc/${announcement#*,}/cmdline" || return 0
		case $(timeout -k 1 1 systemctl is-system-running 2>/dev/null </dev/null 9<&-) in stopping | unknown | '') return 0 ;; esac
	fi
	rm -f "$GATE/shutdown"
	return 1
}

grant_permit() {
	[ "$GATE_STATE" = closed ] || return 0
	read_now
	write_permit "$((NOW + PERMIT_CS))"
}

write_permit() { write_state_note "$GATE/permit" "$BOOT_ID,$1"; }

revoke_permit() { ! has_note "$GATE/permit" || rm -f "$GATE/permit"; }

# Tell a shutdown of this host that the handover advances, if this request is one of its steps.
# Probes and upkeep are not, because a daemon sends them even if it will not hand over.
note_handover_step() {
	case $FD_verb in
	checkpoint_now | stop | slots_send | unarchived) delay_shutdown handover ;;
	wal_end | wal_send) delay_shutdown wal_needed ;;
	esac
}

# delay_shutdown NOTE: if this host is shutting down, keep it up while this request runs, and for a
# while afterwards (host_shutdown.sh).
delay_shutdown() {
	read_gate
	! has_note "$GATE/shutdown" || write_state_note "$GATE/$1" "$$" || :
}

# Tell a shutdown of this host that no further step of the handover follows.
withdraw_handover() {
	read_gate
	! has_note "$GATE/shutdown" || write_state_note "$GATE/handover" withdrawn || :
}

# Succeed if this server's start path goes through the gate. Otherwise GATE_PROBLEM is the reason.
is_gate_attached() {
	GATE_PROBLEM="the start gate is not installed"
	[ -e "$GATE/knows_lease" ] || return 1 # An older gate ignores the watcher.
	find_unit
	GATE_PROBLEM="the running server was started in a way that bypasses the start gate"
	if [ -z "$FD_start_command" ] && [ -n "$UNIT" ]; then
		! { unit_calls_gate && (name_real_unit && unit_files_call_gate); } || return 0
		GATE_PROBLEM="$UNIT does not run the start gate for this data directory"
	fi
	script_called_gate
}

# Succeed if the unit's ExecStartPre runs the start gate for this data directory. To verify that,
# run the command in a mode in which the gate only prints its state directory. Return 1 if the unit
# has no such command, 2 if the command does not work, and 3 on a timeout.
unit_calls_gate() {
	LOADED_UNIT=$(timeout -k 1 3 systemctl show -p ExecStartPre -p LoadState "$UNIT" 2>/dev/null </dev/null 9<&-) || return 3
	gate_line=$(printf '%s\n' "$LOADED_UNIT" | grep -m 1 'path=[^;]*/failoverd-start-gate ;.* ignore_errors=no') || return 1
	GATE_SCRIPT=${gate_line#*path=}
	GATE_SCRIPT=${GATE_SCRIPT%% ;*}
	gate_line=${gate_line#*argv\[\]=}
	gate_line=${gate_line%% ; ignore_errors=*}
	# systemd prints the arguments unquoted. The data directory comes last and may contain spaces.
	case $gate_line in *" $DATA") gate_data=$DATA ;; *) gate_data=${gate_line##* } ;; esac
	# shellcheck disable=SC2086 # split the command into words
	located=$(FAILOVERD_GATE_LOCATE=yes timeout -k 1 3 ${gate_line%" $gate_data"} "$gate_data" 2>/dev/null </dev/null 9<&-)
	case $?:$located in 124:* | 137:*) return 3 ;; 0:"$GATE") ;; 0:/*/gate/* | 1:*) return 1 ;; *) return 2 ;; esac
}

# Succeed if the running server passed the gate shortly before it started. That is the only evidence
# that the operator's start script calls the gate, because the script cannot be run as a test.
script_called_gate() {
	passed=$(read_note "$GATE/passed") && find_postmaster && read_started "$POSTMASTER" || return 1
	case $passed in "$BOOT_ID",*,) passed=${passed#*,} ;; *) return 1 ;; esac
	passed=${passed%,}
	is_number "$passed" && [ "$STARTED" -ge "$((passed - 100))" ] && [ "$((STARTED - passed))" -le "$PASSED_WITHIN_CS" ]
}

# Succeed if the watcher runs in a unit that would start it again. Call find_lease first.
is_watcher_supervised() {
	watcher_runs && [ "$WATCHER_UNIT" = yes ] && (name_real_unit && name_watcher_unit && watcher_unit_restarts)
}

# Succeed if the unit that announces a shutdown of the host is installed, and report each tunnel that
# would be stopped before it. Call is_watcher_supervised first.
announces_shutdown() {
	(
		name_real_unit
		name_watcher_unit
		name=failoverd-shutdown-${WATCHER_NAME#failoverd-watcher-}
		{ [ -s "/etc/systemd/system/$name" ] && [ -s "/etc/systemd/system/session-.scope.d/$name.conf" ]; } || exit 1
		for tunnel in $(list_tunnel_units); do
			grep -q -F -e " $tunnel" "/etc/systemd/system/$name" || say unordered_tunnel "$tunnel"
		done
		say_unknown_tunnels "$name"
	)
}

# say_unknown_tunnels SHUTDOWN_UNIT: report each tunnel interface that carries the route to the SSH
# client or to a replication peer, unless every tunnel has a unit that outlasts the switchover. Only
# root could find out which process holds an interface, so units and interfaces are counted.
say_unknown_tunnels() {
	known_units=$(list_tunnel_units) interfaces=' ' unclaimed=0
	for entry in $(timeout -k 1 2 ip -d -o link show 2>/dev/null |
		sed -n -E 's/^[0-9]+: ([A-Za-z0-9_.-]+)[:@].*\\ +(tun|wireguard|xfrm|vti6?|ovpn|ovpn-dco)( .*)?$/\2:\1/p'); do
		is_known_tunnel "${entry%:*}" "${entry#*:}" "$known_units" ||
			interfaces="$interfaces${entry#*:} " unclaimed=$((unclaimed + 1))
	done
	{ [ "$unclaimed" != 0 ] && ! has_tunnel_units "$unclaimed" "$1"; } || return 0
	for route_address in $(print_cluster_addresses); do
		interface=$(timeout -k 1 2 ip -o route get "$route_address" 2>/dev/null | sed -n 's/.* dev \([^ ]*\).*/\1/p')
		case $interfaces in *" $interface "*) say unknown_tunnel "$interface" shutdown_unit "$1" ;; esac
	done
}

# is_known_tunnel KIND INTERFACE UNITS: succeed if one of those units is the one for this interface.
is_known_tunnel() {
	for known_unit in $3; do
		case $1:$2:$known_unit in
		*:"wg-quick@$2.service" | *:tailscale*:tailscaled.* | *:wt*:netbird.* | *:zt*:zerotier-one.*) return 0 ;;
		xfrm:*:strongswan* | xfrm:*:ipsec.* | vti*:*:strongswan* | vti*:*:ipsec.*) return 0 ;;
		esac
	done
	return 1
}

# has_tunnel_units COUNT SHUTDOWN_UNIT: succeed if that many running services can each have created
# one interface. They are known ones, and those that the operator has ordered in a drop-in.
has_tunnel_units() (
	set +f
	ordered=" $(sed -n 's/^ *After *= *//p' "/etc/systemd/system/$2.d"/*.conf 2>/dev/null | tr '\t\r\n' '   ') "
	running=0
	for link in /run/systemd/units/invocation:*.service; do
		link=${link#*/invocation:}
		case $link in
		openvpn*@?* | tinc@?* | nebula*) ;;
		*) case $ordered in *" $link "*) ;; *) continue ;; esac ;;
		esac
		case $link in systemd-networkd.service | NetworkManager.service) exit 0 ;; esac
		running=$((running + 1))
	done
	[ "$running" -ge "$1" ]
)

# Print the addresses of the SSH client, and of this server's WAL receivers and its upstream. sudo
# removes SSH_CONNECTION, so the daemon is also found by its SQL session.
print_cluster_addresses() {
	ssh_connection=${SSH_CONNECTION-}
	printf '%s\n' "${ssh_connection%% *}"
	replication_hosts=$(echo "select host(client_addr) from pg_stat_replication where replay_lsn is not null
		union select host(client_addr) from pg_stat_activity where application_name ~ '^failoverd( observes)?/'
		union select sender_host from pg_stat_wal_receiver" | sql 2) || return 0
	for replication_host in $replication_hosts; do
		case $replication_host in
		*:*) echo "$replication_host" ;;
		*[!0-9.]*) timeout -k 1 1 getent ahosts "$replication_host" 2>/dev/null </dev/null | sed -n '1s/ .*//p' ;;
		*) echo "$replication_host" ;;
		esac
	done
}

# Report whether the gate is installed and on the start path. Changes nothing.
verb_gate_status() {
	begin_step gate
	find_data_dir
	read_boot
	scan
	read_gate
	if is_gate_attached; then
		find_lease
		is_watcher_supervised || WATCHER_UNIT=no
		say start_gate "$GATE_STATE" attached yes current yes \
			lacks_watcher "$([ -z "$UNIT" ] || [ -n "$FD_start_command" ] || [ "$WATCHER_UNIT" = yes ] || echo yes)"
		[ -z "$UNIT" ] || [ -n "$FD_start_command" ] || announces_shutdown || say lacks_shutdown_unit yes
		# Only a unit names the script. An interrupted setup may have updated this program, but not that.
		! script_sum=$(sha256sum 2>/dev/null <"${GATE_SCRIPT-}") || say script_sum "${script_sum%% *}"
		for script_sum in $(print_replaced_gate_sum "${WATCHER:-0}"); do say script_sum "$script_sum"; done
		finish 0 seen ""
	fi
	say start_gate "$GATE_STATE" attached no unit "${UNIT-}"
	finish 0 seen "$GATE_PROBLEM"
}

# Set the gate to FD_mode: closed, open or open_this_boot. The change is durable when this verb
# succeeds. A disk image with a gate that is open for one boot is safe to restore. With the method
# `hold`, the responder also fails the primary check until the next record is written.
verb_gate() {
	may_act
	read_gate
	[ "$GATE_STATE" != none ] || finish 0 none ""
	find_lease
	[ "$FD_method" != hold ] || [ ! -d "$LEASE/responder" ] ||
		{ create_state_file "$LEASE/responder/standby" && sync "$LEASE/responder/standby" "$LEASE/responder/"; } 2>/dev/null ||
		not_done not_closed "$(unwritten "$LEASE/responder")"
	case $FD_mode in
	closed)
		[ "$GATE_STATE" = closed ] || revoke_permit
		close_gate || not_done not_closed "$(unwritten "$GATE")"
		[ ! -e "$DATA/standby.signal" ] || [ ! -d "$LEASE/responder" ] || create_state_file "$LEASE/responder/standby" || :
		finish 0 closed ""
		;;
	open | open_this_boot) release_lease || not_done not_opened "the dead-man switch could not be disarmed" ;;
	*) cannot "unknown state for the start gate: $FD_mode" ;;
	esac
	if [ "$FD_mode" = open ]; then
		rm -f "$LEASE/responder/standby" && remove_files "$GATE/closed"
	else
		close_gate && create_state_file "$GATE/open.$BOOT_ID"
	fi 2>/dev/null || not_done not_opened "$(unwritten "$GATE")"
	finish 0 open ""
}

close_gate() {
	set +f
	rm -f "$GATE"/open.*
	set -f
	{ create_state_file "$GATE/closed" && sync_gate_path; } 2>/dev/null
}

# Sync the file `closed` and all directories above it. They may be new too, and a power cut must not
# lose any of them.
sync_gate_path() {
	set -- "$GATE/closed"
	while [ "$1" != "$HOST_STATE" ] && [ -n "${1%/*}" ]; do set -- "${1%/*}" "$@"; done
	sync "$HOST_STATE/.." "$@"
}
