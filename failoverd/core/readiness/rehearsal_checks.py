"""Readiness checks that report the results of rehearsals.

In a rehearsal, a node's host tests steps of a failover, such as logins, without changing anything.
"""

from collections.abc import Iterable, Iterator, Sequence

from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.concerns import Concern
from failoverd.core.readiness.fixes import Fix, add_access_rule, as_postgres, as_root, here, psql
from failoverd.core.readiness.neighbors import open_port, restore_address_order
from failoverd.core.readiness.rehearsal_results import (
    LoginOutcome,
    LoginPurpose,
    LoginTrial,
    NodeRehearsal,
    WriteObstacle,
)
from failoverd.core.readiness.survey import (
    Check,
    OfNode,
    OfServer,
    Row,
    ServerReadiness,
    Survey,
    fails,
    not_known,
    passes,
    unfinished,
    warns,
)
from failoverd.text import hba_rule, listed, shell_word


def rehearsal_of(survey: Survey, node: NodeName) -> NodeRehearsal | Check:
    """Return the results of a node's harmless trial of the failover steps (its rehearsal).

    If there are none, return a check result of "unknown" that says why.
    """
    host, rehearsal = survey.found.hosts.get(node), survey.found.rehearsals.get(node)
    if host is None:
        return not_known("the node's host did not respond over SSH")
    if host.local_sql or not host.owns_data:
        return not_known("failoverd cannot query the server on its host")
    return rehearsal or unfinished("the node's host has not completed this test")


def settings_writable(survey: Survey, node: NodeName) -> Check | None:
    """The node's `postgresql.auto.conf` can be replaced. This is tested on a copy of the file."""
    rehearsal = rehearsal_of(survey, node)
    if isinstance(rehearsal, Check):
        return rehearsal
    if rehearsal.write_obstacle is None:
        return passes("failoverd can change the server's postgresql.auto.conf")
    message, fix = _write_problem(node, rehearsal, rehearsal.write_obstacle)
    if node == survey.primary:
        return warns(
            decisions.SETTINGS_UNWRITABLE,
            f"{message}: after a failover this node could not rejoin as a standby",
            fix,
        )
    return fails(
        f"{message}: this node could be neither promoted nor pointed at a new primary", fix
    )


def _write_problem(
    node: NodeName, rehearsal: NodeRehearsal, obstacle: WriteObstacle
) -> tuple[str, Fix]:
    """Return why postgresql.auto.conf cannot be replaced, and the fix."""
    directory = shell_word(rehearsal.data_dir)
    file = shell_word(f"{rehearsal.data_dir}/postgresql.auto.conf")
    cause, command, note = {
        WriteObstacle.UNREADABLE: (
            "is not readable", f"chown --reference={directory} {file} && chmod 600 {file}", ""
        ),
        WriteObstacle.IMMUTABLE: ("is immutable or append-only", f"chattr -i -a {file}", ""),
        WriteObstacle.MOUNTED: ("is a mount point", f"umount {file}",
            "save a copy of the file first, because unmounting it hides its contents"),
        WriteObstacle.FAILED: (
            f"cannot be replaced ({rehearsal.write_error or 'no reason was given'})",
            f"df {directory}; ls -ld {directory}",
            "the directory must be writable and have free space",
        ),
    }[obstacle]  # fmt: skip
    return f"the server's postgresql.auto.conf {cause}", as_root(node, command, note)


