"""Read a server's subscriptions.

This is a query of its own, because DROP SUBSCRIPTION can lock the catalog for as long as the
publisher takes to answer, and because an operator may have revoked the access to it.
"""

import functools
import json
import math
from collections.abc import Mapping
from typing import Any

from failoverd.core.facts.subscriptions import Subscription
from failoverd.core.facts.values import Instant
from failoverd.transport.postgres import SqlSession

SETTING_READABLE_SINCE = 140000
RETRY_S = 5.0
"""How long the query rests after a failure, each of which the server logs."""

_QUERY = r"""
select coalesce(json_agg(json_build_array(
         s.oid::int8, encode(decode(replace(subname::text, '\', '\\'), 'escape'), 'hex'),
         encode(decode(replace(coalesce(datname::text, ''), '\', '\\'), 'escape'), 'hex'), waits)
         order by s.oid), '[]')::text as subscriptions
  from ({}) s left join pg_database d on d.oid = subdbid
"""
"""The names are read as bytes, because each has the encoding of the database that created it."""

SUBSCRIPTIONS = _QUERY.format("""
select oid, subname, subdbid,
       lower(subsynccommit) not in ('off', 'local', 'false', 'no', '0') as waits
  from pg_subscription""")
SUBSCRIPTIONS_OF_13 = _QUERY.format("""
select distinct subid as oid, subname, null::oid as subdbid, null::bool as waits
  from pg_stat_subscription""")
"""In PostgreSQL 13, only a superuser can read `oid` and `subsynccommit` from the catalog."""


class SubscriptionProbe:
    """Keeps the last list, which stands in while the catalog cannot be read."""

    def __init__(self) -> None:
        self._text = "[]"
        self._failed_at = -math.inf

    async def read(
        self, session: SqlSession, status: Mapping[str, Any], now: Instant, timeout_s: float
    ) -> str:
        """Return the list as the text that `parse_subscriptions` takes."""
        if now - self._failed_at >= RETRY_S:
            is_readable = status["version"] >= SETTING_READABLE_SINCE
            query = SUBSCRIPTIONS if is_readable else SUBSCRIPTIONS_OF_13
            answer = await session.again(query, timeout_s=timeout_s)
            if answer.ok:
                self._text = answer.row["subscriptions"]
            else:
                self._failed_at = now
        return self._text


@functools.lru_cache(maxsize=64)
def parse_subscriptions(text: str | None) -> tuple[Subscription, ...]:
    return tuple(
        Subscription(oid, _decode(name), _decode(database), waits)
        for oid, name, database, waits in json.loads(text or "[]")
    )


def _decode(name_hex: str) -> str:
    return bytes.fromhex(name_hex).decode(errors="replace")
