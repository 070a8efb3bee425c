"""Collect a server's settings, access rules and files, to compare them with other nodes."""

import json

from failoverd.core.readiness.comparison.description import Description
from failoverd.core.readiness.steps import COMPARISON
from failoverd.survey.probes import connect_for_check
from failoverd.transport.description import parse_description
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import Monotonic, SqlAddress
from failoverd.transport.setting_values import running_settings

RUNNING_SETTINGS = """
select json_agg(json_build_array(name, reset_val, boot_val, vartype, unit, context, source))::text
       as settings
  from pg_settings where pg_has_role('pg_read_all_settings', 'usage')
"""
"""A query for all of a server's running settings.

It returns NULL if our role lacks `pg_read_all_settings`, because some settings would then seem to
be missing.
"""


def description_from_host(answer: HostAnswer) -> Description | str:
    """Parse a host's report of its server's settings and files, or return why there is none."""
    if COMPARISON.name in answer.fields.get("timed_out", ()):
        return "the server did not answer in time"
    if not answer.done:
        return answer.field("reason") or "the host did not answer in time"
    return parse_description(answer.fields) or "the host's reply could not be parsed"


async def describe_over_sql(
    address: SqlAddress, monotonic: Monotonic, timeout_s: float, host_problem: str
) -> Description | None:
    """Read a server's running settings over SQL, for comparing it with the other nodes.

    This is the fallback if its host cannot provide the full description, which includes files.
    `host_problem` says why it cannot.
    """
    _, session = await connect_for_check(address, monotonic, timeout_s)
    if session is None:
        return None
    try:
        answer = await session.row(RUNNING_SETTINGS, timeout_s=timeout_s)
    finally:
        await session.close()
    if not answer.ok or not answer.row["settings"]:
        return None
    return Description(running_settings(json.loads(answer.row["settings"])), host_problem)
