# install_file PATH MODE [OWNER]: write standard input to the file, atomically and durably.
install_file() {
	(umask 022 && create_directory "${1%/*}")
	replace_file "$@"
	! command -v restorecon >/dev/null || restorecon "$1"
}
