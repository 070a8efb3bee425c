# Describe what physical replication does not copy, so that the nodes can be compared. Changes nothing.
#
# secret_PART=HEX   one part of the description as JSON, which may contain bytes of any encoding;
#                   a part is missing if its query failed
# secret_trial=LINE something that was tried: `?KEY`, followed by `=ANSWER` or `!ERROR`
# sample=LIMIT COUNT KIND  at most LIMIT of COUNT such objects were tried
# locale=NAME       a locale of this host
# limit=LINE        a line of the postmaster's /proc/PID/limits
# unit_limit=NAME=VALUE
DESCRIBED_UNIT_LIMITS=LimitNOFILESoft,LimitNPROCSoft,LimitMEMLOCKSoft,LimitASSoft,LimitFSIZESoft,LimitCPUSoft
DESCRIBED_UNIT_LIMITS=$DESCRIBED_UNIT_LIMITS,LimitSTACKSoft,TasksMax,MemoryMax,MemoryHigh,CPUQuotaPerSecUSec
DESCRIBED_UNIT_LIMITS=$DESCRIBED_UNIT_LIMITS,TimeoutStartUSec,TimeoutStopUSec,OOMScoreAdjust

# Options in the connection string would hide the server's own values from pg_settings.reset_val, so
# a session is configured with SET.
print_session_settings() {
	printf '%s\n' "set default_transaction_isolation = 'read committed';" 'set search_path = pg_catalog, pg_temp;' \
		'set standard_conforming_strings = on; set client_encoding = SQL_ASCII; set exit_on_error = off;' \
		"set statement_timeout = '10s'; set jit = off; set log_min_error_statement = panic;" "$SET_SESSION"
}

# run_describing_queries SECONDS: run the queries on standard input, continuing after errors.
run_describing_queries() {
	await_earlier_login 2 || return 124
	choose_trigger_option
	run_psql "timeout -k 1 $1" 3 -d "dbname=postgres application_name=failoverd-host connect_timeout=10 options='-c lock_timeout=$LOCK_TIMEOUT_MS $NO_TRIGGERS'" \
		-v VERBOSITY=terse -f - 2>&1
}

