"""Distinguish a primary of this cluster from another cluster's server at the same address."""

from failoverd.effects.attempt import LAST_LOOK_S, Attempt

IDENTIFIER = "select system_identifier::text from pg_control_system()"


async def accepts_our_writes(attempt: Attempt) -> bool:
    """Return whether the node answers as a primary, unless it belongs to a different cluster."""
    if not await attempt.answers_as_primary():
        return False
    answer = await attempt.select(IDENTIFIER, limit_s=LAST_LOOK_S)
    expected = attempt.context.memory.system_identifier
    if not answer.ok or expected in (None, answer.row["system_identifier"]):
        return True
    output = f"another cluster (system identifier {answer.row['system_identifier']})"
    attempt.runs.add_sql(attempt.name, IDENTIFIER, answer.look, output)
    return False
