"""Check that `max_slot_wal_keep_size` ends a slot before that slot fills the disk."""

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.concerns import hazard
from failoverd.core.readiness.fixes import alter_system
from failoverd.core.readiness.survey import Check, HostReadiness, Survey, warns
from failoverd.text import size

SETTING = "max_slot_wal_keep_size"
LIMIT_EXCEEDS_SPACE = hazard(
    "disk_space", "A replication slot could fill the disk of {node}.", as_primary=True
)


def oversized_slot_limit(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """Warn if the limit lets slots retain more WAL than fits. It need not be failoverd's own.

    A node without slots counts too, because a change of roles creates them.
    """
    server, facts = survey.found.servers.get(node), survey.view.server(node)
    limit_mb = "" if server is None else server.settings.get(SETTING, "")
    if facts is None or host.wal_free_bytes is None or not limit_mb.isdecimal():
        return None
    backlogs = (slot.retained_bytes or 0 for slot in facts.slots if slot.wal_status != "lost")
    backlog, free, limit = max(backlogs, default=0), host.wal_free_bytes, int(limit_mb) << 20
    # The free space varies with the load, which must not make the warning come and go.
    usable = free * 0.9 if (LIMIT_EXCEEDS_SPACE, node) in survey.raised else free
    if limit - backlog <= usable:
        return None
    return warns(
        LIMIT_EXCEEDS_SPACE,
        f"{SETTING} is {size(limit)}, with only {size(free)} free for WAL: the slot of an absent"
        " standby could fill the disk",
        alter_system(
            node,
            SETTING,
            f"'{(backlog + free // 2) >> 20}MB'",
            "or enlarge the disk; failoverd adjusts only its own limit, and not during a pause",
        ),
    )