print_server_queries() {
	cat <<'END'
select 'secret_settings=' || encode(textsend(json_build_object(
  'running', (select json_agg(json_build_array(name, reset_val, boot_val, vartype, unit, context, source))
                from pg_settings),
  'overridden', array(select split_part(unnest(setconfig), '=', 1) from pg_db_role_setting
                       where setrole in (0, (select oid from pg_roles where rolname = session_user))
                         and setdatabase in (0, (select oid from pg_database where datname = current_database()))
                      union all select name from pg_settings where name = 'event_triggers' and source = 'client'),
  'own_slot_limit', btrim(pg_read_file('max_slot_wal_keep_size.record', 0, 20, true), chr(10)),
  'altered', array(select name from pg_file_settings where sourcefile like '%/postgresql.auto.conf' and name is not null),
  'files', (select json_agg(json_build_array(name, setting, applied, error is not null,
                     case when name like '%.%' then current_setting(name, true) end) order by seqno)
              from pg_file_settings))::text), 'hex');

with rules as materialized (select * from pg_hba_file_rules() with ordinality)
select 'secret_access=' || encode(textsend(json_build_object(
  'rules', (select json_agg(json_build_array(line_number, type, database, user_name, address, netmask, auth_method,
              array(select case when split_part(o, '=', 1) in ('map', 'clientcert', 'clientname') then o
                                else split_part(o, '=', 1) || '=' || encode(sha256(textsend(
                                       (select system_identifier from pg_control_system()) || o)), 'hex') end
                      from unnest(options) o)) order by ordinality) from rules),
  'members', (with recursive member(name, oid) as (
                select '+' || rolname, oid from pg_roles where '+' || rolname in (select unnest(user_name) from rules)
                union select name, m.member from member join pg_auth_members m on m.roleid = member.oid)
              select json_agg(json_build_array(name, rolname)) from member join pg_roles using (oid) where rolcanlogin),
  'replication_roles', array(select rolname from pg_roles where rolreplication and not rolsuper))::text), 'hex');

select to_regclass('pg_ident_file_mappings') is not null as has_view \gset
\if :has_view
select 'secret_user_maps=' || encode(textsend(coalesce(json_agg(json_build_array(map_name, sys_name, pg_username)), '[]')::text), 'hex')
  from pg_ident_file_mappings where map_name is not null and error is null;
\else
select 'secret_ident_file=' || encode(coalesce(pg_read_binary_file(current_setting('ident_file'), 0, 1000000, true), ''), 'hex');
\endif

select 'secret_tablespaces=' || encode(textsend(coalesce(json_agg(json_build_array(spcname, pg_tablespace_location(oid),
         coalesce((pg_stat_file('pg_tblspc/' || oid, true)).isdir, false))), '[]')::text), 'hex')
  from pg_tablespace where spcname not in ('pg_default', 'pg_global');

with preloaded as (
  select btrim(regexp_split_to_table(setting, ','), ' "') as path
    from (select name, reset_val from pg_settings
          union select lower(name), setting from pg_file_settings
          union select split_part(c, '=', 1), substr(c, strpos(c, '=') + 1) from pg_db_role_setting, unnest(setconfig) c
         ) s(name, setting) where name like '%\_preload\_libraries' or name = 'archive_library'
  union select plugin from pg_replication_slots where plugin is not null
), folders as (
  select replace(folder, '$libdir', (select setting from pg_config where name = 'PKGLIBDIR')) as folder
    from (select regexp_split_to_table(current_setting('dynamic_library_path') || ':$libdir:$libdir/plugins', ':')
          union select substring(path from '^(.+)/') from preloaded) f(folder) where folder <> ''
)
select 'secret_libraries=' || encode(textsend(json_build_object(
  'installed', array(select distinct file from folders, pg_ls_dir(folder, true, false) file where file like '%.so'),
  'in_use', array(select path from preloaded where path <> ''))::text), 'hex')
union all select 'load=' || path from preloaded where path <> ''
union all select 'load=' || unnest(array['libpqwalreceiver', 'pgoutput'])
union all select 'load=' || current_setting('jit_provider') from pg_config
           where name = 'PKGLIBDIR' and (select reset_val from pg_settings where name = 'jit') = 'on'
             and (pg_stat_file(setting || '/' || current_setting('jit_provider') || '.so', true)).size is not null
union all select 'library_path=' || current_setting('dynamic_library_path');

select 'secret_time_zones=' || encode(textsend(to_json(array(
  select name from pg_timezone_names where name !~ '^(posix|right/|localtime)'))::text), 'hex');

select format('select %L', 'secret_trial=?session:' || c),
       format($$select 'secret_trial==' || left(set_config(%L, %L, true), 0)$$, split_part(c, '=', 1), substr(c, strpos(c, '=') + 1))
  from (select distinct unnest(setconfig) from pg_db_role_setting) s(c) where c ~* '^(timezone|lc_)[[:print:]]*$' \gexec

-- The files that belong to no relation. The last checkpoint has written the segments up to its counters.
with counters(directory, oldest, next, per_segment) as (
  select 'pg_xact', (select datfrozenxid from pg_database order by age(datfrozenxid) desc limit 1),
         split_part(next_xid, ':', 2), 128 * current_setting('block_size')::int from pg_control_checkpoint()
  union all
  select 'pg_multixact/offsets', (select datminmxid from pg_database order by mxid_age(datminmxid) desc limit 1),
         next_multixact_id::text,
         case when current_setting('server_version_num')::int < 190000 then 8 else 4 end * current_setting('block_size')::int from pg_control_checkpoint()
), files(directory, path) as (
  select directory, directory || '/' || lpad(upper(to_hex(segment % (4294967296 / per_segment))), 4, '0')
    from counters, int8(oldest::text) first, mod(next::int8 - 1 - first + 4294967296, 4294967296) span,
         generate_series(first / per_segment, (first + span) / per_segment) segment where span < 2147483648
  union all
  select 'base', format('base/%s/%s', oid, unnest(array['PG_VERSION', 'pg_filenode.map']))
    from pg_database where dattablespace = 1663 and datconnlimit <> -2)
select format('select %L', 'secret_trial=?system_files:' || directory),
       format($$select 'secret_trial==' || left(count(pg_stat_file(path))::text, 0) from unnest(%L::text[]) path$$, array_agg(path))
  from files group by directory \gexec

select 'secret_text_search=' || encode(textsend(to_json(array(
  select pg_ls_dir(setting || '/tsearch_data', true, false) from pg_config where name = 'SHAREDIR'))::text), 'hex');

select 'secret_locales=' || encode(textsend(to_json(array(
  select unnest(array[datcollate::text, datctype::text]) from pg_database
  union select reset_val from pg_settings where name like 'lc\_%'
  union select setting from pg_file_settings where name ilike 'lc\_%'
  union select substr(c, strpos(c, '=') + 1) from pg_db_role_setting, unnest(setconfig) c where c like 'lc\_%'))::text), 'hex');

select 'tls_files=' || coalesce(string_agg(name, ' '), '') from pg_settings
 where name in ('ssl_cert_file', 'ssl_key_file', 'ssl_ca_file', 'ssl_crl_file') and setting <> '' and current_setting('ssl') = 'on';
select format($$select %L || encode(textsend(to_json(%s)::text), 'hex')
                  from encode(pg_read_binary_file(%L, 0, %s), 'escape') content$$, 'secret_' || name || '=',
              case name when 'ssl_cert_file' then $$substring(content from '-----BEGIN CERTIFICATE-----([^-]*)')$$
                        when 'ssl_ca_file' then $$array(select sha256(textsend(regexp_replace(m[1], '\s', '', 'g')))
                                                   from regexp_matches(content, '-----BEGIN CERTIFICATE-----([^-]*)', 'g') m)$$
                        else 'sha256(textsend(content))' end,
              setting, case name when 'ssl_key_file' then 0 else 4000000 end)
  from pg_settings
 where name in ('ssl_cert_file', 'ssl_key_file', 'ssl_ca_file', 'ssl_crl_file') and setting <> '' and current_setting('ssl') = 'on' \gexec

select 'database_count=' || count(*) from pg_database where datallowconn and datconnlimit <> -2;
select 'connect=' || format('\connect -reuse-previous=on "dbname=''%s''"',
                            replace(regexp_replace(datname, '[\\'']', '\\\&', 'g'), '"', '""'))
  from pg_database
 where datallowconn and datconnlimit <> -2 and datname !~ '[[:cntrl:]]' order by oid limit 200;
END
}

