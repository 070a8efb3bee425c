# sshd_setting PATTERN [CONNECTION]: print the values of sshd's settings whose names match. Only root
# can read them. Source: sshd(8), -T and -C.
sshd_setting() {
	PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin sshd -T -C "${2:-user=root,host=localhost,addr=127.0.0.1}" 2>/dev/null |
		grep -i -E "^($1) " | cut -d ' ' -f 2-
}

# accepts_key_type TYPE: succeed unless sshd is known to refuse such keys. FIPS mode forbids Ed25519,
# and RHEL 8 passes that policy on sshd's command line, where `sshd -T` does not see it.
accepts_key_type() {
	[ "$1" != ssh-rsa ] || return 0 # it has several signature algorithms with other names
	if [ "$1" = ssh-ed25519 ] && { grep -qs 1 /proc/sys/crypto/fips_enabled || grep -qs '^FIPS' /etc/crypto-policies/state/current; }; then
		return 1
	fi
	accepted=$(sshd_setting 'pubkeyaccepted(algorithms|keytypes)' "${connection-}")
	case ,$accepted, in ,, | *",$1,"* | *'*'*) ;; *) return 1 ;; esac
}
