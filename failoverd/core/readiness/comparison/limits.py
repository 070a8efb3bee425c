"""Compare the resource limits of two postmasters and of their systemd units."""

from collections.abc import Iterator

from failoverd.core.readiness.comparison.description import Pair
from failoverd.core.readiness.comparison.difference import Consequence, Difference
from failoverd.core.readiness.fixes import here

_SEGMENT_BYTES, _BLOCK_BYTES = 1 << 30, 8192
_BACKGROUND_PROCESSES = 10


def limit_differences(pair: Pair) -> Iterator[Difference]:
    """Yield the resource limits, such as the number of processes, that differ on the standby.

    A limit that is too low for the server's settings is reported as a failure.
    """
    primary, standby = pair.primary.limits or {}, pair.standby.limits or {}
    for name in sorted(primary.keys() & standby.keys()):
        wanted, actual = primary[name], standby[name]
        if wanted == actual:
            continue
        is_lower = actual.isdecimal() and (not wanted.isdecimal() or int(actual) < int(wanted))
        consequence, effect = _judge(pair, name, int(actual)) if is_lower else _HARMLESS
        if consequence is Consequence.OTHER and name.islower():  # It is not a limit of the unit.
            consequence, effect = Consequence.EXPECTED, "this depends on who started the server"
        fix = here(f"raise {name} for PostgreSQL on {pair.standby_name}, and restart it")
        yield Difference(f"limit:{name}", wanted, actual, consequence, effect, (fix,))


_HARMLESS = (Consequence.OTHER, "")


def _judge(pair: Pair, name: str, limit: int) -> tuple[Consequence, str]:
    """Return how serious it is that a resource limit is lower on the standby, and its effect."""

    def number(setting: str) -> int:
        value = pair.standby.running(setting)
        return int(value) if value.isdecimal() else 0

    if name in ("processes", "LimitNPROCSoft", "TasksMax"):
        if limit < number("max_connections") + _BACKGROUND_PROCESSES:
            return Consequence.FAILURE, "the standby could not start a process for every connection"
    elif name in ("file_size", "LimitFSIZESoft"):
        if limit < _SEGMENT_BYTES:
            return Consequence.FAILURE, "writes to large tables would fail"
    elif name in ("address_space", "data_size", "LimitASSoft", "MemoryMax"):
        if name != "data_size" and limit < number("shared_buffers") * _BLOCK_BYTES:
            return Consequence.FAILURE, "this limit allows less memory than shared_buffers needs"
        return Consequence.WARNING, "the standby might run out of memory under the primary's load"
    elif name in ("cpu_time", "LimitCPUSoft"):
        return Consequence.FAILURE, "the kernel would kill any process that exceeds this CPU time"
    return _HARMLESS