# Print the queries that list the locales, libraries and files that a database's objects use, and try
# them. None loads a library, because a damaged one could crash the server. Objects with an OID below
# 16384 were created by initdb.
print_database_query() {
	print_session_settings
	cat <<'END'
select 'secret_in_use=' || encode(textsend(json_build_object(
  'locale', array(select unnest(array[collcollate::text, collctype::text]) from pg_collation where collprovider = 'c'
                     and oid in (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)),
  'library', array(select distinct probin from pg_proc where probin is not null),
  'text_search', array(select m[1] || ' ' || m[2] from pg_ts_dict, regexp_matches(dictinitoption, '([a-z]+) = ''([a-z0-9_]+)''', 'g') m
                        where oid >= 16384))::text), 'hex');
select distinct 'load=' || probin from pg_proc where probin is not null;

-- The host names of foreign servers and publishers. The rest of a connection string may be secret.
with options(owner, name, value) as (
  select oid, option_name, option_value from pg_foreign_server, pg_options_to_table(srvoptions)
  union all select oid, m[1], btrim(m[2], $$'$$)
    from pg_subscription, regexp_matches(subconninfo, $$(\w+)\s*=\s*('(?:[^'\\]|\\.)*'|\S*)$$, 'g') m where subconninfo !~ '^postgres(ql)?://'
  union all select oid, 'host', regexp_replace(substring(subconninfo from '^postgres(?:ql)?://(?:[^/]*@)?([^/?@]*)(?:[/?][^@]*)?$'), ':[^,]*', '', 'g')
    from pg_subscription)
select 'resolve=' || unnest(string_to_array(value, ',')) from options
 where name = 'host' and value !~ '[[:cntrl:]]' and owner not in (select owner from options where name = 'hostaddr');

-- All databases share one allowance of files.
select least(5000, 20000 / count(*)) as most_files from pg_database \gset
select format('sample=%s %s empty or unlogged relations', :most_files, count(*)) from pg_class
 where (relpersistence = 'u' or relpersistence = 'p' and relpages = 0) and relkind in ('r', 'i', 'S', 't', 'm');

select case row_number() over (order by key !~ '^collation_v', key) when 1 then format($$select 'sample=200 %s collations and files'$$, count(*) over ()) end,
       format('select %L', 'secret_trial=?' || key), format($$select 'secret_trial==' || (%s)$$, question) from (
  select 'collation:' || current_database() || '.' || collname,
         format($$select string_agg(word, ' ' order by word collate %s)
                    from unnest('{1-1,11,a-b,ab,aa,A,b,B,_a,ch,d,z}'::text[]) word$$, oid::regcollation)
    from pg_collation
   where collname = 'default' or oid in (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)
  union
  -- Before version 15, only a collation with the database's locale shows the version of the default.
  select 'collation_versions:' || current_database(), format($$
         select coalesce(string_agg(distinct version collate "C", ' '), 'none') from (
           select pg_collation_actual_version(oid) from pg_collation
            where oid in (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)
           union all select %s from pg_database where datname = current_database()) used(version)$$,
         case when current_setting('server_version_num')::int >= 150000 then 'pg_database_collation_actual_version(oid)'
              else $$(select pg_collation_actual_version(c.oid) from pg_collation c where collprovider = 'c' and
                      lower(replace(collcollate, '-', '')) = lower(replace(datcollate, '-', '')) limit 1)$$ end)
  union
  select 'text_search:' || file, format('select left(sha256(pg_read_binary_file(%L))::text, 18)', setting || '/tsearch_data/' || file)
    from pg_config, pg_ts_dict, regexp_matches(dictinitoption, '([a-z]+) = ''([a-z0-9_]+)''', 'g') m,
         unnest(array['stop', 'dict', 'ths', 'affix', 'syn', 'rules']) suffix, concat(m[2], '.', suffix) file
   where name = 'SHAREDIR' and oid >= 16384 and (pg_stat_file(setting || '/tsearch_data/' || file, true)).size is not null
  union
  -- An empty file has no size to compare. A promotion copies an unlogged relation's init fork.
  select 'empty_files:' || current_database(),
         $$select left(count(pg_stat_file(pg_relation_filepath(oid) || case relpersistence when 'u' then '_init' else '' end))::text, 0)
             from (select oid, relpersistence from pg_class
                    where (relpersistence = 'u' or relpersistence = 'p' and relpages = 0) and relkind in ('r', 'i', 'S', 't', 'm')
                    order by relpersistence desc, oid desc limit $$ || :most_files || ') empty'
  union
  -- Opening a named pipe, whose size is 0, would block.
  select 'file:' || option_value,
         format($$select case (pg_stat_file(%1$L)).size when 0 then 0 else length(pg_read_binary_file(%1$L, 0, 0)) end::text$$, option_value)
    from pg_foreign_table, pg_options_to_table(ftoptions) where option_name = 'filename'
     and ftserver in (select s.oid from pg_foreign_server s join pg_foreign_data_wrapper w on w.oid = srvfdw where fdwname = 'file_fdw')
) trial(key, question) where key !~ '[[:cntrl:]]' order by key !~ '^collation_v', key limit 200 \gexec
END
}

say_limits() {
	if { read -r pid <"$FD_data_dir/postmaster.pid"; } 2>/dev/null && is_number "$pid"; then
		sed -n 's/^Max /limit=/p' "/proc/$pid/limits" 2>/dev/null
	fi
	name_unit
	[ -z "$UNIT" ] || timeout -k 1 2 systemctl show -p "$DESCRIBED_UNIT_LIMITS" "$UNIT" 2>/dev/null | sed 's/^/unit_limit=/'
}

# loads_libraries LIST: load these libraries, separated by commas, in a trial postmaster. It then exits,
# because the last one does not exist. Return 1 if a library fails, and 2 if there is no result.
loads_libraries() {
	run_trial_postmaster -D "$SCRATCH" -c config_file=/dev/null -c dynamic_library_path="$LIBRARY_PATH" \
		-c shared_preload_libraries="$1,failoverd_end_of_trial" || return 2
	case $TRIAL in *failoverd_end_of_trial*) ;; *) return 1 ;; esac
}

