"""Read what the primary's watcher shows in its SQL session (watcher_session.sh)."""

import re
from dataclasses import dataclass

from failoverd.core.facts.dead_man import SLOW_TTL_S, Arming

READ_WATCHER = """
select application_name as name, extract(epoch from clock_timestamp() - query_start)::float8 as age
  from pg_stat_get_activity(null)
 where starts_with(application_name, 'failoverd_wa')
   and pg_has_role(usesysid, 10::oid, 'usage')
 order by query_start desc limit 1
"""
"""Only a superuser's session counts, because any client can choose its application_name.

Role 10 is the bootstrap superuser. Unlike pg_roles, the function works while pg_authid is locked.
"""

_WATCHER = re.compile(r"failoverd_(watcher|waiting|wavering) ([0-9a-z]{1,32}) ([0-9]{1,15})")

RELEASED = "released"
STALLED_AFTER_S = 2.5
MOST_AGE_S = 1.0
"""The most that is added to the watcher's timestamp. The age is measured on the server's wall
clock, so this limits the effect of setting that clock."""


@dataclass(frozen=True, slots=True)
class WatcherReport:
    """What the watcher shows in its session."""

    name: str
    """The ID of its lease, or RELEASED."""
    uptime_cs: int
    """A time on the host's clock that is not later than the reading, except by `lead_s`."""
    age_s: float
    is_renewed: bool
    is_starved: bool = False
    """Whether the watcher runs late, and renewals are slow to reach it. SSH would not help."""

    def lead_s(self, earlier: WatcherReport | None, elapsed_s: float) -> float:
        """Return how far a forward step of the server's wall clock may have advanced `uptime_cs`.

        `earlier` is the previous report of the same host, which was read `elapsed_s` before.
        """
        added_s = min(self.age_s, MOST_AGE_S)
        if earlier is None:
            return added_s
        return max(0.0, min(added_s, (self.uptime_cs - earlier.uptime_cs) / 100 - elapsed_s))

    def is_stalled(self, arming: Arming) -> bool:
        """Return whether the report is too old to show that this lease is enforced."""
        is_long = arming.is_sized and arming.ttl_s >= SLOW_TTL_S
        return self.age_s > (SLOW_TTL_S / 2 if is_long else STALLED_AFTER_S)


def parse_report(name: str, age_s: float | None) -> WatcherReport | None:
    """Parse the watcher's application_name, or return None if it is not one."""
    match = _WATCHER.fullmatch(name)
    if match is None:
        return None
    age_s = max(0.0, age_s or 0.0)
    uptime_cs = int(match[3]) + int(min(age_s, MOST_AGE_S) * 100)
    return WatcherReport(match[2], uptime_cs, age_s, match[1] != "waiting", match[1] == "wavering")
