# Manage a virtual IP address, which only one host may hold: check, add and announce, or remove it.

as_root() {
	# shellcheck disable=SC2086 # split the command prefix into words
	if [ "$ME" = 0 ]; then timeout -k 1 4 "$@"; else timeout -k 1 4 $FD_root "$@"; fi 2>&1
}

# Set HERE to the matching addresses on the interface, one per line. The prefix length is ignored,
# because the host answers on the address with any length.
is_here() {
	HERE=$(ip -o -4 addr show dev "$FD_interface" 2>/dev/null | while read -r _ _ _ address _; do
		case $address in "${FD_address%/*}" | "${FD_address%/*}"/*) echo "$address" ;; esac
	done)
	[ -n "$HERE" ]
}

remove_address() {
	for address in $HERE; do said=$(as_root ip addr del "$address" dev "$FD_interface"); done
}

# Announce the address by ARP. Neighbors that miss this keep sending to the old host. The three
# arping implementations differ in exit status, so parse their counters instead. iputils and busybox
# print "Sent 2 probes" and "Received 0 response(s)". Habets prints "2 packets transmitted", "0
# packets received" and, with -D, "100% packet loss".
announce() {
	for source in -s -S; do # Habets uses -s for something else
		said=$(as_root arping -U -c 2 -w 3 -I "$FD_interface" "$source" "${FD_address%/*}" "${FD_address%/*}")
		case $said in *'Sent '[1-9]* | *[1-9]' packets transmitted'*) return 0 ;; esac
	done
	return 1
}

# Succeed if another host on this network answers for the address (RFC 5227). Exit with an error if
# that cannot be determined.
somebody_answers() {
	said=$(as_root arping -D -c 2 -w 3 -I "$FD_interface" "${FD_address%/*}")
	case $said in
	*'Received 0 response'* | *[!0-9]'100% packet loss'*) return 1 ;;
	*'reply from'* | *'Received '[1-9]* | *'% packet loss'*) return 0 ;;
	esac
	cannot "arping cannot check whether ${FD_address%/*} is in use: $(last_line "$said")"
}

last_line() { printf '%s\n' "$1" | sed -n '$p'; }

verb_virtual_ip() {
	need ip arping
	case $FD_address in [0-9]*/[0-9]*) ;; *) cannot "no address was given" ;; esac
	ip link show dev "$FD_interface" >/dev/null 2>&1 || cannot "there is no interface $FD_interface on this host"
	read_boot
	find_host_state
	not_announced=$HOST_STATE/${FD_address%/*}.not_announced # while this exists, the daemon retries
	if [ "$FD_mode" = look ]; then
		say_boot
		is_here || finish 0 absent ""
		[ ! -e "$not_announced" ] || say announced no
		finish 0 here ""
	fi
	SYSTEM_IDENTIFIER=$FD_system_identifier
	check_expiry
	take_epoch
	said=''
	case $FD_mode in
	remove)
		! is_here || remove_address
		! is_here || not_done not_removed "$HERE is still on the interface: $(last_line "$said")"
		rm -f "$not_announced"
		finish 0 absent ""
		;;
	add)
		if ! is_here; then
			[ "$FD_ask" = no ] || ! somebody_answers || not_done taken "another host on this network is using ${FD_address%/*}"
			{ : >"$not_announced"; } 2>/dev/null
			said=$(as_root ip addr add "$FD_address" dev "$FD_interface")
		fi
		is_here || not_done not_added "$FD_address could not be added: $(last_line "$said")"
		announce || not_done not_announced "$FD_address could not be announced by ARP: $(last_line "$said")"
		rm -f "$not_announced"
		finish 0 here ""
		;;
	*) cannot "unknown mode: $FD_mode" ;;
	esac
}
