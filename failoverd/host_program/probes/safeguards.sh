# Verify that the safeguards which setup installed are still in place (rule 30). Configuration
# management and package upgrades remove and overwrite such files.
#
# A check runs systemctl, sudo or the gate's script, so it is repeated only if a file that it depends
# on has changed, or if it did not pass. The caller keeps that state between calls, as a stamp.

UNIT_PATH='/etc/systemd/system /usr/local/lib/systemd/system /usr/lib/systemd/system /lib/systemd/system'

# check_start_path: set MISSING to the parts of the gate and its watcher that are not in place. Fail if
# that cannot be determined now. UNITS_SUM and GATE_SCRIPT carry the stamp. Call scan and read_gate first.
check_start_path() {
	MISSING=''
	name_real_unit
	# A start script cannot be inspected, and fails if the gate's script is missing.
	[ "$GATE_STATE" != none ] && [ -n "$UNIT" ] && [ -z "$FD_start_command" ] || return 0
	find_lease
	watcher_runs || WATCHER_UNIT=no
	[ "$WATCHER_UNIT" = yes ] || UNITS_SUM=0
	name_watcher_unit
	sum_unit_files
	[ "$SUM" != "${UNITS_SUM-}" ] || return 0
	units_sum=$SUM UNITS_SUM=0
	{ check_gate_unit && check_watcher_unit; } || [ -n "$MISSING" ] || return 1
	[ -n "$MISSING" ] || UNITS_SUM=$units_sum
}

# Set UNIT to the unit that has the drop-in. The configured one may be an alias or Debian's umbrella.
name_real_unit() {
	name_unit
	CONFIGURED_UNIT=$UNIT
	[ -n "$UNIT" ] || return 0
	if [ "${UNIT%.service}" = postgresql ] && [ -n "$FD_debian_cluster" ]; then
		UNIT=postgresql@${FD_debian_cluster%%/*}-${FD_debian_cluster#*/}
	fi
	for place in $UNIT_PATH; do
		[ -L "$place/${UNIT%.service}.service" ] || continue
		name=$(readlink -f "$place/${UNIT%.service}.service")
		case $name in *[!@].service) UNIT=${name##*/} ;; esac
		break
	done
}

# sum_files FILE...: set SUM to a number that changes whenever one of the files does.
sum_files() {
	SUM=1
	for number in $(stat -L -c '%i %s %Z' "$@" 2>/dev/null); do
		SUM=$(((SUM * 31 + number % 2147483647) % 2147483647))
	done
}

sum_unit_files() {
	set --
	for place in $UNIT_PATH /run/systemd/system; do
		for name in "${UNIT%.service}.service" "${UNIT%%@*}@.service" "$WATCHER_NAME" service; do
			[ ! -e "$place/$name" ] || set -- "$@" "$place/$name"
			set +f
			[ ! -d "$place/$name.d" ] || set -- "$@" "$place/$name.d"/*.conf
			set -f
		done
	done
	sum_files /etc/systemd/system/multi-user.target.wants "${GATE_SCRIPT:-/}" "$@"
}

# Set WATCHER_NAME to the unit in which the watcher runs, or else to the name that setup uses.
name_watcher_unit() {
	WATCHER_NAME=${UNIT%.service}
	case $WATCHER_NAME in *@*) WATCHER_NAME=${WATCHER_NAME%%@*}-${WATCHER_NAME#*@} ;; esac
	WATCHER_NAME=failoverd-watcher-$WATCHER_NAME.service
	[ "$WATCHER_UNIT" = yes ] && [ ! -f "/etc/systemd/system/$WATCHER_NAME" ] || return 0
	name=$(sed -n 's,.*/\([^/]*\.service\)$,\1,p' "/proc/$WATCHER/cgroup" 2>/dev/null | head -n 1)
	WATCHER_NAME=${name:-$WATCHER_NAME}
}

# The files decide about the next boot, and what systemd has loaded about a start before that.
check_gate_unit() {
	if ! unit_files_call_gate; then
		script_called_gate || MISSING=drop_in
		return 0
	fi
	unit_calls_gate
	case $? in
	0) ;;
	1) case $LOADED_UNIT in *LoadState=masked*) ;; *) MISSING=drop_in ;; esac ;;
	2) MISSING=script ;;
	*) return 1 ;;
	esac
}

