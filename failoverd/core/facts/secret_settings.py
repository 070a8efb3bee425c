"""Find the settings whose secrets a reload would write to the server's log."""

SECRET_CHANGES = """
select name, setting
  from (select distinct on (lower(name)) lower(name) as name, setting from pg_file_settings
         where applied order by lower(name), seqno desc) entry
 where case when name = 'restore_command'
              or name = 'primary_conninfo' and setting ~ 'password|://[^/@]*:[^/@]*@'
            then setting <> current_setting(name) and exists (select from pg_settings s
              where s.name = entry.name and context = 'sighup' and source <> 'command line') end"""  # noqa: S105
"""A query for the values that may hold a secret, and that the next reload would change."""

RELOAD_UNLESS_SECRET = (
    f"select case when not exists ({SECRET_CHANGES}) then pg_reload_conf() end as is_reloaded"
)
