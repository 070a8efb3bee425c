"""Check that the keeper streams, and could do so from any node."""

from collections.abc import Iterator
from functools import partial

from failoverd.core.facts.keeper import KeeperReport, KeeperState, is_keeper
from failoverd.core.facts.keeper_text import SET_ASIDE_FIX, keeper_state_text, set_aside_text
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.fixes import alter_system, here
from failoverd.core.readiness.server_checks import enough_wal_senders
from failoverd.core.readiness.session_checks import reset_synchronous_commit
from failoverd.core.readiness.survey import (
    Check,
    OfCluster,
    Row,
    Survey,
    combined,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.text import listed, size, span, visible

SLOW_FLUSH_S = 0.1
LEAST_ROOM_S = 300.0
"""How long the keeper's room should last at least, which is about the reboot of a standby."""


def keeper(survey: Survey) -> Check | None:
    """The [keeper](keeper.md) streams from another host, and could follow any new primary.

    It flushes within 0.1 s, has room for five minutes of WAL at the recent average rate, and has
    set no WAL aside.
    """
    if not survey.policy.keeper:
        return None
    report = survey.keeper if survey.found.own.in_daemon else None
    problems = [
        *(() if report is None else _own_problems(survey, report)),
        *_placement_problems(survey),
        *_remote_apply_problems(survey),
        *(problem for node in _promotable(survey) for problem in _node_problems(survey, node)),
    ]
    if result := combined(problems):
        return result
    if report is None:
        return not_known("only a running daemon knows the keeper's state")
    if report.state is not KeeperState.STREAMING:
        return not_known(keeper_state_text(report))
    return passes(_summary(survey, report))


def _promotable(survey: Survey) -> list[NodeName]:
    return [name for name, node in sorted(survey.policy.nodes.items()) if not node.never]


def _summary(survey: Survey, report: KeeperReport) -> str:
    untried = [node for node in _promotable(survey) if node not in survey.found.keeper_logins]
    return (
        f"the keeper is streaming, flushes in {report.flush_s * 1000:.1f} ms, and has"
        f" room for {_room_text(report, survey.memory.peak_wal_rate, 'peak')}"
        + ("; it shares its disk with the journal" if report.shares_disk else "")
        + (f"; its login to {listed(untried)} is untested" if untried else "")
    )


def _room_text(report: KeeperReport, rate: float, measure: str) -> str:
    room, at_rate = size(report.room_bytes), f"of WAL at the recent {measure} rate"
    if report.room_bytes >= rate * 86400:
        return f"{room} (over a day {at_rate})" if rate else room
    return f"{room} ({span(float(int(report.room_bytes / rate)))} {at_rate})"


_GIVEN_UP_FIX = "delete that WAL once you no longer need data from before the restore or upgrade"


def _own_problems(survey: Survey, report: KeeperReport) -> Iterator[Check]:
    if report.state is KeeperState.STREAMING:
        # The peak would take each WAL switch, as in a backup, for 16 MB per second.
        rate = survey.memory.mean_wal_rate
        if report.lacks_room or report.room_bytes < rate * LEAST_ROOM_S:
            fix = here(
                "free space on the keeper's disk; if that is not full, raise keeper.max_size"
            )
            room = f"room for only {_room_text(report, rate, 'average')}"
            concern = decisions.KEEPER_DOWN if report.lacks_room else decisions.KEEPER_LIMITED
            yield warns(concern, f"the keeper has {room if report.room_bytes else 'no space'}", fix)
        if report.flush_s > SLOW_FLUSH_S:
            yield warns(
                decisions.KEEPER_LIMITED,
                f"the keeper takes {report.flush_s * 1000:.0f} ms to flush, as does every commit"
                " while the standby is away",
                here("give the keeper's directory a faster disk of its own (docs/keeper.md)"),
            )
    elif survey.keeper_fix:
        is_connecting = report.state is KeeperState.CONNECTING
        if not is_connecting or survey.view.server(survey.primary) is not None:
            yield warns(decisions.KEEPER_DOWN, keeper_state_text(report), here(survey.keeper_fix))
    if report.lacks_service:
        yield warns(
            decisions.KEEPER_LIMITED,
            "the keeper would stop with the daemon: failoverd-keeper.service does not run it",
            here(
                "systemctl start failoverd-keeper && systemctl restart failoverd",
                "that unit needs the daemon's user, keeper.directory and TLS files",
            ),
        )
    if report.set_aside:
        is_given_up = survey.given_up_wal.issuperset(report.set_aside)
        fix = here(_GIVEN_UP_FIX if is_given_up else SET_ASIDE_FIX)
        yield warns(decisions.KEEPER_DOWN, set_aside_text(report.set_aside), fix)


def _is_local(host: str) -> bool:
    return host in ("localhost", "::1") or host.startswith(("127.", "/"))


def _placement_problems(survey: Survey) -> Iterator[Check]:
    """Warn if the keeper connects from a node's address, or over the primary's loopback."""
    primary = survey.view.server(survey.primary)
    # If all nodes share this host, as in the demo, no placement could survive its loss.
    is_one_host = all(_is_local(node.host) for node in survey.policy.nodes.values())
    concern = decisions.ALL_ON_ONE_HOST if is_one_host else decisions.KEEPER_ON_NODE
    for sender in () if primary is None else primary.senders:
        address = sender.client_address.partition("/")[0]
        nodes = (name for name, node in survey.policy.nodes.items() if node.host == address)
        node = next(nodes, survey.primary if address in ("127.0.0.1", "::1") else None)
        if node is not None and is_keeper(sender.application_name):
            loses = "can lose commits" if node == survey.primary else "leaves no receiver"
            yield warns(
                concern,
                f"the keeper runs on the host of {node}, so losing that host {loses}",
                here("run failoverd on a host that is not a database host"),
            )


def _node_problems(survey: Survey, node: NodeName) -> Iterator[Check]:
    """Yield what would keep the keeper from streaming from this node as the primary."""
    policy, server = survey.policy, survey.found.servers.get(node)
    if server is None:
        return
    # After a failover, the old primary is no receiver either.
    is_needed = (
        policy.synchronous_strict and len(_promotable(survey)) - 2 < policy.synchronous_count
    )
    would_hang = is_needed and node != survey.primary
    verdict = fails if would_hang else partial(warns, decisions.KEEPER_UNUSABLE)
    result = f", so commits would hang after a failover to {node}" if would_hang else ""
    if refusal := survey.found.keeper_logins.get(node):
        note = "this applies the keeper's password and its rule in pg_hba.conf"
        fix = here("failoverd setup --keeper", note)
        yield verdict(f"the keeper cannot log in to {node} ({refusal}){result}", fix)
    senders = server.settings.get("max_wal_senders", "")
    if senders.isdecimal() and int(senders) < len(policy.nodes):
        yield verdict(
            f"max_wal_senders is {senders} on {node}, which leaves none for the keeper{result}",
            alter_system(node, "max_wal_senders", str(enough_wal_senders(policy)), restart=True),
        )
    if server.settings.get("synchronous_commit") == "remote_apply":
        yield warns(
            decisions.KEEPER_UNUSABLE,
            f"synchronous_commit is remote_apply on {node}, and the keeper cannot acknowledge"
            " such commits",
            alter_system(node, "synchronous_commit", "on"),
        )


def _remote_apply_problems(survey: Survey) -> Iterator[Check]:
    """Warn about the roles and databases whose commits wait for a standby's replay."""
    primary, server = survey.primary, survey.view.server(survey.primary)
    if primary is None or server is None:
        return
    if defaults := [each for each in server.remote_apply_defaults if each.role or each.database]:
        yield warns(
            decisions.KEEPER_UNUSABLE,
            visible(f"the keeper cannot acknowledge the commits of {listed(map(str, defaults))}"),
            *(reset_synchronous_commit(primary, default) for default in defaults),
        )


ROWS: tuple[Row, ...] = (OfCluster(keeper),)
