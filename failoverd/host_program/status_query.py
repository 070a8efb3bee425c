"""The queries that read a server's status, in the daemon's session or on the server's host."""

from failoverd.core.facts.barman import PARTIAL

STATUS = r"""
select (select system_identifier::text from pg_control_system()) as system_identifier,
       r.in_recovery,
       current_setting('server_version_num')::int as version,
       floor(extract(epoch from pg_postmaster_start_time()))::bigint::text as started,
       pg_backend_pid() as backend_pid,
       concat(pg_conf_load_time(), current_setting('effective_wal_level', true)) as settings_loaded,
       case when r.reads_settings then current_setting('data_directory') end as data_directory,
       case when r.in_recovery then null else pg_current_wal_lsn() end::text as written_lsn,
       case when not r.in_recovery then pg_current_wal_flush_lsn() end::text as flushed_lsn,
       case when not r.in_recovery then pg_current_wal_insert_lsn() end::text as inserted_lsn,
       (select count(*) from pg_stat_get_backend_idset() as id
         where pg_stat_get_backend_userid(id)
               not in (0, (select usesysid from pg_stat_get_activity(pg_backend_pid()))))
         as other_sessions,
       r.next_xid,
       (select string_agg(left(pg_xact_status((r.next_xid - back)::text::xid8), 1), '')
          from generate_series(1, least(32, r.next_xid - 3)) back) as outcomes,
       clients.application_sessions, clients.has_watcher, clients.is_host_shutting_down,
       case when r.in_recovery
            then (select received_tli from pg_stat_get_wal_receiver() where status <> 'connecting')
            else ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int
       end as timeline,
       greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())::text as received_lsn,
       pg_last_wal_replay_lsn()::text as replayed_lsn,
       case when r.in_recovery then pg_is_wal_replay_paused() else false end as replay_paused,
       r.in_recovery and not r.has_receiver
         and coalesce(pg_last_wal_receive_lsn() < pg_last_wal_replay_lsn(), true)
         as position_unknown,
       r.in_recovery and not r.has_receiver
         and not exists (select from pg_stat_get_activity(null) where wait_event
                           in ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream'))
         as is_replaying,
       jsonb_build_object(
         'max_connections', current_setting('max_connections')::int,
         'max_worker_processes', current_setting('max_worker_processes')::int,
         'max_wal_senders', current_setting('max_wal_senders')::int,
         'max_prepared_transactions', current_setting('max_prepared_transactions')::int,
         'max_locks_per_transaction', current_setting('max_locks_per_transaction')::int
       )::text as limits,
       current_setting('default_transaction_read_only') = 'on' as read_only,
       (select row_to_json(w)::text
          from (select status, sender_host, sender_port,
                       extract(epoch from clock_timestamp() - last_msg_receipt_time)::float8 as age
                  from pg_stat_get_wal_receiver() where pid is not null) w) as receiver,
       (select coalesce(json_agg(s), '[]')::text
          from (select a.application_name, host(a.client_addr) as client_address, w.state,
                       w.sync_state, w.flush_lsn::text as flush_lsn,
                       a.datid is not null as is_logical,
                       w.write_lsn is not null and w.replay_lsn is null as only_stores
                  from pg_stat_get_wal_senders() w, pg_stat_get_activity(w.pid) a) s) as senders,
       (select coalesce(json_agg(l), '[]')::text
          from (select slot_name, active, wal_status,
                       (case when r.in_recovery
                             then greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
                             else pg_current_wal_lsn() end - restart_lsn)::int8 as retained,
                       slot_type = 'logical' as logical, temporary, plugin,
                       coalesce(to_jsonb(s) ->> 'failover', 'false')::bool as failover,
                       coalesce(to_jsonb(s) ->> 'synced', 'false')::bool as synced
                  from pg_get_replication_slots() s order by slot_name) l) as slots,
       current_setting('synchronous_standby_names') as synchronous_standby_names,
       waiting.sessions as sync_waiters, waiting.xid as waiting_xid,
       waiting.age as waiting_s,
       current_setting('primary_slot_name') as primary_slot_name,
       current_setting('allow_alter_system', true) as allow_alter_system,
       current_setting('archive_mode') <> 'off' as archives,
       (extract(epoch from current_setting('recovery_min_apply_delay')::interval) * 1000)::int
         as apply_delay,
       concat(current_setting('recovery_target'), current_setting('recovery_target_time'),
              current_setting('recovery_target_xid'), current_setting('recovery_target_lsn'),
              current_setting('recovery_target_name')) <> '' as recovery_target,
       (select jsonb_build_object(
                 'host', coalesce(substring(c from '(?:^|.*[\s?&])host\s*=\s*''?([^''\s&]+)'),
                                  substring(c from '^postgres(?:ql)?://(?:[^@/]*@)?\[([^]]+)'),
                                  substring(c from '^postgres(?:ql)?://(?:[^@/]*@)?([^/:?]+)'),
                                  substring(c from '(?:^|\s)hostaddr\s*=\s*''?([^''\s]+)')),
                 'port', coalesce(substring(c from '(?:^|.*[\s?&])port\s*=\s*''?(\d+)(?![,\d])'),
                                  substring(c from '^postgres(?:ql)?://[^/?]*:(\d+)(?:[/?]|$)')))::text
          from (select current_setting('primary_conninfo') as c where r.reads_settings) s
       ) as upstream,
       case when r.in_recovery
            then extract(epoch from clock_timestamp() - pg_last_xact_replay_timestamp())::float8
       end as replay_lag
  from (select pg_is_in_recovery() as in_recovery,
               pg_snapshot_xmax(pg_current_snapshot())::text::int8 as next_xid,
               exists (select from pg_stat_get_wal_receiver()
                        where pid is not null and status is distinct from 'connecting')
                 as has_receiver,
               pg_has_role('pg_read_all_settings', 'usage') as reads_settings offset 0) r,
       (select count(*) filter (where not starts_with(application_name, 'failoverd'))::int
                 as application_sessions,
               bool_or(starts_with(application_name, 'failoverd_wa')
                       or application_name = 'failoverd_dead_man') as has_watcher,
               bool_or(case when application_name = 'failoverd_shutdown'
                            then pg_has_role(usesysid, 10::oid, 'usage') end)
                 as is_host_shutting_down
          from pg_stat_get_activity(null)
         where datid is not null
           and coalesce(backend_type, 'client backend') = 'client backend') clients,
       (select count(*)::int as sessions,
               (array_agg(coalesce(backend_xid::text::int8,
                                   (date_part('epoch', xact_start) * 1000000)::int8)
                          order by xact_start, backend_xid::text::int8))[1] as xid,
               extract(epoch from now() - min(greatest(query_start, xact_start)))::float8 as age
          from pg_stat_get_activity(null)
         where wait_event = 'SyncRep' and not pg_is_in_recovery()
           and (current_setting('synchronous_standby_names') <> '' or pg_conf_load_time()
                > greatest(pg_postmaster_start_time(), now() - interval '10 min'))) waiting
"""
"""The status query, which is run on every poll and is written to be cheap.

It reads settings with `current_setting`, because each scan of pg_settings costs the server a third
of a millisecond. A setting that the role may not read is returned as null.

It reads no catalog and no view, so that it needs no lock once the session's caches are filled. The
functions behind the views hide the same data from a role, but skip the joins for names.
Waiting commits are counted only if synchronous standbys are configured, or after a reload: an empty
setting releases them only once the checkpointer has read it. A session in COMMIT PREPARED has no
transaction ID, so `waiting_xid` has the time of that statement in its place.

`settings_loaded` changes whenever a setting may have changed. From version 19, the first logical
slot changes `effective_wal_level` without a reload.

From version 19, a WAL receiver has a row while it is only connecting. It has received nothing.

`outcomes` has the initial of `committed`, `aborted` or `in progress` for the latest transactions.

The watcher of the oldest host programs calls its session failoverd_dead_man. Any client can choose
its application_name, so only a superuser can announce the host's shutdown.
"""

