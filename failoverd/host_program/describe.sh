# Describe what physical replication does not copy, so that the nodes can be compared. Changes nothing.
#
# secret_PART=HEX   one part of the description as JSON, which may contain bytes of any encoding;
#                   a part is missing if its query failed
# locale=NAME       a locale of this host
# limit=LINE        a line of the postmaster's /proc/PID/limits
# unit_limit=NAME=VALUE
DESCRIBED_UNIT_LIMITS=LimitNOFILESoft,LimitNPROCSoft,LimitMEMLOCKSoft,LimitASSoft,LimitFSIZESoft,LimitCPUSoft
DESCRIBED_UNIT_LIMITS=$DESCRIBED_UNIT_LIMITS,LimitSTACKSoft,TasksMax,MemoryMax,MemoryHigh,CPUQuotaPerSecUSec
DESCRIBED_UNIT_LIMITS=$DESCRIBED_UNIT_LIMITS,TimeoutStartUSec,TimeoutStopUSec,OOMScoreAdjust

# Run the queries on standard input, continuing after errors. Options in the connection string would
# hide the server's own values from pg_settings.reset_val, so the session is configured with SET.
run_describing_queries() {
	{
		printf '%s\n' 'set search_path = pg_catalog, pg_temp;' "set default_transaction_isolation = 'read committed';" \
			'set standard_conforming_strings = on; set client_encoding = SQL_ASCII; set exit_on_error = off;' \
			"set statement_timeout = '3s'; set jit = off; set log_min_error_statement = panic;" "$SET_SESSION"
		cat
	} | run_psql 'timeout -k 1 4' 3 -d 'dbname=postgres connect_timeout=2' -f - 2>/dev/null
}

print_server_queries() {
	cat <<'END'
select 'secret_settings=' || encode(textsend(json_build_object(
  'running', (select json_agg(json_build_array(name, reset_val, boot_val, vartype, unit, context, source))
                from pg_settings),
  'overridden', array(select split_part(unnest(setconfig), '=', 1) from pg_db_role_setting
                       where setrole in (0, (select oid from pg_roles where rolname = session_user))
                         and setdatabase in (0, (select oid from pg_database where datname = current_database()))),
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
  'in_use', array(select path from preloaded where path <> ''))::text), 'hex');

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

select 'database_count=' || count(*) from pg_database where datallowconn and datconnlimit <> -2 and not pg_is_in_recovery();
select 'connect=' || format('\connect -reuse-previous=on "dbname=''%s''"',
                            replace(regexp_replace(datname, '[\\'']', '\\\&', 'g'), '"', '""'))
  from pg_database
 where datallowconn and datconnlimit <> -2 and datname !~ '[[:cntrl:]]' and not pg_is_in_recovery() order by oid limit 50;
END
}

# Print the query for the locales, libraries and text search files that a database's objects use.
# Objects with an OID below 16384 were created by initdb.
print_database_query() {
	cat <<'END'
set search_path = pg_catalog, pg_temp; set client_encoding = SQL_ASCII;
select 'secret_in_use=' || encode(textsend(json_build_object(
  'locale', array(select unnest(array[collcollate::text, collctype::text]) from pg_collation where collprovider = 'c'
                     and oid in (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)),
  'library', array(select distinct probin from pg_proc where oid >= 16384 and probin is not null),
  'text_search', array(select m[1] || ' ' || m[2] from pg_ts_dict, regexp_matches(dictinitoption, '([a-z]+) = ''([a-z0-9_]+)''', 'g') m
                        where oid >= 16384))::text), 'hex');
END
}

say_limits() {
	if { read -r pid <"$FD_data_dir/postmaster.pid"; } 2>/dev/null && is_number "$pid"; then
		sed -n 's/^Max /limit=/p' "/proc/$pid/limits" 2>/dev/null
	fi
	name_unit
	[ -z "$UNIT" ] || timeout -k 1 2 systemctl show -p "$DESCRIBED_UNIT_LIMITS" "$UNIT" 2>/dev/null | sed 's/^/unit_limit=/'
}

verb_describe() {
	described=$(print_server_queries | run_describing_queries)
	case $described in *secret_settings=*) ;; *) not_done not_described "PostgreSQL did not answer over the Unix socket" ;; esac
	printf '%s\n' "$described" | grep -aE '^(secret_[a-z_]+|tls_files|database_count)='
	case $described in *"${LINE_END}connect="*)
		database_query=$(print_database_query)
		printf '%s\n' "$described" | sed -n 's/^connect=//p' | while IFS= read -r line; do
			printf '%s\n' "$line" "$database_query"
		done | sql 2 | grep -a '^secret_in_use='
		;;
	esac
	timeout -k 1 2 locale -a 2>/dev/null | sed 's/^/locale=/'
	say_limits
	{ read -r name </proc/sys/kernel/hostname && say host_name "$name"; } 2>/dev/null
	finish 0 described ""
}
