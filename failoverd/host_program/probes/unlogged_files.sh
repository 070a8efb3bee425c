# Find the unlogged relations that hold data in the files of a server that stops or has stopped.
# Changes nothing.
#
# Only an unlogged relation has an init fork, which replaces its main fork on a promotion. Source:
# PostgreSQL documentation, "The Initialization Fork" and "Database Page Layout".

# Report `unlogged_files=PATH...`, or `unlogged_files=unread` if that fails or a disk hangs.
say_unlogged_files() {
	search=$(search_unlogged_files | timeout -k 1 "$1" cat &)
	case $search in "found:"*) say unlogged_files "${search#found:}" ;; *) say unlogged_files unread ;; esac
}

# Print the init forks under the current directory.
list_init_forks() (
	{ read -r major <PG_VERSION && [ -r base ]; } || exit
	set +f
	for fork in base/*/*_init pg_tblspc/*/PG_"$major"_*/*/*_init; do
		[ ! -e "$fork" ] || echo "$fork"
	done
)

# This may hang for long, so it must keep none of the call's descriptors open.
search_unlogged_files() {
	exec </dev/null 2>/dev/null 3<&- 4>&- 5>&- 6>&- 7<&- 8<&- 9<&-
	{ cd "$DATA" && forks=$(list_init_forks); } || return
	tables='' fork_pairs='' sequences=''
	for fork in $forks; do
		[ -s "${fork%_init}" ] || continue
		# The init fork of a table is empty, unlike that of an index or a sequence.
		if [ -s "$fork" ]; then fork_pairs="$fork_pairs $fork ${fork%_init}"; else tables="$tables ${fork%_init}"; fi
	done
	# Without a shutdown checkpoint, the files lack the changes that were only in memory.
	if [ "$CONTROL_STATE" = 'shut down' ]; then is_flushed=1; else is_flushed=0; fi
	[ -z "$fork_pairs" ] || sequences=$(list_used_sequences) || return
	if [ -n "$tables" ] && [ "$is_flushed" = 1 ] && have_no_rows; then tables=''; fi
	echo "found:$tables$sequences" | cut -d ' ' -f 1-101
}

# A sequence's page ends with its state in 24 bytes, and the number 0x1717 in 8 more.
list_used_sequences() {
	# shellcheck disable=SC2086 # one word per file
	{ echo $fork_pairs && tail -q -c 32 $fork_pairs | od -v -A n -t x4; } | awk -v is_flushed="$is_flushed" '
		NR == 1 { files = split($0, path); next }
		{ for (i = 1; i <= NF; i++) word[words++] = "x" $i }
		END {
			if (words != 8 * files) exit 1
			for (n = 0; n < files; n += 2) {
				is_used = !is_flushed
				for (i = 8 * n; i < 8 * n + 6; i++) if (word[i] != word[i + 8]) is_used = 1
				if (is_used && word[8 * n + 6] == "x00001717") printf " %s", path[n + 2]
			}
		}'
}

# Succeed if the hint bits of every row in $tables show that it was deleted or rolled back. Fail at
# anything unexpected, such as another byte order, and after 256 pages.
have_no_rows() {
	block=${CONTROL_OUTPUT#*'Database block size:'}
	block=${block%%"$LINE_END"*}
	# shellcheck disable=SC2086 # one word per file
	{ od -v -A n -t u2 $tables || echo failed; } | awk -v block="${block##* }" '
		function has_row(  item, flags) {
			if (word[6] && word[8] != block) return 1
			for (item = 12; item < word[6] / 2; item += 2) {
				if (word[item + 1] < 2) continue # this line pointer has no storage
				if (word[item] < 32768) return 1
				flags = int(word[(word[item] - 32768) / 2 + 10] / 128) # t_infomask, from HEAP_XMAX_LOCK_ONLY
				if (int(flags / 2) % 4 != 2 && (int(flags / 8) % 2 == 0 || flags % 2)) return 1
			}
		}
		$1 == "failed" { words = 1; exit }
		{ for (i = 1; i <= NF; i++) word[words++] = $i + 0 }
		words == block / 2 { if (has_row() || ++pages > 256) exit; words = 0 }
		END { exit words > 0 }'
}