def allow_alter_system(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """Settings can be changed with ALTER SYSTEM, or else by replacing `postgresql.auto.conf`."""
    if server.settings.get("allow_alter_system", "on") == "on":
        return passes("settings can be changed with ALTER SYSTEM")
    rehearsal = rehearsal_of(survey, node)
    if isinstance(rehearsal, Check):
        return rehearsal
    if rehearsal.write_obstacle is None:
        return passes("allow_alter_system is off, but failoverd can replace postgresql.auto.conf")
    return fails(
        "allow_alter_system is off, and postgresql.auto.conf cannot be replaced: failoverd cannot"
        " point this node at a new primary",
        _write_problem(node, rehearsal, rehearsal.write_obstacle)[1],
    )


def server_start(survey: Survey, node: NodeName) -> Check | None:
    """The server would start again with its files as they are now.

    Its systemd unit must not limit the time for crash recovery.
    """
    rehearsal = rehearsal_of(survey, node)
    if isinstance(rehearsal, Check):
        return rehearsal
    host = survey.found.hosts[node]
    if host.mistake:
        return not_known("the server's configuration has an error")  # `configuration` reports it.
    problems: list[str] = []
    fixes: list[Fix] = []
    if rehearsal.start_problems:
        problems.append(f"a restart would fail: {'; '.join(rehearsal.start_problems)}")
        fixes.append(
            here("failoverd check", f"run this after you have corrected the problem on {node}")
        )
    if rehearsal.start_timeout and host.unit:
        problems.append(
            f"{host.unit} has TimeoutStartSec={rehearsal.start_timeout}: if crash recovery takes"
            " longer, systemd kills the server at every start"
        )
        folder = shell_word(f"/etc/systemd/system/{host.unit.removesuffix('.service')}.service.d")
        write = f"printf '[Service]\\nTimeoutStartSec=0\\n' > {folder}/failoverd-timeout.conf"
        fixes.append(as_root(node, f"mkdir -p {folder}; {write}; systemctl daemon-reload"))
    if problems:
        concern = decisions.WOULD_NOT_START if rehearsal.start_problems else decisions.START_TIMEOUT
        return warns(concern, "; ".join(problems), *fixes)
    if not rehearsal.start_tried:
        return not_known("a trial start of the postmaster gave no result")
    return passes("a trial start with the server's current files found no problem")


def replication_login(survey: Survey, node: NodeName) -> Check | None:
    """The standby can log in for streaming with its own credentials, now and after a failover.

    A failed login is a warning, or a failure if it would make commits on a new primary hang.
    """
    if node == survey.primary:
        return None
    trials = _trials(survey, node, LoginPurpose.RECONNECT, LoginPurpose.FOLLOW)
    if isinstance(trials, Check):
        return trials
    failed = [trial for trial in trials if trial.failed]
    if not failed and survey.found.rehearsals[node].is_unverified:
        return warns(
            decisions.UNVERIFIED_UPSTREAM,
            "this standby would give its password to any server at its upstream's address",
            here("failoverd setup", "this adds channel binding to its primary_conninfo"),
        )
    if not failed:
        return _passed(survey, node, trials, "for streaming with its own credentials")
    hanging = [
        trial.server
        for trial in failed
        if trial.server is not None and _commits_would_hang(survey, trial.server)
    ]
    groups: dict[tuple[str, str], list[LoginTrial]] = {}
    for trial in failed:
        groups.setdefault((trial.error, _consequence(survey, node, trial)), []).append(trial)
    message = "; ".join(
        f"this node cannot log in to {listed(_peer_name(survey, node, trial) for trial in group)}"
        f" with its primary_conninfo ({error}): {consequence}"
        for (error, consequence), group in groups.items()
    )
    fixes = _fixes(survey, node, failed)
    if node in survey.memory.maintenance:
        return passes(f"{message} (in maintenance)")
    if hanging:
        return fails(f"{message}; commits on {listed(hanging)} would then hang", *fixes)
    return warns(_concern(survey, node, failed), message, *fixes)


def _concern(survey: Survey, node: NodeName, failed: Sequence[LoginTrial]) -> Concern:
    if any(trial.purpose is LoginPurpose.RECONNECT for trial in failed):
        return decisions.CANNOT_RECONNECT
    can_follow = all(_can_follow(survey, node, trial.server) for trial in failed)
    return decisions.FOLLOWS_AS_ROLE if can_follow else decisions.CANNOT_FOLLOW


def _consequence(survey: Survey, node: NodeName, trial: LoginTrial) -> str:
    if trial.purpose is LoginPurpose.RECONNECT:
        return "the standby cannot reconnect if its replication connection ends"
    if _can_follow(survey, node, trial.server):
        return (
            "after a failover, failoverd would make the standby log in as the `replication` role"
            " instead (replication.user in failoverd's configuration)"
        )
    return "the standby could not follow that node after a failover"


def _can_follow(survey: Survey, node: NodeName, upstream: NodeName | None) -> bool:
    """Return whether a standby could log in to stream from `upstream` after a failover.

    That is assumed unless all of the test logins to that server have failed.
    """
    rehearsal = survey.found.rehearsals.get(node)
    streaming = (LoginPurpose.FOLLOW, LoginPurpose.STREAM_AS_ROLE)
    trials = [
        trial
        for trial in (() if rehearsal is None else rehearsal.logins or ())
        if trial.server == upstream and trial.purpose in streaming
    ]
    return not trials or not all(trial.failed for trial in trials)


def would_hang_without(survey: Survey, node: NodeName) -> list[NodeName]:
    """Return the standbys on which, as the primary, commits would hang if `node` did not follow."""
    candidates = (name for name in survey.standbys if not survey.policy.nodes[name].never)
    return [name for name in candidates if name != node and _commits_would_hang(survey, name, node)]


def _commits_would_hang(
    survey: Survey, candidate: NodeName, without: NodeName | None = None
) -> bool:
    """Return whether commits would hang if the standby `candidate` became the primary.

    They would if too few of its synchronous standbys could log in to it. The standby `without` is
    assumed not to follow.
    """
    server = survey.found.servers.get(candidate)
    policy = survey.policy
    needs_no_standby = policy.synchronous_managed and not policy.synchronous_strict
    has_keeper_instead = policy.keeper and policy.synchronous_count == 1
    if server is None or candidate == survey.primary or needs_no_standby or has_keeper_instead:
        return False
    others = [name for name in survey.standbys if name != candidate]
    if policy.synchronous_strict:  # The setting is written at the promotion.
        covered, count = others, policy.synchronous_count - policy.keeper
    elif required := parse_setting(server.settings.get("synchronous_standby_names", "")):
        covered, count = [name for name in others if required.covers(name)], required.count
    else:
        return False
    following = [n for n in covered if n != without and _can_follow(survey, n, candidate)]
    return len(following) < count <= len(covered)


def rejoin_login(survey: Survey, node: NodeName) -> Check | None:
    """The node can log in to every other one as the `replication` role, to stream and to rewind."""
    if not survey.policy.can_rejoin:
        return None
    trials = _trials(survey, node, LoginPurpose.STREAM_AS_ROLE, LoginPurpose.REWIND)
    if isinstance(trials, Check):
        return trials
    failed = [trial for trial in trials if trial.failed]
    if not failed and (tls := dict(survey.found.rehearsals[node].stricter_tls)):
        keys = listed(f"`{name}: {value}`" for name, value in tls.items())
        return warns(
            decisions.LESSER_REJOIN,
            f"this standby replicates with sslmode={tls['sslmode']}, but a node that rejoins would"
            " verify less",
            here("failoverd reload", f"first set {keys} in the `replication` section"),
        )
    if not failed:
        return _passed(
            survey, node, trials, "as the replication role, for streaming and for pg_rewind"
        )
    # If streaming fails, that is reported instead of pg_rewind's login to the same server.
    first: dict[NodeName | None, LoginTrial] = {}
    for trial in failed:
        first.setdefault(trial.server, trial)
    groups: dict[tuple[LoginPurpose, str, str], list[str]] = {}
    for trial in first.values():
        key = trial.purpose, trial.user, trial.error
        groups.setdefault(key, []).append(_peer_name(survey, node, trial))
    problems = (
        f"this node cannot use {listed(names)} as {user} for pg_rewind ({error}): a rejoin after a"
        " crash would need a new base backup"
        if purpose is LoginPurpose.REWIND
        else f"this node cannot log in to {listed(names)} as {user} for streaming ({error}): it"
        " could not rejoin as a standby after a change of roles"
        for (purpose, user, error), names in groups.items()
    )
    can_stream = all(trial.purpose is LoginPurpose.REWIND for trial in failed)
    concern = decisions.LESSER_REJOIN if can_stream else decisions.CANNOT_REJOIN
    return warns(concern, "; ".join(problems), *_fixes(survey, node, failed))


def _trials(survey: Survey, node: NodeName, *purposes: LoginPurpose) -> list[LoginTrial] | Check:
    """Return the results of a node's test logins for the given purposes.

    Logins that the node would never need are left out. If there are no results, return a check
    result of "unknown" that says why.
    """
    rehearsal = rehearsal_of(survey, node)
    if isinstance(rehearsal, Check):
        return rehearsal
    if rehearsal.logins is None:
        return unfinished("the node's host did not finish the trial logins in time")
    return [
        trial
        for trial in rehearsal.logins
        if trial.purpose in purposes and _is_needed(survey, node, trial)
    ]


def _is_needed(survey: Survey, node: NodeName, trial: LoginTrial) -> bool:
    """Return whether the result of a node's test login to another server is worth reporting.

    It is if the node may really have to make that login, and the other server is up and not fenced.
    """
    server = _server_of(survey, node, trial)
    if server is None or server not in survey.found.servers or server in survey.fenced:
        return False
    if trial.outcome is LoginOutcome.UNREACHABLE and survey.view.server(server) is None:
        return False  # That server has stopped since its own readiness probe.
    if trial.purpose is LoginPurpose.RECONNECT:
        return True
    if server == survey.primary:
        # A standby is pointed at the current primary only if it loses a cascading upstream.
        return trial.purpose is not LoginPurpose.FOLLOW or node in survey.memory.upstreams
    return not survey.policy.nodes[server].never


def _server_of(survey: Survey, node: NodeName, trial: LoginTrial) -> NodeName | None:
    return trial.server or survey.memory.upstreams.get(node) or survey.primary


def _peer_name(survey: Survey, node: NodeName, trial: LoginTrial) -> str:
    return _server_of(survey, node, trial) or "its upstream"


def _passed(survey: Survey, node: NodeName, trials: Sequence[LoginTrial], how: str) -> Check:
    if not trials:
        return not_known("failoverd could not test a login from this node to another server")
    for trial in trials:
        if trial.outcome is LoginOutcome.BUSY:
            peer = _peer_name(survey, node, trial)
            return not_known(f"{peer} had no free connection, or was shutting down")
    names = sorted({_peer_name(survey, node, trial) for trial in trials})
    return passes(f"this node logged in to {listed(names)} {how}")


def _fixes(survey: Survey, node: NodeName, failed: Iterable[LoginTrial]) -> Iterator[Fix]:
    yield from dict.fromkeys(_fix(survey, node, trial) for trial in failed)


_NOT_FILTERED = ("Connection refused", "Network is unreachable", "could not translate host name")
"""The errors of libpq that firewalld does not cause. It causes "No route to host", or a timeout."""


def _fix(survey: Survey, node: NodeName, trial: LoginTrial) -> Fix:
    server, primary = _peer_name(survey, node, trial), survey.primary or "the primary"
    is_own = trial.purpose in (LoginPurpose.RECONNECT, LoginPurpose.FOLLOW)
    if survey.policy.is_virtual_ip(trial.seen_from):
        return restore_address_order(node)
    if trial.outcome is LoginOutcome.NO_RULE and trial.seen_from:
        database = "postgres" if is_own else trial.database
        rule = hba_rule(database, trial.user or "postgres", trial.seen_from, replication=True)
        if is_own:
            rule = rule.replace(',"postgres"', "", 1)
        return add_access_rule(server, rule)
    peer = _server_of(survey, node, trial)
    is_unreachable = trial.outcome is LoginOutcome.UNREACHABLE
    is_filtered = is_unreachable and not any(words in trial.error for words in _NOT_FILTERED)
    if peer and is_filtered and survey.has_firewalld(peer):
        return open_port(peer, survey.policy.nodes[peer].port)
    if trial.outcome in (LoginOutcome.UNREACHABLE, LoginOutcome.OTHER_CLUSTER):
        return here(
            f"let {node} reach PostgreSQL on {server}",
            f"check the firewall, listen_addresses, and replication_host of {server}",
        )
    if fix := _password_fix(survey, node, trial):
        return fix
    if is_own:
        return as_postgres(
            node,
            psql("show primary_conninfo"),
            "correct the password or certificates in primary_conninfo; a line in .pgpass must"
            " match every node",
        )
    return here(
        f"failoverd grants --replication {shell_word(trial.user)}",
        f"run the GRANT statements that this prints on {primary}, in the database {trial.database}"
        if trial.outcome is LoginOutcome.NO_PRIVILEGE
        else "this prints the role's definition; its password and certificates must match the"
        " `replication` section",
    )


def _password_fix(survey: Survey, node: NodeName, trial: LoginTrial) -> Fix | None:
    """Return the fix for a refused login with a copy of the `replication` role's password.

    The login with failoverd's own file shows whether that file or only the copy is out of date.
    """
    logins = survey.found.rehearsals[node].logins or ()
    server = _server_of(survey, node, trial)
    role_login = next(
        (t for t in logins if t.purpose is LoginPurpose.STREAM_AS_ROLE and t.server == server), None
    )
    is_refused = trial.outcome is LoginOutcome.REFUSED and trial.has_stored_password
    if not is_refused or role_login is None or role_login.user != trial.user:
        return None
    if role_login.outcome is LoginOutcome.OK:
        is_own = trial.purpose in (LoginPurpose.RECONNECT, LoginPurpose.FOLLOW)
        note = f"this gives {node} the current password of {trial.user}"
        return here("failoverd setup", note) if is_own else None
    return as_postgres(
        survey.primary or "the primary",
        psql(f'\\password "{trial.user}"'),
        "enter the password of failoverd's `replication` section; or correct that section's"
        " password or certificates",
    )


ROWS: tuple[Row, ...] = (
    OfServer(allow_alter_system),
    *map(OfNode, (settings_writable, server_start, replication_login, rejoin_login)),
)

NAMES = frozenset(row.judge.__name__ for row in ROWS)
OF_OTHER_ROLE = frozenset({"other_role", "archiver", "certificate"})
"""Further checks that use rehearsals."""
