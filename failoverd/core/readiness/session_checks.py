"""Check the defaults of roles and databases, which failoverd's own sessions do not feel."""

from collections.abc import Sequence

from failoverd.core.facts.acceptance import is_accepted
from failoverd.core.facts.cluster import SyncBypass
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.fixes import RELOAD, Fix, as_postgres, here, psql
from failoverd.core.readiness.survey import Check, OfCluster, Row, Survey, passes, warns
from failoverd.text import listed, sql_identifier, they, visible


def synchronous_commit(survey: Survey) -> Check | None:
    """With synchronous replication, no role or database has a `synchronous_commit` that skips it.

    A session's own `SET` cannot be seen.
    """
    primary, server = survey.primary, survey.view.server(survey.primary)
    if primary is None or server is None or not server.synchronous_standby_names:
        return None
    if not server.sync_bypasses:
        return passes("no role or database skips the wait for synchronous replication")
    bypasses = server.sync_bypasses
    sentence = f"a failover can lose acknowledged commits of {listed(map(str, bypasses))}"
    fixes = [reset_synchronous_commit(primary, bypass) for bypass in bypasses]
    keys = [_key("synchronous_commit", bypass.role, bypass.database) for bypass in bypasses]
    if keys := [key for key in keys if not is_accepted(key, survey.accepted_differences)]:
        return warns(decisions.BYPASSES_SYNC, visible(sentence), *fixes, _acceptance(keys))
    return warns(decisions.ACCEPTED_BYPASS, visible(sentence), *fixes)


def writable_databases(survey: Survey) -> Check | None:
    """No database is read-only by default."""
    primary, server = survey.primary, survey.view.server(survey.primary)
    if primary is None or server is None or server.in_recovery:
        return None
    keys = {name: _key("read_only", "", name) for name in server.read_only_databases}
    names = [name for name in keys if not is_accepted(keys[name], survey.accepted_differences)]
    if not names:
        return passes("no database is unexpectedly read-only")
    resets = (_reset("default_transaction_read_only", "", name) for name in names)
    statements = psql("set default_transaction_read_only = off", *resets)
    return warns(
        decisions.READ_ONLY_DATABASE,
        visible(f"the database{'s' * (len(names) > 1)} {they(names, 'is', 'are')} set read-only"),
        as_postgres(primary, statements, "then reconnect the applications"),
        _acceptance([keys[name] for name in names]),
    )


def _key(setting: str, role: str, database: str) -> str:
    return f"{setting}:{role}{database and f'@{database}'}"


def _acceptance(keys: Sequence[str]) -> Fix:
    return here(visible(f"if that is intended, add {listed(keys)} to accept_differences"))


def _reset(setting: str, role: str, database: str) -> str:
    scope = f" in database {sql_identifier(database)}" if database else ""
    return f"alter role {sql_identifier(role) if role else 'all'}{scope} reset {setting}"


def reset_synchronous_commit(primary: NodeName, bypass: SyncBypass) -> Fix:
    """Return the fix that removes such a default."""
    statements = [_reset("synchronous_commit", bypass.role, bypass.database)]
    if not (bypass.role or bypass.database):
        statements += ["alter system set synchronous_commit = on", RELOAD]
    return as_postgres(primary, psql(*statements), "then reconnect its sessions")


ROWS: tuple[Row, ...] = (OfCluster(writable_databases), OfCluster(synchronous_commit))