# Succeed if the unit's files have an ExecStartPre with the gate that no later line resets. Drop-ins
# apply in the order of their names, and hide others of the same name. Source: systemd.unit(5).
unit_files_call_gate() {
	for place in $UNIT_PATH; do
		for name in "${UNIT%.service}.service" "${UNIT%%@*}@.service" service; do
			[ ! -e "$place/$name" ] || echo " $place/$name"
			set +f
			for file in "$place/$name.d"/*.conf; do [ ! -e "$file" ] || echo "${file##*/} $file"; done
			set -f
		done
	done | sort -s -u -t ' ' -k 1,1 | while IFS= read -r file; do
		grep -s -E '^[[:space:]]*ExecStartPre[[:space:]]*=([[:space:]]*$|[^-]*/.*failoverd-start-gate)' "${file#* }"
	done | tail -n 1 | grep -q failoverd-start-gate
}

check_watcher_unit() {
	watcher_unit_restarts
	case $? in 0) ;; 1) MISSING="$MISSING watcher" ;; *) return 1 ;; esac
}

# Succeed if systemd runs the watcher, and would start it again after an exit or a boot. Return 1 if
# not, and 3 if systemd does not answer.
watcher_unit_restarts() {
	loaded=$(timeout -k 1 3 systemctl show -p ActiveState -p Restart -p UnitFileState -p FragmentPath "$WATCHER_NAME" 2>/dev/null </dev/null 9<&-) || return 3
	file=${loaded#*FragmentPath=}
	# During a boot or a shutdown, the watcher runs at least as long as the server.
	for property in ${PROCESSES:+ActiveState=activ} Restart=always UnitFileState=enabled; do
		case $loaded in *"$property"*) ;; *) return 1 ;; esac
	done
	# systemd keeps what it has loaded until the next daemon-reload.
	[ "$(grep -c -s -E '^(ExecStart=.*failoverd-start-gate.* --watch .*|Restart=always)$' "${file%%"$LINE_END"*}")" = 2 ] || return 1
}

# Add the sudo rule to MISSING if failoverd could not start the unit. SUDO_SUM and HAS_SUDO carry the
# stamp. sudo logs each question, so it is not repeated after a refusal or a timeout.
check_sudo_rule() {
	[ "$GATE_STATE" != none ] && [ -n "$UNIT" ] && [ "$UNIT" = "$CONFIGURED_UNIT" ] && [ -z "$FD_start_command" ] && [ "$ME" != 0 ] &&
		command -v sudo >/dev/null 2>&1 || return 0
	set +f
	sum_files /etc/sudoers /etc/sudoers.d /etc/sudoers.d/* /etc/group
	set -f
	# The rules may come from a directory service, or from files that this user cannot see.
	SUM=$((SUM + ${UPTIME%.*} / 300))
	if [ "$SUM" != "$SUDO_SUM" ]; then
		timeout -k 1 3 sudo -n -l systemctl start "$UNIT" >/dev/null 2>&1 </dev/null 9<&-
		case $? in 0) HAS_SUDO=yes ;; 1) HAS_SUDO=no ;; esac
		SUDO_SUM=$SUM
	fi
	[ "$HAS_SUDO" != no ] || MISSING="$MISSING sudo_rule"
}

# An open SSH connection outlives its key, so tell the daemon when to prove that it can still log in.
# That waits while a scheduled shutdown forbids logins, because its switchover needs the connection.
check_keys() {
	[ -z "$KEYS_SUM" ] || [ ! -e /run/nologin ] || return 0
	set +f
	sum_files "${HOME-}"/.ssh/authorized_keys* /etc/ssh/*/"$OWNER_NAME"*
	set -f
	[ -z "$KEYS_SUM" ] || [ "$SUM" = "$KEYS_SUM" ] || say keys_changed yes
	KEYS_SUM=$SUM
}

# Add the missing safeguards to a `status` reply. FD_safeguards is the stamp from the previous reply.
say_safeguards() {
	read -r UNITS_SUM SUDO_SUM HAS_SUDO KEYS_SUM GATE_SCRIPT <<END
$FD_safeguards
END
	check_keys
	if check_start_path; then
		check_sudo_rule
		say missing "$MISSING"
	fi
	say safeguards "${UNITS_SUM:-0} ${SUDO_SUM:-0} ${HAS_SUDO:-yes} $KEYS_SUM $GATE_SCRIPT"
}