# try_libraries LIBRARY...: load them together. If that fails, try each half, until the time `until`.
try_libraries() {
	[ "$#" -gt 0 ] || return 0
	loads_libraries "$(IFS=, && printf '%s' "$*")"
	case $?,$# in
	0,*) for library; do say secret_trial "?library:$library" secret_trial =; done ;;
	1,1) say secret_trial "?library:$1" secret_trial "!$(trial_error)" ;;
	1,*)
		read_now
		if [ "$NOW" -ge "${until:=$((NOW + 200))}" ]; then
			say secret_trial "?library:$1" secret_trial "!it or one of $(($# - 1)) others does not load: $(trial_error)"
			return 0
		fi
		# shellcheck disable=SC2046 # the names contain no spaces
		try_libraries $(printf '%s\n' "$@" | tail -n "$(($# / 2))")
		# shellcheck disable=SC2046
		try_libraries $(printf '%s\n' "$@" | head -n "$(($# - $# / 2))")
		;;
	esac
}

# Try the libraries that `described` names. The search for those that fail takes about two seconds at most.
say_library_trials() {
	LIBRARY_PATH=$(printf '%s\n' "$described" | sed -n 's/^library_path=//p')
	libraries=$(printf '%s\n' "$described" | sed -n -E 's,^load=([A-Za-z0-9_$/.+-]+)$,\1,p' | awk '!seen[$0]++')
	find_data_dir
	make_scratch && prepare_trial_postmaster || return 0
	until=
	# shellcheck disable=SC2086 # split the list into names
	try_libraries $libraries
}

