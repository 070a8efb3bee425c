"""Checks of each standby: whether it could be promoted, and could follow a new primary."""

from dataclasses import replace

from failoverd.core.diagnosis.consumer_slots import consumer_slots, slots_to_inherit
from failoverd.core.diagnosis.standby_condition import (
    RESUME_REPLAY,
    Condition,
    Finding,
    Lag,
    condition_of,
)
from failoverd.core.diagnosis.stranded import why_slot_is_gone, why_wal_is_gone
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.reserved_names import FROZEN_SLOT, slot_name
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.loss_estimate import wal_loss
from failoverd.core.readiness import decisions
from failoverd.core.readiness.backup_checks import wal_consumers
from failoverd.core.readiness.fixes import (
    RELOAD,
    Fix,
    alter_system,
    as_postgres,
    here,
    of_setup,
    psql,
)
from failoverd.core.readiness.rehearsal_checks import would_hang_without
from failoverd.core.readiness.survey import (
    Check,
    OfNode,
    OfServer,
    Row,
    ServerReadiness,
    Survey,
    Verdict,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.text import listed, shell_word, size, sql_literal

MAX_RETAINED_BYTES = 10 << 30
"""The amount of WAL that an unused replication slot may retain before a check warns about it.

A quarter of the free disk space is used instead if that is less.
"""

MAX_HELD_TRANSACTIONS = 10_000
"""The age of an unused slot's `xmin` above which a check warns that it holds back vacuum."""


def streaming(survey: Survey, node: NodeName) -> Check | None:
    """The standby receives and replays WAL on the primary's timeline."""
    server = survey.view.server(node)
    if node == survey.primary or survey.primary is None:
        return None
    condition = condition_of(server, Lag(is_silent=node in survey.silent))
    if server is None or condition is Condition.DOWN:
        return not_known("PostgreSQL did not respond")
    if survey.view.server(survey.primary) is None:
        return not_known("the primary is not responding")
    upstream = "" if server.receiver is None else server.receiver.sender_host
    if condition is Condition.WRITABLE:
        fence_it = here(f"failoverd fence {node}", f"then failoverd rejoin {node}")
        return fails("this node accepts writes, but should be a standby", fence_it)
    if condition is Condition.UNREADABLE:
        return not_known("failoverd's role lacks pg_monitor")
    if finding := condition.value.finding:
        sentence, fix = finding.sentence.format(upstream=upstream), _fix(finding, node, upstream)
        result = (
            fails(sentence, fix)
            if finding.is_failure
            else warns(decisions.REPLAY_PAUSED, sentence, fix)
        )
    elif condition.value.has_stream:
        result = passes(f"this standby streams from {upstream}")
    else:
        return _detached(node, server) or _not_streaming(survey, node, server)
    return _detached(node, server) or _on_other_timeline(survey, node, server) or result


def _detached(node: NodeName, server: ServerFacts) -> Check | None:
    if not server.primary_slot_name.startswith(FROZEN_SLOT):
        return None
    return fails(
        "this standby is not replicating, because an earlier failover left it disconnected from"
        " the primary",
        as_postgres(
            node,
            psql("alter system reset primary_slot_name", RELOAD),
            "also restore primary_conninfo; check failoverd status first",
        ),
    )


def _on_other_timeline(survey: Survey, node: NodeName, server: ServerFacts) -> Check | None:
    if server.timeline and survey.memory.timeline and server.timeline != survey.memory.timeline:
        message = (
            f"this standby follows timeline {server.timeline}, but the primary is on timeline"
            f" {survey.memory.timeline}"
        )
        return fails(message, here(f"failoverd rejoin {node}"))
    return None


def _fix(finding: Finding, node: NodeName, upstream: str = "") -> Fix:
    return as_postgres(node, finding.command.format(upstream=shell_word(upstream)), finding.note)


def _not_streaming(survey: Survey, node: NodeName, server: ServerFacts) -> Check:
    """Name the cause, in the server's own words if its log can be read, and the fix."""
    status = "" if server.receiver is None else f" ({server.receiver.status})"
    problem, facts = (
        f"this standby is not receiving WAL{status}",
        survey.view.report(node).host.facts,
    )
    quote = "" if facts is None else facts.log_quote
    # A rejoin would replay all the WAL at once, which a pause or a delay is meant to prevent.
    if server.replay_paused:
        return fails(f"{problem}, and its replay is paused", _fix(RESUME_REPLAY, node))
    if server.is_replaying and server.apply_delay_ms:
        wait = here("failoverd check", "run this again after its recovery_min_apply_delay")
        return fails(f"{problem} until it has replayed the WAL that it already has", wait)
    if why := why_wal_is_gone(survey.view, node, survey.policy):
        note = "or wait: failoverd does this by itself" if node in survey.retried else ""
        return fails(f"{problem}: {why}{quote}", here(f"failoverd rebuild {node}", note))
    if why := why_slot_is_gone(survey.view, node, survey.policy):
        return fails(f"{problem}: {why}{quote}", here(f"failoverd rejoin {node}"))
    upstream = survey.view.server(survey.policy.node_at(server.upstream_host, server.upstream_port))
    held = () if upstream is None else [slot.name for slot in upstream.slots if slot.active]
    if server.receiver is None and server.primary_slot_name in held:
        wait = here("failoverd check", "wal_sender_timeout ends a connection from before a crash")
        why = f"another connection holds its replication slot {server.primary_slot_name}"
        return fails(f"{problem}: {why}{quote}", wait)
    return fails(
        f"{problem}; its primary_conninfo points at {server.upstream_host or 'no host'}"
        f"{quote or '; check its log for the cause'}",
        here(f"failoverd rejoin {node}", "only if it does not stream once the cause is fixed"),
    )


def history(survey: Survey, node: NodeName) -> Check | None:
    """The primary has all the WAL that its standbys have replayed.

    Otherwise it was restored, and a standby may hold the only copy of some commits.
    """
    if node != survey.primary:
        return None
    for standby, why in sorted(survey.memory.forked.items()):
        if standby in survey.policy.nodes:
            discards = (
                f"this discards the commits that only {standby} has; see docs/restore.md first"
            )
            verb = "add" if standby in survey.to_add_again else "rejoin"
            command = f"adopt {node}" if survey.memory.restore else f"{verb} {standby}"
            return fails(f"{standby} {why}", here(f"failoverd {command}", discards))
    return passes("no standby has WAL that the primary lacks")


def synchronous_identity(survey: Survey, node: NodeName) -> Check | None:
    """No foreign WAL receiver uses the `application_name` of a synchronous standby."""
    guarantee = survey.memory.promise
    if node != survey.primary:
        return None
    if guarantee is None or guarantee.impostor is None:
        return passes(
            "no other WAL receiver was seen using a synchronous standby's application_name"
        )
    receivers = psql("select application_name, client_addr from pg_stat_replication")
    fix = as_postgres(
        node,
        receivers,
        "then stop the receiver that is not the standby, or change its application_name",
    )
    return fails(guarantee.impostor.sentence, fix)


def lag(survey: Survey, node: NodeName) -> Check | None:
    """Promoting this standby would lose no more than `failover.max_data_loss`."""
    server = survey.view.server(node)
    if node == survey.primary or survey.primary is None or server is None or not server.in_recovery:
        return None
    if survey.view.server(survey.primary) is None:
        return not_known("the primary is not responding")
    if server.received_lsn is None or survey.memory.primary_lsn is None:
        return not_known("this standby's lag is unknown")
    lost = wal_loss(server.received_lsn, survey.memory, None).lost_bytes
    limit = survey.policy.max_data_loss_bytes
    if lost <= limit:
        return passes(
            f"at the last probe this standby lacked {size(lost) if lost else 'none'} of the"
            " primary's WAL"
        )
    message = f"this standby lags by {size(lost)} of WAL, more than failover.max_data_loss"
    fix = as_postgres(
        survey.primary,
        psql("select application_name, write_lag, flush_lag, replay_lag from pg_stat_replication"),
        f"a high write_lag points to the network, and a high flush_lag to the disk of {node}; fix"
        " that, or raise failover.max_data_loss",
    )
    if survey.policy.salvage and survey.policy.disk_first:
        condition = (
            "this standby can be promoted only if that WAL can be read from the primary's disk"
        )
        return warns(decisions.LAGGING, f"{message}: {condition}", fix)
    return fails(f"{message}, so this standby would not be promoted", fix)


def slots(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The primary retains the WAL that each standby needs.

    No unused replication slot on any node retains too much WAL (over 10 GB, or over a quarter of
    the free space), holds back vacuum by over 10,000 transactions, or is named after a node that
    streams without it.
    """
    unused = _unused_slots(survey, node, server)
    own = None if node == survey.primary else _own_slot(survey, node, server)
    results = [check for check in (own, unused) if check is not None]
    problems = [check for check in results if check.verdict is not Verdict.PASS]
    return next(iter(problems), unused if node == survey.primary else own)


def _own_slot(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    facts, primary = survey.view.server(node), survey.primary
    primary_facts = survey.view.server(primary)
    if facts is None or primary_facts is None or primary is None or not facts.in_recovery:
        return None
    if survey.memory.upstreams.get(node) is not None or facts.receiver is None:
        return None
    name = facts.primary_slot_name
    if not name:
        return _without_slot(survey, primary, node, server)
    slot = next((slot for slot in primary_facts.slots if slot.name == name), None)
    create = as_postgres(primary, psql(_create_slot(name)))
    if slot is None:
        return fails(f"this standby's replication slot {name} is missing on {primary}", create)
    if slot.wal_status == "lost":
        return fails(
            f"{primary} has removed WAL that this standby still needs (slot {name}): it cannot"
            " catch up",
            here(f"failoverd rejoin {node}"),
        )
    if slot.wal_status == "unreserved":
        return warns(
            decisions.LOSING_WAL,
            f"{primary} is about to remove WAL that this standby still needs (slot {name})",
            alter_system(
                primary,
                "max_slot_wal_keep_size",
                f"'{max(1024, (slot.retained_bytes or 0) >> 19)}MB'",
                "do this only if the primary's WAL disk has that much room",
            ),
        )
    return passes(f"{primary} retains the WAL that this standby needs (slot {name})")


def _without_slot(
    survey: Survey, primary: NodeName, node: NodeName, server: ServerReadiness
) -> Check | None:
    primary_facts = survey.found.servers.get(primary)
    keeps = primary_facts is None or primary_facts.settings.get("wal_keep_size", "") not in (
        "0",
        "0MB",
    )
    slot = slot_name(node)
    fixes = (
        as_postgres(primary, psql(_create_slot(slot))),
        alter_system(node, "primary_slot_name", sql_literal(slot)),
    )
    if _may_count_twice(survey, primary, node):
        return warns(
            decisions.COUNTS_TWICE,
            "this standby has no replication slot: after a reconnection, the primary can count it"
            " as two of the synchronous standbys",
            *fixes,
        )
    if keeps or server.restore_command:
        return passes(
            "this standby has no replication slot, but relies on wal_keep_size or an archive"
        )
    return warns(
        decisions.NO_WAL_KEPT,
        "this standby has no replication slot and wal_keep_size is 0: after a disconnect it may"
        " not catch up",
        *(fixes if survey.policy.keeper else map(of_setup, fixes)),
    )


def _may_count_twice(survey: Survey, primary: NodeName, node: NodeName) -> bool:
    """Return whether commits wait for several receivers, one of which is this standby."""
    facts = survey.view.server(primary)
    required = None if facts is None else parse_setting(facts.synchronous_standby_names)
    name = survey.memory.name_on_primary(node)
    return required is not None and required.count > 1 and required.covers(name)


def _create_slot(name: str) -> str:
    return f"select pg_create_physical_replication_slot({sql_literal(name)}, true)"


def _unused_slots(survey: Survey, node: NodeName, readiness: ServerReadiness) -> Check | None:
    server = survey.view.server(node)
    if server is None:
        return None
    host = survey.found.hosts.get(node)
    free = None if host is None else host.wal_free_bytes
    limit_bytes = MAX_RETAINED_BYTES if free is None else min(MAX_RETAINED_BYTES, free // 4)
    # A failover reserves a slot for the old primary, which may have been brought back without it.
    standbys = {name: survey.view.server(name) for name in survey.standbys}
    replaced = {
        slot_name(name)
        for name, standby in standbys.items()
        if standby is not None and standby.streams
    } - {standby.primary_slot_name for standby in standbys.values() if standby is not None}
    held = {n: age for n, age in readiness.held_transactions.items() if age > MAX_HELD_TRANSACTIONS}
    unused = [
        slot
        for slot in server.slots
        if not (slot.active or (slot.synced and server.in_recovery))
        and ((slot.retained_bytes or 0) > limit_bytes or slot.name in replaced | held.keys())
    ]
    if not unused:
        return passes("no unused replication slot is filling this node's disk")
    awaited = {survey.memory.slot_of(name) for name in survey.memory.maintenance}
    filling = [s for s in unused if (s.retained_bytes or 0) > limit_bytes and s.name not in awaited]
    concern = decisions.SLOT_FILLS_DISK if filling else decisions.IDLE_SLOT
    slot = (filling or unused)[0]
    vacuum = (
        f", and holds back vacuum by {held[slot.name]} transactions" if slot.name in held else ""
    )
    return warns(
        concern,
        f"this node's replication slot {slot.name} is unused and retains"
        f" {size(slot.retained_bytes or 0)} of WAL{vacuum}",
        as_postgres(
            node,
            psql(f"select pg_drop_replication_slot({sql_literal(slot.name)})"),
            "do this only if the slot is no longer needed",
        ),
    )


def logical_slots(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """`synchronized_standby_slots` names only slots that exist, or that other nodes use."""
    # Source: PostgreSQL documentation, "synchronized_standby_slots".
    setting = server.settings.get("synchronized_standby_slots", "")
    named = {name.strip() for name in setting.split(",")} - {""}
    if not named:
        return None
    others = [name for name in survey.policy.nodes if name != node]
    used = {slot_name(other) for other in others}
    for other in others:
        facts = survey.view.server(other)
        used |= set() if facts is None else {facts.primary_slot_name}
    # A new primary inherits the slots of backup servers and other consumers.
    memory = survey.memory
    inherited = consumer_slots(slots_to_inherit(memory), memory, survey.policy.nodes)
    used |= named & {slot.name for slot in inherited}
    if named <= used:
        return passes("synchronized_standby_slots names only slots that are in use")
    unused = " and ".join(sorted(named - used))
    is_replaced = survey.policy.keeps_slots
    concern = decisions.REPLACED_SLOT_LIST if is_replaced else decisions.AWAITS_UNUSED_SLOT
    return warns(
        concern,
        f"synchronized_standby_slots names {unused}, which nothing uses: if this node became"
        " the primary, logical replication would wait forever",
        alter_system(
            node, "synchronized_standby_slots", sql_literal(", ".join(sorted(used - {""})))
        ),
    )


def primary_conninfo(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """`primary_conninfo` includes the node's name and will work after a change of roles."""
    facts = survey.view.server(node)
    if facts is None:
        return None
    if not facts.in_recovery:
        return _as_standby(survey, node)
    if not facts.upstream_host:
        return fails(
            "this standby's primary_conninfo names no host",
            alter_system(node, "primary_conninfo", "'host=PRIMARY user=REPLICATOR ...'"),
        )
    if server.settings.get("recovery_target_timeline", "latest") != "latest":
        hanging = would_hang_without(survey, node)
        hang = f", and commits would hang after a failover to {listed(hanging)}" if hanging else ""
        check = fails(
            "this standby's recovery_target_timeline is not latest: it would not follow another"
            f" primary{hang}",
            alter_system(node, "recovery_target_timeline", "'latest'", restart=True),
        )
        return replace(check, endangers_cluster=bool(hanging))
    elsewhere = _replicates_elsewhere(survey, node, server, facts.upstream_host)
    if elsewhere is not None:
        return elsewhere
    if not server.own_name:
        return warns(
            decisions.OTHER_NAME,
            "this standby's primary_conninfo has no application_name: the primary can identify it"
            " only by its address",
            _name_in_conninfo(node),
        )
    if server.own_name != node:
        return warns(
            decisions.OTHER_NAME,
            f"this standby's application_name is {server.own_name}, not {node}, which is its name"
            " in failoverd's configuration",
            _name_in_conninfo(node),
        )
    return passes(
        f"this standby is configured to follow {facts.upstream_host} with application_name"
        f" {server.own_name}"
    )


def _replicates_elsewhere(
    survey: Survey, node: NodeName, server: ServerReadiness, upstream: str
) -> Check | None:
    """Warn if replication uses a network whose addresses are not in the configuration."""
    primary = survey.primary
    primary_facts = survey.view.server(primary)
    configured = {other.host for other in survey.policy.nodes.values()}
    if primary_facts is None or upstream in configured:
        return None
    names = {node.lower(), server.own_name.lower()}
    seen = {
        sender.client_address
        for sender in primary_facts.senders
        if sender.application_name.lower() in names
    }
    if len(seen) != 1 or seen & {"", *configured}:
        return None
    own = seen.pop()
    # This is only a warning: the other network may work too, but only a failover would show it.
    return warns(
        decisions.OTHER_NETWORK,
        f"the standby at {own} replicates from {upstream}, and neither address is in failoverd's"
        " configuration: after a failover the standbys would connect to the new primary over"
        " another network, using the address in its `host` setting",
        here(
            f"nodes: {{{primary}: {{replication_host: {upstream}}},"
            f" {node}: {{replication_host: {own}}}}}",
            "add replication_host to each node, then failoverd reload",
        ),
    )


def _name_in_conninfo(node: NodeName) -> Fix:
    """Return a fix that appends application_name. If a key is repeated, libpq uses the last."""
    longer = f"current_setting('primary_conninfo') || ' application_name={node}'"
    statement = f"select format('alter system set primary_conninfo = %L', {longer})"
    return as_postgres(node, f"psql -Atc {shell_word(statement)} | psql && {psql(RELOAD)}")


def _as_standby(survey: Survey, node: NodeName) -> Check | None:
    if node != survey.primary:
        return None
    if survey.policy.can_rejoin:
        return passes(
            "after a failover this node rejoins with the credentials in the `replication` section"
            " of failoverd's configuration"
        )
    return warns(
        decisions.NO_CREDENTIALS,
        "after a failover this node could not rejoin as a standby: failoverd has no replication"
        " credentials",
        here(
            "replication: {user: replicator, password_file: /etc/failoverd/replication}",
            "add this to the cluster's section; failoverd grants --replication replicator prints"
            " SQL for the role (docs/switchover.md)",
        ),
    )


def synchronous(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """`synchronous_standby_names` can be satisfied now, and after any standby is promoted."""
    setting = server.settings.get("synchronous_standby_names", "")
    if survey.policy.synchronous_managed:
        is_strict_primary = survey.policy.synchronous_strict and node == survey.primary
        return _check_primary_setting(survey, node, setting) if is_strict_primary else None
    required = parse_setting(setting)
    if required is None:
        return passes("no commit waits for a standby")
    if node == survey.primary:
        return _check_primary_setting(survey, node, setting)
    others = [name for name in survey.policy.nodes if name not in (node, survey.primary)]
    matching = [name for name in others if required.covers(name)]
    if len(matching) >= required.count:
        return passes(
            f"if this node became the primary, its commits would wait for"
            f" {' or '.join(sorted(matching))}"
        )
    return warns(
        decisions.COMMITS_WOULD_HANG,
        "if this node became the primary, its commits would hang: synchronous_standby_names is"
        f" {setting!r}, and too few of its standbys would match",
        alter_system(
            node,
            "synchronous_standby_names",
            "''",
            "or set synchronous: managed in failoverd's configuration",
        ),
    )


def _check_primary_setting(survey: Survey, node: NodeName, setting: str) -> Check | None:
    server, required = survey.view.server(node), parse_setting(setting)
    if server is None or required is None:
        return None
    matching = [
        sender
        for sender in server.senders
        if sender.streams and required.covers(sender.application_name)
    ]
    if len(matching) < required.count:
        note = "or start those standbys; without synchronous standbys, a failover may lose commits"
        fix = alter_system(node, "synchronous_standby_names", "''", note)
        return warns(
            decisions.COMMITS_HANG,
            f"commits hang: they wait for {required.count} of the standbys in {setting!r}, and too"
            f" few of those are streaming ({len(matching)})",
            here(survey.release_commits, note) if survey.release_commits else fix,
        )
    if len(matching) == required.count:
        return passes(
            f"commits wait for {setting!r} (synchronous_standby_names), and hang if one of those"
            " standbys stops"
        )
    return passes(
        f"commits wait for {setting!r} (synchronous_standby_names), and more of those standbys are"
        " streaming than a commit needs"
    )


ROWS: tuple[Row, ...] = (
    *map(OfNode, (streaming, history, synchronous_identity, lag)),
    *map(OfServer, (slots, wal_consumers, logical_slots, primary_conninfo, synchronous)),
)  # fmt: skip