STATUS_IN_MEMORY = STATUS.replace("system_identifier::text from pg_control_system()", "null")
"""The status without the one column that is read from a file, for a server that cannot open any."""

CATALOGS = rf"""
select case when current_setting('server_version_num')::int >= 150000 then
       (select sum(pg_stat_get_db_xact_rollback(oid))::int8 from pg_database) end as rollbacks,
       (select max(age(datfrozenxid)) > 2000000000 from pg_database) as is_near_wraparound,
       exists (select from pg_replication_origin) as has_origins,
       current_setting('restore_command') ~ '{PARTIAL}' as fetches_partial_wal,
       case when not r.in_recovery then
       (select array_agg(datname::text order by datname)
          from pg_db_role_setting join pg_database on oid = setdatabase
         where setrole = 0 and array_to_string(setconfig, ' ')
               ~* '(^| )default_transaction_read_only=(on|t|y|1)') end as read_only_databases,
       case when current_setting('synchronous_standby_names') <> '' then defaults.bypasses end
         as sync_bypasses,
       defaults.remote_apply as remote_apply_defaults
  from (select pg_is_in_recovery() as in_recovery) r,
       (select json_agg(b order by b.role, b.database)
                 filter (where b.value <> 'remote_apply')::text as bypasses,
               json_agg(b order by b.role, b.database)
                 filter (where b.value = 'remote_apply')::text as remote_apply
          from (select case when setrole = 0 then '' else pg_get_userbyid(setrole) end as role,
                       coalesce((select datname from pg_database where oid = setdatabase), '')
                         as database,
                       lower(split_part(setting, '=', 2)) as value
                  from pg_db_role_setting, unnest(setconfig) as setting
                 where setting like 'synchronous_commit=%'
                union all
                select '', '', current_setting('synchronous_commit')
                 where not exists (
                   select from pg_db_role_setting, unnest(setconfig) as setting
                    where setting like 'synchronous_commit=%'
                      and (setrole = 0 or pg_get_userbyid(setrole) = session_user)
                      and setdatabase in
                          (0, (select oid from pg_database where datname = current_database())))) b
         where b.value not in ('on', 'true', 'yes', '1') and not pg_is_in_recovery()) defaults
"""  # noqa: S608 - constants
"""The part of the status that needs catalogs. Every subscription has a replication origin."""