# Resolve the host names that `described` lists, all at once. No connection to those hosts is opened.
say_host_name_trials() {
	names=$(printf '%s\n' "$described" | sed -n -E 's/^resolve=([A-Za-z0-9][A-Za-z0-9_.-]*)$/\1/p' | sort -u)
	say sample "20 $(printf '%s' "$names" | grep -c .) host names"
	for name in $(printf '%s\n' "$names" | head -n 20); do
		{
			timeout -k 1 3 getent ahosts "$name" >/dev/null 2>&1
			case $? in
			0) say secret_trial "?host:$name" secret_trial = ;;
			2) say secret_trial "?host:$name" secret_trial '!a subscription or foreign server uses it, and it cannot be resolved' ;;
			esac
		} &
	done
	wait
}

# The databases share FD_seconds, and the server's own queries get a third of that in addition.
verb_describe() {
	is_number "$FD_seconds" || cannot "the argument seconds is not a number"
	begin_step comparison
	described=$({ print_session_settings && print_server_queries; } | run_describing_queries "$((FD_seconds / 3 + 4))")
	say_if_interrupted "$described"
	case $described in *secret_settings=*) ;; *) not_done not_described "PostgreSQL did not answer over the Unix socket" ;; esac
	begin_step objects
	database_query=$(print_database_query)
	described=$described$LINE_END$(printf '%s\n' "$described" | sed -n 's/^connect=//p' | while IFS= read -r line; do
		printf '%s\n' "$line" "$database_query"
	done | run_describing_queries "$((FD_seconds + 1))")
	say_if_interrupted "$described"
	# Only the error of a trial is passed on, because another may quote a configuration file.
	printf '%s\n' "$described" | awk 'is_asked && sub(/^psql:[^ ]* ERROR: +/, "") { print "secret_trial=!" $0 }
		{ is_asked = /^secret_trial=[?]/ } /^(secret_[a-z_]+|tls_files|database_count|sample)=/'
	{
		SCRATCH=
		say_library_trials
		[ -z "$SCRATCH" ] || rm -rf "$SCRATCH" # bash 4 runs no exit trap in a pipeline
	} | grep -a '^secret_trial='
	timeout -k 1 2 locale -a 2>/dev/null | sed 's/^/locale=/'
	begin_step host_names
	(say_host_name_trials)
	begin_step limits
	say_limits
	{ read -r name </proc/sys/kernel/hostname && say host_name "$name"; } 2>/dev/null
	finish 0 described ""
}
