"""Cluster-wide checks: the primary, fencing, redirect targets and the daemon itself."""

from __future__ import annotations

from failoverd.core.facts.cluster import NodeName, Outcome, WalLoss, WallTime
from failoverd.core.failover.operator_commands import size_to_accept
from failoverd.core.policy import Mode
from failoverd.core.readiness.fixes import as_postgres, here
from failoverd.core.readiness.host_checks import judge_certificate
from failoverd.core.readiness.survey import (
    Check,
    OfCluster,
    OfNode,
    OwnCertificate,
    Row,
    RungTrial,
    Survey,
    Verdict,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.text import listed, shell_word, size, they, typed_size

OUR_LEAST, OUR_LITTLE = 64 << 20, 1 << 30

BACKUPS = frozenset({"pg_basebackup", "pg_receivewal", "pg_rewind", "barman", "pgbackrest"})


def one_primary(survey: Survey) -> Check | None:
    """Exactly one node accepts writes."""
    writable = sorted(name for name, report in survey.view.nodes.items() if report.writable)
    said = f"{they(writable, 'takes', 'take')} writes" if writable else "no node takes writes"
    if len(writable) == 1:
        write = survey.view.report(writable[0]).write
        if write.ok or write.outcome is Outcome.NOT_TRIED:
            return passes(said)
        why = write.detail or write.outcome.words
        look = as_postgres(writable[0], 'df -h "$PGDATA"', "and its log says why")
        return fails(f"{writable[0]} can be read, but a test write failed ({why})", look)
    if not writable and survey.primary is not None and survey.view.server(survey.primary) is None:
        return not_known("the primary does not answer")
    if not writable and all(survey.view.server(node) is None for node in survey.policy.nodes):
        return not_known("no server answers")
    to_do = here(survey.to_do) if survey.to_do else here("failoverd status", "docs/recovery.md")
    return fails(said, to_do)


def failover_possible(survey: Survey) -> Check | None:
    """A standby could take over now, and no cooldown, pause or mode prevents it."""
    if not survey.obstacles:
        return passes("if the primary died now, a standby would take over")
    why = "; ".join(survey.obstacles)
    if survey.primary is None:
        return fails(why, here("first mend what fails under `sql`"))
    if survey.view.server(survey.primary) is None:
        said = f"nobody takes over from {survey.primary} now: {why}"
    else:
        said = f"if {survey.primary} died now, nobody would take over: {why}"
    if survey.shared is not None and survey.shared.leader and not survey.shared.leads:
        return fails(said, here("failoverd check", f"by {survey.shared.leader}, which leads"))
    if survey.to_do:
        return fails(said, here(survey.to_do))
    if survey.by_hand:
        return fails(said, here(survey.by_hand, "replaces it now"))
    fixes = [here(command) for command in survey.commands]
    if survey.policy.mode is not Mode.AUTOMATIC:
        fixes.append(here("failover: {mode: automatic}", "then failoverd reload"))
    return fails(said, *(fixes or [here("failoverd status --watch", "shows when that is over")]))


def unknown_walsenders(survey: Survey) -> Check | None:
    """Only nodes of this cluster stream from the primary."""
    server = survey.view.server(survey.primary)
    if server is None:
        return not_known("the primary does not answer")
    known = {*survey.policy.nodes, *survey.memory.application_names.values()}
    addresses = {node.host for node in survey.policy.nodes.values()}
    strangers = sorted(
        f"{one.application_name or 'no name'} from {one.client_address or 'its own host'}"
        for one in server.senders
        if one.application_name not in known | BACKUPS
        and one.client_address.partition("/")[0] not in addresses
    )
    if not strangers:
        return passes("only nodes of this cluster stream from the primary")
    return warns(
        f"{they(strangers, 'streams', 'stream')} from the primary, and failoverd's configuration"
        " doesn't have it: after a failover nobody would lead it to the new one",
        here(
            "nodes: {NAME: {host: ITS_ADDRESS, priority: never}}", "or without priority, or end it"
        ),
    )


def fence_rungs(survey: Survey, node: NodeName) -> Check | None:
    """Each step of `fencing.ladder` works, as far as it can be tested safely."""
    trials = [*_try_stop(survey, node), *survey.found.rungs.get(node, ())]
    failed = [one for one in trials if one.works is False]
    if len(trials) < len(survey.means.rungs):
        return not_known("not every step of fencing.ladder was tried yet")
    if [one.rung for one in failed] == ["stop"] and len(trials) == 1:
        return not_known(failed[0].sentence)  # which ssh_login or identity has a fix for
    if not failed:
        return passes("; ".join(f"{one.rung}: {one.sentence}" for one in trials))
    told = "; ".join(f"{one.rung}: {one.sentence}" for one in failed)
    fix = here(
        "first mend what fails under `ssh_login` and `identity`"
        if failed[-1].rung == "stop"
        else f"try {failed[-1].rung} by hand with action=status (docs/fencing.md), and correct"
        " fencing.ladder or the node's agent"
    )
    if len(failed) < len(trials):
        return warns(f"one way to make sure that it is stopped does not work ({told})", fix)
    return fails(f"failoverd has no way to make sure that it is stopped ({told})", fix)


def _try_stop(survey: Survey, node: NodeName) -> list[RungTrial]:
    """Test the `stop` step, which needs SSH access and permission to signal PostgreSQL."""
    if all(rung.name != "stop" for rung in survey.means.rungs):
        return []
    host = survey.found.hosts.get(node)
    if host is None:
        return [RungTrial("stop", False, "its host does not answer over SSH")]
    works = host.owns_data and node in survey.memory.calibrations
    said = "failoverd finds" if works else "failoverd does not find"
    said += " its PostgreSQL over SSH"
    return [RungTrial("stop", works, said)]


def dead_man(survey: Survey) -> Check | None:
    """The dead-man switch is armed, if `fencing.ladder` has one."""
    if survey.dead_man is None:
        return None
    if survey.dead_man and survey.obstacles:
        return not_known("the dead-man is on only while a failover would work")
    if not survey.dead_man:
        return passes(f"the dead-man is on{_cost_of_dead_man(survey)}")
    needed = _max_data_loss_with_dead_man(survey)
    said = f"the dead-man is off: {survey.dead_man}"
    if needed:
        return warns(
            said,
            here(
                f"failover: {{max_data_loss: {needed}}}",
                "or synchronous: managed, with which no acknowledged commit is lost",
            ),
        )
    return fails(said, here("failoverd status", "says what it waits for"))


def _cost_of_dead_man(survey: Survey) -> str:
    lost = survey.dead_man_loss_bytes
    return (
        f"; up to {size(lost)} of WAL may be lost until it has stopped the primary" if lost else ""
    )


def _max_data_loss_with_dead_man(survey: Survey) -> str:
    """Return the `max_data_loss` that the switch needs at this load, or "" if it is enough."""
    lost = survey.dead_man_loss_bytes
    if lost <= survey.policy.max_data_loss_bytes:
        return ""
    return typed_size(size_to_accept(WalLoss(lost, False, "")) or 0)


def redirect(survey: Survey) -> Check | None:
    """Every redirect target responds and points at the primary."""
    if not survey.policy.targets:
        return None
    wrong: list[str] = []
    for name in sorted(survey.policy.targets):
        report = survey.targets.get(name)
        if report is None:
            continue
        if not report.look.ok:
            wrong.append(f"{name} can't be asked: {report.sentence or report.look.detail}")
        elif not report.leads_to(survey.primary):
            where = listed(sorted(report.points_at))
            wrong.append(f"{name} leads applications to {where}, not to {survey.primary}")
    if wrong:
        return fails(
            "; ".join(wrong), here("correct `redirect`, or that program (docs/redirect.md)")
        )
    return passes("applications are led to the primary")


def state_dir(survey: Survey) -> Check | None:
    """The journal is writable and undamaged, and its disk has 1 GB free (fails below 64 MB)."""
    own = survey.found.own
    fix = here(f"install -d -o failoverd -g failoverd -m 750 {shell_word(own.state_dir)}")
    if own.state_dir_fault:
        return fails(
            f"failoverd can't write to {own.state_dir}, and does nothing without that:"
            f" {own.state_dir_fault}",
            fix,
        )
    if survey.view.journal_failing:
        return fails(
            f"failoverd can't write its journal, and does nothing without that:"
            f" {survey.view.journal_failing}",
            fix,
        )
    if own.damaged_journal:
        return warns(
            f"failoverd's journal was damaged; what could not be read of it is in"
            f" {own.damaged_journal}",
            here("test that disk, and remove the file when nobody needs it any more"),
        )
    free = own.state_free_bytes
    if free is None or free >= OUR_LITTLE:
        return passes("failoverd can write its journal")
    said = f"only {size(free)} are free in {own.state_dir}, where failoverd writes its journal"
    grow = here("enlarge that file system: without a journal failoverd does nothing")
    return fails(said, grow) if free < OUR_LEAST else warns(said, grow)


def reload(survey: Survey) -> Check | None:
    """The running daemon has loaded the current configuration file."""
    if not survey.found.own.in_daemon:
        return None
    if survey.found.own.not_in_force:
        return warns(survey.found.own.not_in_force, here(survey.found.own.reload))
    return passes("the configuration file is in force")


def own_certificates(survey: Survey) -> Check | None:
    """The daemon's own certificates are valid for two more weeks (fails within two days)."""
    # Report the worst verdict. Among equal verdicts, report the certificate that expires first.
    ours = sorted(survey.found.own.certificates, key=lambda one: one.ends_at)
    judged = [_own_certificate(one, survey.at) for one in ours]
    return min(judged, key=lambda one: _WORST_FIRST.index(one.verdict), default=None)


_WORST_FIRST = (Verdict.FAIL, Verdict.WARN, Verdict.PASS)


def _own_certificate(one: OwnCertificate, now: WallTime) -> Check:
    renew = here(f"ls -l {shell_word(one.file)}", "put a new one there: no restart is needed")
    found = judge_certificate(one.file, one.ends_at - now, renew)
    no_harm = found.verdict is Verdict.FAIL and not one.is_needed
    return warns(found.sentence, renew) if no_harm else found


def leadership(survey: Survey) -> Check | None:
    """With several daemons, one is the leader and another could take over."""
    shared = survey.shared
    if shared is None:
        return passes("this failoverd is the only one")
    if shared.failing:
        return fails(
            f"etcd can't be used, so nobody would replace a dead primary: {shared.failing}",
            here("etcdctl endpoint health", "the cluster goes on: docs/several-daemons.md"),
        )
    if not shared.leads and not shared.leader:
        fix = here("failoverd status", "on each of them: docs/several-daemons.md")
        return fails("no failoverd leads, so nobody would replace a dead primary", fix)
    if not shared.others:
        return warns(
            "no other failoverd is there to take over from this one", here("start another one")
        )
    if shared.leads:
        return passes(f"this failoverd leads; {listed(shared.others)} could take over from it")
    return passes(f"{shared.leader} leads; this failoverd could take over from it")


def rto(survey: Survey) -> Check | None:
    """The worst-case outage of every covered fault is within `failover.rto`."""
    wanted = survey.means.rto_s
    if wanted is None or not survey.objectives:
        return None
    covered = [(one, one.worst_s) for one in survey.objectives if one.worst_s is not None]
    late = [f"{one.fault} ({worst_s:.1f} s)" for one, worst_s in covered if worst_s > wanted]
    if late:
        fix = here(
            "failoverd check --all",
            "shows each step; shorten the longest (detection.failures, limits, the timeout in"
            " fencing.ladder), or raise failover.rto",
        )
        return fails(
            f"an outage may last longer than failover.rto ({wanted:g} s): {listed(late)}", fix
        )
    return passes(f"no outage that failoverd ends lasts longer than {wanted:g} s")


def not_covered(survey: Survey) -> Check | None:
    """A primary whose host is lost or isolated could be replaced automatically."""
    if not survey.objectives:
        return None
    gaps = [one for one in survey.objectives if one.worst_s is None]
    unfenced = [one for one in gaps if not one.chosen]
    if unfenced and survey.means.dead_man_off:
        return not_known("the dead-man is off now")
    if unfenced and unfenced[0].by:
        return warns(
            f"if the primary's host is lost or cut off, {unfenced[0].why}",
            here(
                "failoverd status",
                "let synchronous_standby_names name only standbys that are there, or raise"
                " failover.max_data_loss",
            ),
        )
    if unfenced:
        needed = _max_data_loss_with_dead_man(survey)
        allowed = (here(f"failover: {{max_data_loss: {needed}}}", "for it"),) if needed else ()
        return warns(
            "if the primary's host is lost or cut off, nobody takes over before you have confirmed"
            " that it is off",
            here(
                "fencing: {ladder: [stop, {dead_man: {ttl: 5s}}]}",
                f"a primary that is cut off then stops itself{_cost_of_dead_man(survey)}; what it"
                " needs: docs/dead-man.md; or let an agent switch its host off: docs/fencing.md",
            ),
            *allowed,
        )
    if gaps:
        return passes(f"failoverd leaves these to you: {listed(one.fault for one in gaps)}")
    return passes("failoverd ends each kind of outage by itself")


ROWS: tuple[Row, ...] = (
    *map(OfCluster, (one_primary, failover_possible)),
    OfNode(fence_rungs),
    *map(OfCluster, (dead_man, redirect, unknown_walsenders, state_dir, reload, own_certificates,
                     leadership, rto, not_covered)),
)  # fmt: skip