LOCK_WAIT = r"""
select chain.pid, a.state <> 'active' as is_idle,
       split_part(split_part(left(coalesce(a.query, ''), 60), chr(39), 1), '$', 1) as statement,
       chain.blocker_pid, b.state <> 'active' as blocker_is_idle,
       split_part(split_part(left(coalesce(b.query, ''), 60), chr(39), 1), '$', 1)
         as blocker_statement
  from (select pid, (pg_blocking_pids(pid))[1] as blocker_pid
          from (select coalesce(
                  (select (pg_blocking_pids(l.pid))[1] from pg_lock_status() l
                    where not l.granted and l.pid is not null
                      and not exists (select from pg_stat_get_activity(l.pid)
                                       where state is distinct from 'starting') limit 1),
                  (select coalesce(l.pid, 0)
                     from pg_lock_status() l, pg_stat_get_activity(pg_backend_pid()) own
                    where l.locktype = 'relation' and l.mode = 'AccessExclusiveLock'
                      and l.relation < 16384
                      and (l.database in (0, own.datid) or own.datid = 1) limit 1))
                  as pid offset 0) first offset 0) chain
  left join lateral (select * from pg_stat_get_activity(coalesce(chain.pid, 0)) limit 1) a on true
  left join lateral (select * from pg_stat_get_activity(coalesce(chain.blocker_pid, 0)) limit 1) b
    on true
"""
"""A query for the session that logins wait for, and for the one that blocks it in turn.

A login has no row in pg_stat_activity, or since PostgreSQL 18 the state `starting`. If ours has
given up, whoever locks a catalog is named instead, from template1 in any database. A statement is
cut at its first literal, which may be a password. There is always one row, so that a first run
fills the caches for a later one.
"""

WHOLE_STATUS = f"select * from ({STATUS}) status, ({CATALOGS}) catalogs"  # noqa: S608 - constants
