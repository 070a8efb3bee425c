# Read and write the server's settings in postgresql.auto.conf directly, as bytes. SQL is not
# reliable for this. An error in another file hides them from pg_file_settings, and ALTER SYSTEM may
# be disabled, can be logged, and rejects text that is invalid in the database's encoding.
FROZEN_SETTINGS="primary_slot_name|primary_conninfo|max_standby_archive_delay|max_standby_streaming_delay"
# A freeze keeps the lines that it replaces as comments, and names its daemon's group. The comments
# go when primary_slot_name is set to anything else, or when ALTER SYSTEM rewrites the file.
BEFORE_FREEZE='# before failover: '
FROZEN_BY='# detached by failoverd '
# During a hold, this last line keeps a standby from finding the restored timeline in the archive. It
# overrides the user's own line, and goes whenever primary_slot_name is written again.
WITHOUT_ARCHIVE="restore_command = 'false held by failoverd'"

# own_settings NAMES: print a "NAME VALUE" line for each matching entry, in file order. If a name
# repeats, the last entry applies. Source: src/backend/utils/misc/guc-file.l, GUC_scanstr.
own_settings() {
	sed -n -E "$DROP_MUTING
		s/^[[:space:]]*($1)[[:space:]]*=?[[:space:]]*('(([^'\\]|''|\\\\.)*)'|([^'#[:space:]]*)).*/\1 \3\5/
		t found
		d
		:found
		s/''/'/g
		s/\\\\(.)/\1/g
		p" "$DATA/postgresql.auto.conf"
}

# Set OWN_SETTING to the setting's value in postgresql.auto.conf. Fail if it is not set there.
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

# set_to NAME VALUE: print the configuration line for this setting.
set_to() {
	quoted=$2
	case $2 in *[\'\\]*) quoted=$(printf '%s' "$2" | sed "s/['\\\\]/&&/g") ;; esac
	printf "%s = '%s'\n" "$1" "$quoted"
}

# write_settings LINES [DIRECTORY]: atomically replace the settings of the same names. A line with
# only a name removes that setting. Retry if another process changes the file in the meantime. A
# write-protected file is replaced too, and stays protected.
write_settings() {
	file=${2:-$DATA}/postgresql.auto.conf
	written='' values=''
	IFS=$LINE_END
	for line in $1; do
		written="$written|${line%% *}"
		case $line in *' = '*) values=$values$line$LINE_END ;; esac
	done
	unset IFS
	case $written in *.*) written=$(printf '%s' "$written" | sed 's/\./\\./g') ;; esac
	is_replaced="/^[[:space:]]*(${written#|})[[:space:]=]/"
	edits="${is_replaced}d" drop_comments="/^($BEFORE_FREEZE|$FROZEN_BY)/d"
	case $LINE_END$1 in
	*"${LINE_END}primary_slot_name = 'failoverd_frozen_"*)
		if is_frozen 2>/dev/null; then
			edits="/^$FROZEN_BY${FD_owner%%.*}\$/!{/^$FROZEN_BY/d;}; $edits" # It is no longer another group's.
		else
			edits="$drop_comments; ${is_replaced}s/^/$BEFORE_FREEZE/"
			values=$FROZEN_BY${FD_owner%%.*}$LINE_END$values
		fi
		;;
	*"${LINE_END}primary_slot_name"*) edits="$drop_comments; $edits" ;;
	esac
	case $written in *primary_slot_name*) edits="/^$WITHOUT_ARCHIVE/d; $edits" values=$values${HOLD_SETTINGS-} ;; esac
	case $written in "|$MUTE"*) values=$values$MUTED_SETTINGS ;; esac
	edits="$DROP_MUTING; $edits"
	[ -e "$file" ] || { true >"$file" && owned "$file"; } || return 1
	for _ in 1 2 3; do
		was=$(stat -c '%i %s %Y' "$file")
		{
			protected=no
			cp -p -f "$file" "$file.failoverd" && { [ -w "$file.failoverd" ] || { protected=yes && chmod u+w "$file.failoverd"; }; } && {
				sed -E "$edits; /^[[:space:]]*\$/d" "$file" && printf '\n%s' "$values"
			} >"$file.failoverd" && { [ "$protected" = no ] || chmod u-w "$file.failoverd"; } && sync "$file.failoverd"
		} || {
			rm -f "$file.failoverd"
			settings=$(sed -E "$edits; /^[[:space:]]*\$/d" "$file") && [ "$(stat -c '%i %s %Y' "$file")" = "$was" ] &&
				replace_with_spare "${file%/*}/$DATA_SPARES_NAME" "$file" "$settings$LINE_END$LINE_END$values" "$(stat -L -c %a "$file")"
			return
		}
		[ "$(stat -c '%i %s %Y' "$file")" = "$was" ] || continue
		mv -f "$file.failoverd" "$file" && sync "${file%/*}"
		return
	done
	rm -f "$file.failoverd"
	return 1
}

owned() { [ "$ME" != 0 ] || chown "$OWNER:$GROUP" "$@"; }

# replace_owned FILE: replace a private file of the data directory's owner with standard input.
replace_owned() { write_draft "$1" 600 && owned "$1.new" && put_in_place "$1.new" "$1"; }

write_passfile() {
	{ [ -d "$DATA/${PASSFILE%/*}" ] || { mkdir -m 700 "$DATA/${PASSFILE%/*}" && owned "$DATA/${PASSFILE%/*}" && sync "$DATA"; }; } &&
		printf '%s\n' "$FD_secret_passfile" | replace_owned "$DATA/$PASSFILE"
}

