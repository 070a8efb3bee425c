"""Steps of a failover at which the lab can hold the daemon."""

PROMOTE = "then pg_promote(false) end as asked"
CONFIRM = "select pg_logical_emit_message(true, 'failoverd', 'confirm')"
