"""Checks that failoverd can reach each node and act on it: SQL, SSH and sudo."""

import re

from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.diagnosis.starting_standby import start_obstacle
from failoverd.core.facts.cluster import (
    BECOME,
    CANNOT_FORK,
    HOST_KEY,
    HOST_PROGRAM,
    LOCK_NOT_AVAILABLE,
    NO_DATA_DIR,
    NO_HOST_KEY,
    NO_HOST_PROGRAM,
    Guard,
    Look,
    Outcome,
)
from failoverd.core.facts.encryption import UNPROVEN
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import RejoinChoice
from failoverd.core.readiness import decisions
from failoverd.core.readiness.certificate_checks import certificate
from failoverd.core.readiness.fixes import (
    Fix,
    add_access_rule,
    allow_become,
    allow_sudo_without_terminal,
    allow_systemctl,
    as_postgres,
    as_root,
    authorize_key,
    here,
    pg_ctl,
    psql,
    start_server,
)
from failoverd.core.readiness.host_checks import STARTING_OR_STOPPING, clock, unit_of
from failoverd.core.readiness.identity_checks import identity, installation, node_address
from failoverd.core.readiness.neighbors import open_port
from failoverd.core.readiness.survey import (
    Check,
    HostReadiness,
    OfHost,
    OfNode,
    OfServer,
    Row,
    Survey,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.text import hba_rule, shell_word

SLOW_LOGIN_S = 0.25
OURS = here("fix this on failoverd's own host: the node was never contacted")

_OUTCOME_PHRASES = {
    Outcome.TOO_MANY_CONNECTIONS: "has no free connection for failoverd",
    Outcome.STARTING_UP: "is starting up",
    Outcome.SHUTTING_DOWN: "is shutting down",
    Outcome.MISCONFIGURED: "rejects failoverd's login",
    Outcome.REJECTED: "returns an error",
    Outcome.FAILING: "returns a severe error",
    Outcome.REFUSED: "refuses connections",
    Outcome.LOST: "closed the connection",
    Outcome.TIMED_OUT: "timed out",
    Outcome.HOST_UNREACHABLE: "is unreachable",
    Outcome.OUR_FAULT: "could not be contacted",
}


def _describe_failure(service: str, look: Look) -> str:
    message = f"{service} {_OUTCOME_PHRASES.get(look.outcome, 'gave no clear response')}"
    return f"{message}: {look.detail}" if look.detail else message


def sql(survey: Survey, node: NodeName) -> Check | None:
    """The monitoring role can connect to the server and run queries."""
    look = survey.server_look(node)
    if look.ok:
        return passes("PostgreSQL is responding")
    if survey.view.server(node) is None and (
        other := other_cluster_at(survey.memory, survey.view.report(node))
    ):
        return _holds_other_cluster(survey, node, other)
    is_left_alone = node != survey.primary and node not in survey.rebuilding
    if survey.view.report(node).lacks_data_directory and is_left_alone:
        problem = f"this node has {survey.view.report(node).host.look.detail}"
        return fails(survey.failed_rebuilds.get(node, problem), _missing_data_fix(node))
    if node in survey.fenced:
        return _fenced_node_result(survey, node)
    if _is_unresponsive(survey, node):
        return not_known("neither SQL nor SSH is responding")
    message = _describe_failure("PostgreSQL", look)
    if look.outcome is Outcome.NOT_TRIED:
        return not_known("SQL has not been probed yet")
    if look.outcome is Outcome.OUR_FAULT:
        return fails(message, OURS)
    return _failed_query(survey, node, look, message)


def _failed_query(survey: Survey, node: NodeName, look: Look, message: str) -> Check:
    report = survey.view.report(node)
    has_source = survey.primary is not None and survey.view.report(survey.primary).writable
    if has_source and (obstacle := start_obstacle(report, survey.memory.installations.get(node))):
        return fails(f"this standby {obstacle.problem}", here(obstacle.command, obstacle.condition))
    quote = "" if report.host.facts is None else report.host.facts.log_quote
    if not survey.to_do and _would_start_as_rival(survey, node):
        fix = here("failoverd status", "do not start this node: it was promoted")
        return fails(message + quote, fix)
    return fails(message + quote, _sql_fix(survey, node, look))


def _missing_data_fix(node: NodeName) -> Fix:
    note = "only if the data is lost; otherwise mount it, or start the server if it was moved"
    return here(f"failoverd rebuild {shell_word(node)}", note)


def _holds_other_cluster(survey: Survey, node: NodeName, identifier: str) -> Check:
    restore = f"restore the data directory of {node}, or copy the primary with pg_basebackup"
    fix = survey.to_do if node == survey.primary and survey.to_do else restore
    return fails(
        f"this node's data directory belongs to another cluster (system identifier {identifier})",
        here(fix),
    )


def _fenced_node_result(survey: Survey, node: NodeName) -> Check:
    """Return the check result for a fenced node, with advice on how to bring it back safely."""
    if node == survey.primary:
        return fails(
            "a failover away from this node is in progress: do not start it manually",
            here(
                survey.to_do
                or "leave it stopped: failoverd will start it again, as a standby or as the primary"
            ),
        )
    if node in survey.rebuilding:
        return fails(
            "this node is being rebuilt",
            here("no action is needed while the copy is making progress"),
        )
    if node in survey.rejoining:
        return fails("this node is rejoining", here("no action is needed"))
    if node in survey.failed_rebuilds:
        fix = here(
            f"failoverd rebuild {shell_word(node)}", "run this after you have fixed the cause"
        )
        return fails(survey.failed_rebuilds[node], fix)
    if node in survey.failed_rejoins:
        outlook = "keeps trying slowly" if node in survey.retried else "has stopped trying"
        command = "rebuild" if node in survey.held_back else "rejoin"
        return fails(
            f"this node could not rejoin, and failoverd {outlook}: {survey.failed_rejoins[node]}",
            here(f"failoverd {command} {shell_word(node)}", "run this after fixing the cause"),
        )
    automatic = survey.policy.rejoin is RejoinChoice.AUTO and survey.policy.can_rejoin
    automatic = automatic and node not in survey.memory.forked
    automatic = automatic and (
        node in survey.retried or node not in survey.memory.unaccounted_nodes
    )
    when = "automatically" if automatic else "when you request it"
    once = "" if survey.view.report(node).host.look.ok else "once its host is back; "
    why = "; this command only skips the wait" if automatic else ""
    return fails(
        f"this old primary is not a standby yet: it rejoins {when}",
        here(f"failoverd rejoin {shell_word(node)}", f"{once}never start this node manually{why}"),
    )


_SILENT = frozenset({Outcome.TIMED_OUT, Outcome.HOST_UNREACHABLE})


def _is_unresponsive(survey: Survey, node: NodeName) -> bool:
    looks = survey.server_look(node), survey.host_look(node)
    return all(look.outcome in _SILENT for look in looks)


_NO_ENTRY = re.compile(
    r"(?:no pg_hba\.conf entry|pg_hba\.conf rejects connection)"
    r' for host "([^"]+)", user "([^"]+)", database "([^"]+)"'
)


def _would_start_as_rival(survey: Survey, node: NodeName) -> bool:
    """Return whether the node is stopped after a promotion that failoverd has not followed."""
    facts, memory = survey.view.report(node).host.facts, survey.memory
    if facts is None or facts.processes or survey.primary in (None, node):
        return False
    is_later = facts.control_timeline > memory.timeline or node in memory.promoted_nodes
    return is_later and facts.guard is Guard.NONE


def _start_or_stop_fix(survey: Survey, node: NodeName) -> Fix:
    """Choose a fix for a server that refuses connections while it starts or shuts down."""
    report = survey.view.report(node)
    if report.is_shutting_down and node == survey.primary and survey.by_hand:
        return here(survey.by_hand, "this ends its sessions and replaces the primary now")
    if report.is_shutting_down and report.server and report.server.application_sessions:
        stop = pg_ctl(survey.found.run_by.get(node, {}), "stop", "-m", "fast")
        return as_postgres(node, stop, "this ends the sessions that the shutdown is waiting for")
    return as_postgres(
        node,
        "ps -o pid,etime,args -u postgres",
        "this shows which WAL file is being replayed, or what delays the shutdown",
    )


def _is_behind_firewalld(survey: Survey, node: NodeName, look: Look) -> bool:
    """Return whether firewalld explains a failed probe.

    It rejects with an ICMP error, but Linux sends only one per second, so a probe may also time
    out. Unlike a hung server, this one then answers over its Unix socket.
    """
    if not survey.has_firewalld(node):
        return False
    host = survey.found.hosts[node]
    answers_locally = host.owns_data and not host.local_sql and not host.timed_out
    return look.outcome is Outcome.HOST_UNREACHABLE or (
        look.outcome is Outcome.TIMED_OUT and answers_locally
    )


def _grants_fix(survey: Survey, node: NodeName) -> Fix:
    primary = survey.primary
    is_lost = primary is None or _is_unresponsive(survey, primary)
    return here(
        "failoverd grants --password-file /etc/failoverd/password",
        f"run the SQL that this prints in psql on {'the next primary' if is_lost else primary};"
        f" also check the sql section and pg_hba.conf on {node}",
    )


def _proof_fix(node: NodeName) -> Fix:
    return here(
        "failoverd setup",
        f"this gives {node} TLS and rules with SCRAM; if it has both, another server may be"
        " answering at its address",
    )


def _sql_fix(survey: Survey, node: NodeName, look: Look) -> Fix:
    """Choose a fix for a failed SQL probe, based on the server's response, if any."""
    refused = _NO_ENTRY.search(look.detail)
    if refused is not None:
        address, user, database = refused.groups()
        return add_access_rule(node, hba_rule(database, user, address))
    if look.code == CANNOT_FORK:
        return as_root(
            node,
            'free -m; pgrep -c -u postgres; prlimit --nproc -p "$(pgrep -o -x postgres)"',
            "free some memory, or raise the process limit (TasksMax and LimitNPROC in PostgreSQL's"
            " unit)",
        )
    if look.outcome is Outcome.FAILING:
        listing = 'ls -ld "$PGDATA" "$PGDATA"/global; df -h "$PGDATA"'
        return as_postgres(node, listing, "repair its disk, or the owner and mode of its files")
    if look.outcome is Outcome.MISCONFIGURED:
        return _proof_fix(node) if look.code == UNPROVEN else _grants_fix(survey, node)
    if _is_behind_firewalld(survey, node, look):
        return open_port(node, survey.policy.nodes[node].port)
    if look.code == LOCK_NOT_AVAILABLE or survey.view.report(node).logins_wait:
        return here("failoverd status", "a session on the primary has locked a system catalog")
    if survey.to_do:
        return here(survey.to_do)  # This takes precedence, and may start the server.
    # In the following cases the server is running, so starting it would not help.
    if look.outcome is Outcome.TOO_MANY_CONNECTIONS:
        return as_postgres(
            node, psql(SESSIONS), "terminate some sessions, or raise max_connections"
        )
    if look.outcome in STARTING_OR_STOPPING:
        return _start_or_stop_fix(survey, node)
    if look.outcome is Outcome.TIMED_OUT and survey.view.report(node).is_slow:
        return _find_load(node)
    if look.outcome in (Outcome.TIMED_OUT, Outcome.REJECTED):
        processes = "ps -o pid,stat,wchan:20,args -u postgres"
        return as_postgres(
            node, processes, "process state D means waiting for disk, and T means suspended"
        )
    manager = survey.memory.other_managers.get(node, "")
    if manager not in ("", "repmgrd"):
        return as_root(node, f"systemctl start {unit_of(manager)}", "which starts PostgreSQL")
    configured, host = survey.policy.nodes[node], survey.found.hosts.get(node)
    note = f"PostgreSQL must listen on {configured.host}:{configured.port}"
    if node == survey.primary and survey.by_hand:
        note += f"; or replace the primary: {survey.by_hand}"
    return start_server(
        node, survey.found.run_by.get(node, {}), "" if host is None else host.unit, note
    )


def _find_load(node: NodeName) -> Fix:
    return as_root(node, "top -b -n 1", "PostgreSQL is slow too, so look for overload")


SESSIONS = "select usename, state, count(*) from pg_stat_activity group by 1, 2 order by 3 desc"


def ssh_host_key(survey: Survey, node: NodeName) -> Check | None:
    """The SSH host key matches the one in `known_hosts`."""
    look = survey.host_look(node)
    accept = here(
        f"failoverd accept {shell_word(node)}", "this shows the host key before accepting it"
    )
    if look.code == NO_HOST_KEY:
        return fails("known_hosts has no SSH host key for the node's current address", accept)
    if look.code == HOST_KEY:
        return fails(
            "the node's SSH host key does not match known_hosts, so this may be a different host"
            f" ({look.detail or 'the entry for its address'})",
            accept,
        )
    return passes("the node's SSH host key matches") if look.ok else _NO_LOGIN


_NO_LOGIN = not_known("failoverd could not log in over SSH")


def ssh_login(survey: Survey, node: NodeName) -> Check | None:
    """The SSH login works, and failoverd's program can run on the host."""
    look = survey.host_look(node)
    if look.ok:
        return passes("SSH works")
    if look.code in (HOST_KEY, NO_HOST_KEY, BECOME) or look.outcome is Outcome.NOT_TRIED:
        return _NO_LOGIN
    if _is_unresponsive(survey, node):
        return fails(
            "neither SQL nor SSH is responding: the host is down or unreachable from here",
            here(
                f"ping {shell_word(survey.policy.nodes[node].host)}",
                "then check the host's console",
            ),
        )
    if look.code == HOST_PROGRAM:
        name = shell_word(node)
        reason = f" ({look.detail})" if look.detail else ""
        return fails(
            f"the host program did not accept the request{reason}: it"
            " may have been generated for another server or other settings",
            here(
                "failoverd setup",
                "this reinstalls the host program; to print it instead: failoverd host-program"
                f" {name}",
            ),
        )
    if look.code == NO_HOST_PROGRAM:
        return fails(
            "the SSH login works, but the host program or a command that starts it was not found",
            here("failoverd setup", "this reinstalls the host program"),
        )
    if look.code == NO_DATA_DIR:
        return _without_data_directory(survey, node, f"SSH works, but the host has {look.detail}")
    message = _describe_failure("SSH", look)
    if node in survey.rebuilding and look.outcome is Outcome.REJECTED:
        return not_known(message)  # Its data directory is incomplete until the copy has ended.
    if look.outcome is Outcome.OUR_FAULT:
        return fails(message, OURS)
    return fails(message, _login_fix(survey, node, look))


def _without_data_directory(survey: Survey, node: NodeName, message: str) -> Check:
    was_found = survey.view.report(node).lacks_data_directory and node in survey.memory.calibrations
    is_elsewhere = node in survey.rebuilding or node in survey.memory.moved
    if is_elsewhere or (was_found and node != survey.primary):
        return not_known(message)  # The sql or installation check has the fix.
    if was_found:
        return fails(message, here("failoverd status", "or mount it, if the data still exists"))
    return fails(message, _set_paths(node))


def _set_paths(node: NodeName) -> Fix:
    return here(f"set postgres.data_dir and postgres.bin_dir of {node} to the actual paths")


def _login_fix(survey: Survey, node: NodeName, look: Look) -> Fix:
    """Choose a fix for a failed SSH probe, based on the host's response, if any."""
    host, login = survey.policy.nodes[node].host, survey.found.logins.get(node)
    if look.outcome is Outcome.REJECTED:
        return _set_paths(node)
    if look.outcome is Outcome.TIMED_OUT and survey.view.report(node).is_slow:
        return _find_load(node)
    if look.outcome is not Outcome.MISCONFIGURED:
        note = f"failoverd must be able to reach sshd on {host}"
        if look.outcome is Outcome.TIMED_OUT:
            note = f"if sshd is running, look for overload, or for a firewall in front of {host}"
        if look.outcome is Outcome.LOST:
            note = (
                "if sshd is running, see its log: a scheduled shutdown forbids logins, and failed"
                " logins can get failoverd's address rejected"
            )
        return as_root(node, "systemctl start ssh || systemctl start sshd", note)
    if login is None or not login.public_key:
        return here(
            "failoverd setup", "this creates the key in ssh.key_file and authorizes it on the hosts"
        )
    return authorize_key(node, login.user, login.public_key)


_NEEDS_TERMINAL = "must have a tty"
"""Part of the error that sudo prints if `Defaults requiretty` is set.

A sudo rule that allows the command does not help with this error.
"""


def sudo(survey: Survey, node: NodeName) -> Check | None:
    """Commands over SSH run as the data directory's owner, who may stop the systemd unit."""
    look, host = survey.host_look(node), survey.found.hosts.get(node)
    if look.code == BECOME:
        user = survey.found.logins[node].user if node in survey.found.logins else "SSH_USER"
        return fails(
            "failoverd cannot switch to the owner of the data directory, because the"
            f" postgres.become command was refused: {look.detail}",
            allow_sudo_without_terminal(node, user)
            if _NEEDS_TERMINAL in look.detail
            else allow_become(node, user),
        )
    if host is None:
        return _NO_LOGIN
    if not host.owns_data:
        return fails(
            f"failoverd logs in as {host.user}, who does not own the data directory: it could not"
            " stop PostgreSQL in a failover",
            here(
                "postgres: {become: [sudo, -n, -u, postgres]}",
                "or set ssh.user to the owner of the data directory",
            ),
        )
    if _NEEDS_TERMINAL in host.sudo_error:
        return warns(
            decisions.NO_SYSTEMCTL,
            f"sudo requires a terminal (requiretty), so {host.user} cannot stop {host.unit} with"
            " systemctl and failoverd would have to kill its processes",
            allow_sudo_without_terminal(node, host.user),
        )
    if host.sudo is False:
        return warns(
            decisions.NO_SYSTEMCTL,
            f"{host.user} cannot stop {host.unit} with systemctl, so failoverd would have to kill"
            " its processes",
            allow_systemctl(node, host.user, host.unit),
        )
    return passes("failoverd's SSH user can stop PostgreSQL")


def login_shell(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """An SSH command adds at most 250 ms of overhead. Every step of a failover pays this cost."""
    took = f"{host.login_s * 1000:.0f} ms"
    if host.login_s <= SLOW_LOGIN_S:
        return passes(f"a command over SSH takes {took}")
    if survey.view.report(node).is_slow:
        problem = f"a command over SSH takes {took}, which every step of a failover pays"
        return warns(decisions.SLOW_LOGIN, problem, _find_load(node))
    return warns(
        decisions.SLOW_LOGIN,
        f"the network and login shell add {took} to every step of a failover",
        as_root(
            node,
            f"chsh -s /bin/sh {shell_word(host.user)}",
            "unless the host is overloaded; or keep the login shell's rc files short; if sudo is"
            " slow, add the host's name to its /etc/hosts",
        ),
    )


REACH_ROWS: tuple[Row, ...] = (
    *map(OfNode, (sql, ssh_host_key, ssh_login, sudo, identity, installation)),
    OfServer(node_address),
    *map(OfHost, (login_shell, clock)),
    OfServer(certificate),
)  # fmt: skip