# Store FD_secret_passfile. Fail without one, or if the server's environment would override the file.
store_password() {
	[ -n "$FD_secret_passfile" ] || return 1
	read_server_environment PGPASSWORD
	case $SERVER_ENVIRONMENT in *PGPASSWORD=*) return 1 ;; esac
	write_passfile 2>/dev/null
}

# Find an error in the configuration files that blocks every reload, even just an obsolete name.
FIND_MISTAKE="select count(error) > 0 and count(*) filter (where applied) = 0 as is_mistaken,
	coalesce((array_agg(error order by seqno) filter (where error is not null))[1], '') as mistake,
	coalesce((array_agg(sourcefile || ':' || sourceline order by seqno) filter (where error is not null))[1], '') as place
	from pg_file_settings \\gset
select unnest(array['mistake=' || :'mistake', 'mistake_at=' || :'place']) where :'is_mistaken';"
RELOAD='select pg_reload_conf() as reloaded \gset'
NEW_SETTINGS=

# reload COMMAND...: reload the configuration, then run the SQL that COMMAND prints. If an error in
# the files blocks the reload, temporarily substitute a file with the active settings. The original
# returns after 1.5 s, by which time every process has reloaded. NEW_SETTINGS, if set, are written
# first, while psql starts.
reload() {
	query_output=$({
		[ -z "$NEW_SETTINGS" ] || write_settings "$NEW_SETTINGS" || printf '%s\n' '\echo unwritten' '\quit'
		printf '%s\n' "$FIND_MISTAKE" '\if :is_mistaken' '\quit' '\endif' && print_reload "$@"
	} | sql)
	ended=$?
	case $query_output in
	mistake=*)
		lend_configuration || {
			printf 'psql: error: the server cannot reload its configuration because of an error in %s: %s\n' "${query_output#*mistake_at=}" \
				"$(first_line "${query_output#mistake=}")"
			return 1
		}
		query_output=$(print_reload "$@" | sql)
		ended=$?
		reload_muted "$@"
		wait "$RETURNS"
		return_configuration
		;;
	*) reload_muted "$@" ;;
	esac
	[ -z "$query_output" ] || printf '%s\n' "$query_output"
	return "$ended"
}

# Replace the configuration file with one that holds the active settings, and keep the original next
# to it. Set RETURNS to the PID of a detached process that restores the original, even if this one
# dies. After a power cut, the next action restores it. The copy includes a restore_command that a hold
# or a bypass overrides, because this reload may be the one that ends that.
lend_configuration() {
	in_force=$(printf '%s\n' "show config_file;
		select name || ' = ''' || replace(replace(setting, '\\', '\\\\'), '''', '''''') || '''' from (
			select name, setting from pg_settings where source = 'configuration file' and sourcefile not like '%/postgresql.auto.conf'
			union all (select name, f.setting from pg_file_settings f join pg_settings s using (name)
				where name = 'restore_command' and s.sourcefile like '%/postgresql.auto.conf' and f.sourcefile <> s.sourcefile
				order by seqno desc limit 1)) as lent" | sql) || return 1
	lent=$(first_line "$in_force")
	{
		printf '%s\n' "$in_force" | sed '1s/.*/# A temporary copy of the active settings, written by failoverd. The original has the suffix .failoverd./' >"$lent.new" &&
			owned "$lent.new" && ln -f "$lent" "$lent.failoverd" && sync "$lent.new" "${lent%/*}"
	} 2>/dev/null || {
		rm -f "$lent.new" 2>/dev/null
		return 1
	}
	write_state_file "$HOST_STATE/$SYSTEM_IDENTIFIER.lent" "$lent" || :
	# shellcheck disable=SC2016 # the inner shell expands $1
	setsid sh -c 'sleep 1.5; exec mv -f "$1.failoverd" "$1"' sh "$lent" </dev/null >/dev/null 2>&1 9<&- &
	RETURNS=$!
	mv -f "$lent.new" "$lent"
}

# Finish what lend_configuration began. A substitute that someone has edited since then stays.
# shellcheck disable=SC3013 # every supported shell has -nt and -ef
return_configuration() {
	lent_note=$HOST_STATE/$SYSTEM_IDENTIFIER.lent
	[ -e "$lent_note" ] || return 0
	{
		IFS= read -r lent <"$lent_note" &&
			if [ "$lent.failoverd" -ef "$lent" ]; then
				remove_files "$lent.failoverd"
			elif [ -e "$lent.failoverd" ] && [ ! "$lent" -nt "$lent_note" ]; then
				put_in_place "$lent.failoverd" "$lent"
			fi && remove_files "$lent.new" "$lent_note"
	} 2>/dev/null || :
}

verb_settings() {
	check_identity
	need base64
	[ -r "$DATA/postgresql.auto.conf" ] || not_done not_read "$DATA/postgresql.auto.conf is not readable as $(id -un)"
	OWN_SETTINGS=$(own_settings "$FROZEN_SETTINGS")
	if is_frozen; then
		say already_frozen yes
		not_done already_frozen "a failover has already detached the standby from its primary, so its original settings cannot be read"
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
	# No lock is needed, because the server ignores that file while primary_conninfo has a password.
	! store_password || say stored_password yes
	[ "$FD_method" != login ] || say saved_passfile_b64 "$(head -n 1 "$DATA/$PASSFILE" 2>/dev/null | tr -d '\n' | base64 | tr -d '\n')"
	read_boot
	say_boot
	finish 0 read ""
}
