# Validate the characters of the arguments, regardless of the sender. Some values originate from
# other hosts or from databases, and they end up in SQL, shell arithmetic and file names.

# made_of CHARACTERS NAME...: exit unless each named argument consists of these characters only.
made_of() {
	characters=$1
	shift
	for name in "$@"; do
		eval "value=\${FD_$name-}"
		# shellcheck disable=SC2254 # used as a character class
		case $value in *[!$characters]*) cannot "$name contains an invalid character" ;; esac
	done
}

made_of '0-9' count epoch expires fast_seconds hold immediate_seconds inline limit sent since start_seconds \
	command_seconds system_identifier tablespaces timeline total ttl
made_of '0-9' rate request stall
made_of '0-9 ' pids subscriptions
made_of '0-9.' seconds
made_of '0-9./' address
made_of '0-9A-Fa-f/' oldest_wal start taken_from until
made_of '0-9A-F:/ ' history shutdown
made_of '0-9A-F ' segments
made_of 'a-z0-9_' ask method mode packer slot verb
made_of 'a-z0-9_ ' forward inherited slots
made_of 'a-z_ -' unrelated_managers
made_of 'A-Za-z0-9_.-' arming boot_id nonce
made_of 'A-Za-z0-9_. -' incident owner witnesses
made_of 'A-Za-z0-9_.@:-' copy_from interface source
made_of 'A-Za-z0-9+/=' names_b64 restore_primary_conninfo_b64 restore_primary_slot_name_b64 \
	restore_max_standby_archive_delay_b64 restore_max_standby_streaming_delay_b64
made_of 'A-Za-z0-9+/=:, ' certificates secret_logins
made_of 'a-z0-9: ' consumers
made_of 'A-Za-z0-9_./: ' pages
