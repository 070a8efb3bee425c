# say_databases SECONDS [SCOPE]: inspect up to 200 databases, with one connection each. Changes nothing.
#
# inventory=JSON                    on a primary: its databases that have unlogged relations, its
#                                   logical slots that are not failover slots, and its subscriptions
#                                   that do not wait for a standby
# unlogged=[DATABASE, TABLES, COUNT, SEQUENCES]
#                                   on a primary: the unlogged relations that hold data, in one line
#                                   for each database that was inspected
# init_forks=none                   the files show that there is no unlogged relation at all
# missing_extension=DATABASE.NAME   an installed extension whose files this host lacks
# database_count=COUNT              followed by one line `inspected=` for each database that was
#
# The scope `unlogged` skips the databases without unlogged relations. So does `emptied`, which is
# for a new primary: it lists the relations whose files are in FD_pages, or else all of them.
#
# A table that is locked or larger than 1 MB counts as holding data. The others are read, with their
# TOAST tables, which also sets the hint bits that unlogged_files.sh relies on. That takes COPY, because
# the planner would run the functions in a table's index definitions with the superuser's rights.
say_databases() {
	if forks=$(cd "$FD_data_dir" && list_init_forks) 2>/dev/null; then
		oids=0
		for fork in $forks; do
			fork=${fork%/*}
			[ "${oids##*,}" = "${fork##*/}" ] || oids=$oids,${fork##*/}
		done
		has_unlogged="oid in ($oids)"
		[ -n "$forks" ] || say init_forks none
	else
		has_unlogged=datallowconn
	fi
	script=$(
		{
			printf '\\set %s\n' "has_unlogged '$has_unlogged'" "scope '${2-}'" "paths '$FD_pages'"
			cat <<'END'
select format($$select 'database_count=%s';$$, count(*)) from pg_database where datallowconn and datconnlimit <> -2;
select $$select 'inventory=' || jsonb_build_object(
  'databases', array(select datname from pg_database
                      where $$ || :'has_unlogged' || $$ and datconnlimit <> -2 order by oid),
  'two_phase', array(select slot_name from pg_replication_slots s where to_jsonb(s) ->> 'two_phase' = 'true'),
  'objects', array(
    select jsonb_build_array('logical_slot', slot_name, database, plugin) as object
      from pg_replication_slots s
     where slot_type = 'logical' and not temporary
       and to_jsonb(s) ->> 'failover' is distinct from 'true'
    union all
    select jsonb_build_array('subscription', subname, datname, '')
      from pg_subscription join pg_database d on d.oid = subdbid
     where current_setting('synchronous_standby_names') = ''
        or lower(subsynccommit) in ('off', 'local', 'false', 'no', '0')
    order by object))::text where not pg_is_in_recovery();$$;
select format(E'\\connect -reuse-previous=on "dbname=''%s'' connect_timeout=10"\n',
              replace(regexp_replace(datname, '[\\'']', '\\\&', 'g'), '"', '""')) ||
       $$set search_path = pg_catalog, pg_temp;
         select 'missing_extension=' || current_database() || '.' || extname from pg_extension
          where extname not in (select name from pg_available_extensions);
         begin;
         select set_config('track_counts', 'on', true) where current_setting('track_counts') = 'off';
         select format(case relkind when 'r' then 'copy %s to ''/dev/null'' (encoding sql_ascii)'
                       else 'select from %s limit 1' end, oid::regclass)
           from pg_class where relpersistence = 'u' and relkind in ('r', 't')
            and not pg_is_in_recovery() and $$ || quote_literal(:'scope') || $$ <> 'emptied'
            and oid not in (select relation from pg_locks where mode = 'AccessExclusiveLock' and relation is not null)
            and (select sum((pg_stat_file(pg_relation_filepath(part), true)).size)
                   from unnest(array[oid, reltoastrelid]) part) between 1 and 2 ^ 20 \gexec
         select 'unlogged=' || jsonb_build_array(current_database(), t[1:20], cardinality(t), s[1:20])::text
           from (select coalesce(array_agg(name order by name) filter (where relkind = 'r'), '{}') as t,
                        coalesce(array_agg(name order by name) filter (where relkind = 'S'), '{}') as s
                   from pg_class, concat(oid::regclass) name, pg_relation_filepath(oid) path
                  where relpersistence = 'u' and relkind in ('r', 'S') and not pg_is_in_recovery() and case
                        when $$ || quote_literal(:'scope') || $$ = 'emptied'
                          then $$ || quote_literal(:'paths') || $$ = '' or path = any(string_to_array($$ || quote_literal(:'paths') || $$, ' '))
                        when relpersistence <> 'u' or (pg_stat_file(path, true)).size = 0 then false
                        when relkind <> 'S' then pg_stat_get_xact_numscans(oid) = 0 or pg_stat_get_xact_tuples_returned(oid) > 0
                        when oid in (select relation from pg_locks where mode = 'AccessExclusiveLock') then true
                        else pg_sequence_last_value(oid) is not null end) relations
          where not pg_is_in_recovery();
         rollback;
         select 'inspected=';$$
  from pg_database
 where datallowconn and datconnlimit <> -2 and datname !~ '[[:cntrl:]]' and (:'scope' = '' or :has_unlogged)
 order by not :has_unlogged, oid limit 200
END
		} | sql 3
	) || { say_if_interrupted "$script" && return 0; }
	output=$(printf '%s\n' "$script" | sql "$1") || say_if_interrupted "$output"
	printf '%s\n' "$output" | grep -aE '^(inventory|unlogged|missing_extension|database_count|inspected)='
}
