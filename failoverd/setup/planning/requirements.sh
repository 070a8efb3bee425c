# Prints what a new standby needs in order to run a copy of this host's server, as name=value lines.
# Changes nothing. hosts/say.sh, steps/server.sh and platform.sh must be prepended.
set -u
cd /

answer=$(sql -c "
with config as (select name, setting from pg_config)
select json_build_object(
  'share_dir', (select setting from config where name = 'SHAREDIR'),
  'library_dir', (select setting from config where name = 'PKGLIBDIR'),
  'extension_path', current_setting('extension_control_path', true),
  'library_path', current_setting('dynamic_library_path'),
  'libraries', current_setting('shared_preload_libraries'),
  'locales', array(select datcollate::text from pg_database union select datctype::text from pg_database
                   union select setting from pg_settings where name in ('lc_messages', 'lc_monetary', 'lc_numeric', 'lc_time')),
  'libc_locales', array(select datcollate::text from pg_database d where coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') = 'c'),
  'uses_icu', exists (select from pg_database d where to_jsonb(d) ->> 'datlocprovider' = 'i'),
  'sizes', (select json_object_agg(location, bytes) from (
             select pg_tablespace_location(oid) as location, sum(pg_tablespace_size(oid))::bigint as bytes
               from pg_tablespace group by 1) sizes),
  'config_file', current_setting('config_file'),
  'tls_files', array(select setting from pg_settings where current_setting('ssl') = 'on'
                        and name in ('ssl_cert_file', 'ssl_key_file', 'ssl_ca_file', 'ssl_crl_file') and setting <> ''),
  'log_directory', case when current_setting('logging_collector') = 'on' then current_setting('log_directory') else '' end,
  'listen_addresses', current_setting('listen_addresses'),
  'listen_source', (select coalesce(sourcefile, '') from pg_settings where name = 'listen_addresses'),
  'wal_level', current_setting('wal_level'),
  'free_senders', current_setting('max_wal_senders')::int - (select count(*) from pg_stat_replication),
  'free_slots', current_setting('max_replication_slots')::int - (select count(*) from pg_replication_slots))") || exit
say sql "$answer"

# Extensions and the collations of columns are listed in each database.
sql <<'END' | sql | sort -u
select format(E'\\connect -reuse-previous=on "dbname=''%s''"\n', replace(regexp_replace(datname, '[\\'']', '\\\&', 'g'), '"', '""')) ||
       $$select 'extension=' || extname from pg_extension where extname in (select name from pg_available_extensions);
         select 'collation=' || collprovider::text || ' ' || coalesce(collcollate::text, '') from pg_collation
          where collprovider in ('c', 'i') and oid in (select attcollation from pg_attribute
                                                       union select unnest(indcollation::oid[]) from pg_index);$$
  from pg_database where datallowconn and datconnlimit <> -2 and datname !~ '[[:cntrl:]]'
END

say_platform
[ ! -L "$data_dir/pg_wal" ] || say wal_dir "$(readlink -f "$data_dir/pg_wal")"

# say_file KIND PATH
say_file() { [ ! -f "$2" ] || say "$1" "$(stat -L -c '%a %U:%G' "$2") $(base64 <"$2" | tr -d '\n') $2"; }

# with_included PATH DEPTH: print a configuration file or directory, and everything that it includes.
# PostgreSQL's views omit a file without entries, but the server does not start without it.
with_included() (
	[ -e "$1" ] && [ "$2" -le 20 ] || exit 0
	path=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
	printf '%s\n' "$path"
	if [ -d "$path" ]; then
		for file in "$path"/*.conf; do with_included "$file" "$(($2 + 1))"; done
		exit
	fi
	{
		sed -n -E "s/^[[:space:]]*include(_if_exists|_dir)?[[:space:]=]+(['\"]([^'\"]+)['\"]|([^[:space:]#]+)).*/\3\4/Ip" "$path"
		sed -n -E 's/#.*//; /^[[:space:]]*(local|host)/p' "$path" | tr '\t,' '  ' | tr ' ' '\n' | sed -n 's/^@//p'
	} |
		while IFS= read -r name; do
			case $name in '') continue ;; /*) ;; *) name=${path%/*}/$name ;; esac
			with_included "$name" "$(($2 + 1))"
		done
)

{
	sql -c "select sourcefile from pg_file_settings where sourcefile is not null
	         union select setting from pg_settings where name in ('config_file', 'hba_file', 'ident_file')" |
		while IFS= read -r file; do with_included "$file" 0; done
	sql -c "select current_setting('data_directory') || '/' || setting from pg_settings
	         where current_setting('ssl') = 'on' and name ~ '^ssl_' and setting in ('server.crt', 'server.key')"
	[ -z "$debian_cluster" ] || find "/etc/postgresql/$debian_cluster/" -type f ! -name '*.before-failoverd'
} | sort -u | while IFS= read -r file; do
	if [ -d "$file" ]; then say included_dir "$file"; else say_file config "$file"; fi
done
[ -z "$debian_cluster" ] || find "/etc/postgresql/$debian_cluster" -type d | while IFS= read -r folder; do say config_dir "$folder"; done

[ -n "$unit" ] || exit 0
for file in $(systemctl show -p FragmentPath -p DropInPaths -p EnvironmentFiles "$unit" | cut -d = -f 2-); do
	case $file in /run/* | */failoverd-start-gate.conf | */zz-failoverd-start-gate.conf) ;; /*) say_file unit_file "$file" ;; esac
done
