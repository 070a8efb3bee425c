# Where a server's configuration lies, and what a start would read there. PostgreSQL reads it, never we:
# it may include any file.

CONFIG_FILE=

# CONFIG_DIR and CONFIG_FILE: as the last start has named them (`-D` may name a folder that has the
# configuration alone), else, and where that has moved since, as they are found. Source: src/backend/postmaster/postmaster.c, CreateOptsFile.
find_configuration() {
	CONFIG_DIR=$DATA CONFIG_FILE='' option='' words=''
	{ read -r words <"$DATA/postmaster.opts"; } 2>/dev/null || :
	case $words in *' "'*) words=${words#*' "'} ;; *) words= ;; esac
	while [ "$words" != "${words#*\"}" ]; do
		word=$option${words%%\"*}
		words=${words#*\"}
		words=${words#*\"}
		option=
		case $word in
		-D | -c) option=$word ;;
		-D/*) CONFIG_DIR=${word#-D} ;;
		-cconfig_file=/* | --config[-_]file=/*) CONFIG_FILE=${word#*=} ;;
		esac
	done
	[ ! -f "$CONFIG_FILE" ] || return 0
	[ -d "$CONFIG_DIR" ] || CONFIG_DIR=$DATA
	for CONFIG_FILE in "$CONFIG_DIR/postgresql.conf" "/etc/postgresql/$FD_debian_cluster/postgresql.conf"; do
		[ ! -f "$CONFIG_FILE" ] || return 0
	done
	CONFIG_FILE=$CONFIG_DIR/postgresql.conf
}

# configured NAME [DIRECTORY]: its value for a server that is started now, on the data directory or on a
# copy that is to take its place. Fails where no server would start.
configured() {
	[ -n "${CONFIG_FILE-}" ] || find_configuration
	directory=${2:-$DATA} file=$CONFIG_FILE
	case $file in "$DATA"/*) file=$directory/${file#"$DATA"/} ;; esac
	# shellcheck disable=SC2086 # split the command prefix into words
	timeout -k 1 5 $FD_become "$FD_bin_dir/postgres" -C "$1" -D "$CONFIG_DIR" -c config_file="$file" \
		-c data_directory="$directory" 2>/dev/null </dev/null
}

# may_be_set NAME: whether a file of the configuration may name it. Where none does, PostgreSQL takes twenty times as
# long to say so. Files that are included from elsewhere than Debian's conf.d are PostgreSQL's to read.
may_be_set() {
	[ -n "${CONFIG_FILE-}" ] || find_configuration
	set +f
	set -- "$1" "$CONFIG_FILE" "$DATA/postgresql.auto.conf" "${CONFIG_FILE%/*}"/conf.d/*.conf
	set -f
	[ -e "$4" ] || set -- "$1" "$2" "$3"
	line="^[[:space:]]*(include|$1)"
	shift
	said=$(grep -h -i -E "$line" "$@" 2>/dev/null)
	case $?:$said in 1: | "0:include_dir = 'conf.d'"*) ;; *) return 0 ;; esac
	case $said in *"$LINE_END"*) ;; *) return 1 ;; esac
}
