"""Collect the description of a server, for comparing it with the other nodes."""

from __future__ import annotations

import json
from dataclasses import replace

from failoverd.core.readiness.comparison.description import Description
from failoverd.probe.readiness import NAMED
from failoverd.transport.description import parse_description
from failoverd.transport.host import HostAnswer
from failoverd.transport.postgres import Monotonic, SqlAddress, connect
from failoverd.transport.setting_values import running_settings

RUNNING_SETTINGS = """
select json_agg(json_build_array(name, reset_val, boot_val, vartype, unit, context, source))::text
       as settings
  from pg_settings where pg_has_role('pg_read_all_settings', 'usage')
"""
"""Returns NULL without that role, because some settings would then seem to be missing."""


def description_from_host(answer: HostAnswer) -> Description | str:
    """Return the description in a host's reply to `describe`, or the reason why there is none."""
    if not answer.done:
        return answer.field("reason") or "the host did not answer in time"
    return parse_description(answer.fields) or "the host's reply could not be parsed"


async def describe_over_sql(
    address: SqlAddress, monotonic: Monotonic, timeout_s: float, host_problem: str
) -> Description | None:
    """Describe a server by the running settings, which the monitoring role can read.

    `host_problem` is the reason why the host could not provide the full description.
    """
    _, session = await connect(replace(address, application_name=NAMED), monotonic, timeout_s)
    if session is None:
        return None
    try:
        answer = await session.row(RUNNING_SETTINGS, timeout_s=timeout_s)
    finally:
        await session.close()
    if not answer.ok or not answer.row["settings"]:
        return None
    return Description(running_settings(json.loads(answer.row["settings"])), host_problem)
