"""Find the other daemons that monitor a server, by the names of their sessions."""

QUIET_S = 20
"""After this long without a query, a session counts as left behind by a lost host."""

WAITING_NAME = "failoverd waits"
"""The start of the name of the session by which a daemon shows that it only observes."""

OTHER_DAEMONS = f"""
select coalesce(host(client_addr), 'the database host') as address, max(state_change) as seen_at,
       min(application_name::text collate "C")
         filter (where starts_with(application_name, '{WAITING_NAME}')) as waits_as
  from pg_stat_get_activity(null)
 where (application_name like 'failoverd/%' or starts_with(application_name, '{WAITING_NAME}'))
   and client_addr is distinct from inet_client_addr()
   and clock_timestamp() - state_change < interval '{QUIET_S} seconds'
   and pg_has_role(usesysid, 'pg_monitor', 'usage')
 group by 1"""  # noqa: S608 - only constants are inserted
"""A query for each other daemon's address, its last query, and the name under which it waits.

Any client can choose its application_name, so only a monitoring role counts.
"""

ACTING_DAEMON = f"""
select min(address) from ({OTHER_DAEMONS}) daemons where waits_as is null
"""  # noqa: S608
