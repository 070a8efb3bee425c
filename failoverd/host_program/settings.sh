# Settings of this server's own, in postgresql.auto.conf: read and written as bytes, by nobody else. An
# error in another file hides them from `pg_file_settings`; ALTER SYSTEM may not be allowed, tells the
# log, and takes no text that is not of its database's encoding.
FROZEN_SETTINGS="primary_slot_name|primary_conninfo|max_standby_archive_delay|max_standby_streaming_delay"

# own_settings NAMES: "NAME VALUE" a line, as the file has them: of several the last counts. Source:
# src/backend/utils/misc/guc-file.l, GUC_scanstr.
own_settings() {
	sed -n -E "s/^[[:space:]]*($1)[[:space:]]*=?[[:space:]]*('(([^'\\]|''|\\\\.)*)'|([^'#[:space:]]*)).*/\1 \3\5/
		t found
		d
		:found
		s/''/'/g
		s/\\\\(.)/\1/g
		p" "$DATA/postgresql.auto.conf"
}

# OWN_SETTING: its value there; fails where it has none.
read_own_setting() {
	OWN_SETTING='' has_it=no
	while IFS= read -r setting; do
		case $setting in "$1 "*) OWN_SETTING=${setting#* } has_it=yes ;; esac
	done <<END
${OWN_SETTINGS-$(own_settings "$1")}
END
	[ "$has_it" = yes ]
}

is_frozen() {
	read_own_setting primary_slot_name || return 1
	case $OWN_SETTING in failoverd_frozen_*) ;; *) return 1 ;; esac
}

# set_to NAME VALUE: the line for it.
set_to() {
	quoted=$2
	case $2 in *[\'\\]*) quoted=$(printf '%s' "$2" | sed "s/['\\\\]/&&/g") ;; esac
	printf "%s = '%s'\n" "$1" "$quoted"
}

# write_settings LINES [DIRECTORY]: in place of those of the same names, all or none; a name alone: it is
# unset. Once more where somebody else has written meanwhile.
write_settings() {
	file=${2:-$DATA}/postgresql.auto.conf
	written='' values=''
	IFS=$LINE_END
	for line in $1; do
		written="$written|${line%% *}"
		case $line in *' = '*) values=$values$line$LINE_END ;; esac
	done
	unset IFS
	[ -e "$file" ] || { : >"$file" && owned "$file"; } || return 1
	for _ in 1 2 3; do
		was=$(stat -c '%i %s %Y' "$file")
		{
			cp -p "$file" "$file.failoverd" && {
				sed -E "/^[[:space:]]*(${written#|})[[:space:]=]/d; /^[[:space:]]*\$/d" "$file" && printf '\n%s' "$values"
			} >"$file.failoverd" && sync "$file.failoverd"
		} || break
		[ "$(stat -c '%i %s %Y' "$file")" = "$was" ] || continue
		mv -f "$file.failoverd" "$file" && sync "${file%/*}"
		return
	done
	rm -f "$file.failoverd"
	return 1
}

owned() { [ "$ME" != 0 ] || chown "$OWNER:$GROUP" "$@"; }

# What keeps the server from taking any setting anew: an error in one of its files, even an old name.
FIND_MISTAKE="select count(error) > 0 and count(*) filter (where applied) = 0 as is_mistaken,
	coalesce((array_agg(error order by seqno) filter (where error is not null))[1], '') as mistake,
	coalesce((array_agg(sourcefile || ':' || sourceline order by seqno) filter (where error is not null))[1], '') as place
	from pg_file_settings \\gset
select unnest(array['mistake=' || :'mistake', 'mistake_at=' || :'place']) where :'is_mistaken';"
RELOAD='select pg_reload_conf() as reloaded \gset'
NEW_SETTINGS=

# reload COMMAND...: the server reads its files, then the SQL that COMMAND prints is run. Where a mistake
# keeps it from that, it reads what is in force instead, and has its own file back a second later: by
# then every process has read. NEW_SETTINGS, if any, are written first, while psql starts.
reload() {
	told=$({
		[ -z "$NEW_SETTINGS" ] || write_settings "$NEW_SETTINGS" || printf '%s\n' '\echo unwritten' '\quit'
		printf '%s\n' "$FIND_MISTAKE" '\if :is_mistaken' '\quit' '\endif' "$RELOAD" && "$@"
	} | sql)
	ended=$?
	case $told in
	mistake=*)
		lend_configuration || {
			printf 'psql: error: it takes no settings anew, since there is a mistake in %s: %s\n' "${told#*mistake_at=}" \
				"$(first_line "${told#mistake=}")"
			return 1
		}
		told=$({ printf '%s\n' "$RELOAD" && "$@"; } | sql)
		ended=$?
		wait "$RETURNS"
		;;
	esac
	[ -z "$told" ] || printf '%s\n' "$told"
	return "$ended"
}

# In the place of its configuration file there is one with what is in force. RETURNS: the process that puts its own
# back, which lies beside it, whatever happens to this one.
lend_configuration() {
	in_force=$(printf '%s\n' "show config_file;
		select name || ' = ''' || replace(replace(setting, '\\', '\\\\'), '''', '''''') || '''' from pg_settings
		where source = 'configuration file' and sourcefile not like '%/postgresql.auto.conf'" | sql) || return 1
	lent=$(first_line "$in_force")
	{
		printf '%s\n' "$in_force" | sed '1s/.*/# by failoverd, for a moment: what was in force. Yours is the one with .failoverd/' >"$lent.new" &&
			owned "$lent.new" && ln -f "$lent" "$lent.failoverd"
	} 2>/dev/null || {
		rm -f "$lent.new" 2>/dev/null
		return 1
	}
	# shellcheck disable=SC2016 # the inner shell expands $1
	setsid sh -c 'sleep 1.5; exec mv -f "$1.failoverd" "$1"' sh "$lent" </dev/null >/dev/null 2>&1 9<&- &
	RETURNS=$!
	mv -f "$lent.new" "$lent"
}

verb_settings() {
	check_identity
	need base64
	[ -r "$DATA/postgresql.auto.conf" ] || not_done not_read "$DATA/postgresql.auto.conf is not readable as $(id -un)"
	OWN_SETTINGS=$(own_settings "$FROZEN_SETTINGS")
	if is_frozen; then
		say already_frozen yes
		not_done already_frozen "it is detached already, and its own settings are not known here"
	fi
	IFS='|'
	for name in $FROZEN_SETTINGS; do
		unset IFS
		if read_own_setting "$name"; then
			say "saved_${name}_b64" "$(printf '%s' "$OWN_SETTING" | base64 | tr -d '\n')"
		else
			say "saved_${name}_unset" yes
		fi
	done
	read_boot
	say_boot
	finish 0 read ""
}
