"""Checks of each database host: reachability, identity, programs, disks and permissions."""

from __future__ import annotations

import re

from failoverd.core.facts.cluster import BECOME, HOST_KEY, HOST_PROGRAM, Look, NodeName, Outcome
from failoverd.core.policy import Mode, Policy, RejoinChoice
from failoverd.core.readiness.fixes import (
    RELOAD,
    Fix,
    as_postgres,
    as_root,
    here,
    psql,
    start_server,
)
from failoverd.core.readiness.survey import (
    Check,
    HostReadiness,
    OfHost,
    OfNode,
    OfServer,
    Row,
    ServerReadiness,
    Survey,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.text import hba_rule, shell_word, size, span

LEAST_WAL, LITTLE_WAL = 128 << 20, 1 << 30
NEEDED = ("pg_ctl", "pg_controldata", "pg_isready", "psql")
SALVAGING = ("pg_waldump",)
REJOINING = ("pg_rewind", "pg_basebackup")
_MAJOR = re.compile(r"\(PostgreSQL\)\s+(\d+)")


def server_tools(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The PostgreSQL programs are installed and match the server's major version.

    Salvage needs `pg_waldump`.
    """
    for tool in _wanted(survey.policy):
        told = host.tools.get(tool, "")
        found = _MAJOR.search(told)
        if not told:
            said = f"{tool} is not installed, or not in postgres.bin_dir"
        elif found is None or int(found[1]) != host.major:
            said = f"its data directory is of PostgreSQL {host.major}, and its {told} is not"
        else:
            continue
        if tool in REJOINING:
            said = f"{said}: after a failover it could not be made a standby again"
            return warns(said, _install(node, host.major))
        return fails(said, _install(node, host.major))
    return passes(f"the programs of PostgreSQL {host.major} are there")


def _wanted(policy: Policy) -> tuple[str, ...]:
    salvaging = SALVAGING if policy.salvage else ()
    return (*NEEDED, *salvaging, *(REJOINING if policy.can_rejoin else ()))


def _install(node: NodeName, major: int) -> Fix:
    note = f"dnf: postgresql{major}-server; and set postgres.bin_dir to its bin directory"
    return as_root(node, f"apt-get install postgresql-{major}", note)


def local_sql(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The owner of the data directory can connect over the Unix socket."""
    if not host.local_sql:
        return passes("the owner of its data directory may use SQL over the Unix socket")
    if node not in survey.found.servers:
        # A server that is starting or stopping refuses all connections. The sql check reports that.
        return not_known(f"SQL did not answer, here as there: {host.local_sql}")
    return fails(
        "the owner of its data directory can't log in over the Unix socket, which a failover"
        f" needs: {host.local_sql}",
        as_postgres(
            node,
            "sed -i '1i local all postgres peer' \"$PGDATA/pg_hba.conf\" && pg_ctl reload",
            "and see postgres.socket_dir, postgres.superuser",
        ),
    )


def epoch_kept(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The host can store the number of the latest failover outside the data directory."""
    if not host.epoch_kept:
        return passes("failoverd can write to its own directory there")
    return fails(
        "failoverd can't write to its own directory there, and without that does nothing to this"
        f" node: {host.epoch_kept}",
        as_root(
            node,
            f"install -d -o {host.user} -m 700 ~{host.user}/.failoverd",
            "or set postgres.host_state_dir",
        ),
    )


def configuration(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The server's configuration files have no errors that prevent a reload or restart."""
    if not host.mistake:
        return passes("its configuration files have no mistake")
    file, _, line = host.mistake_at.rpartition(":")
    return fails(
        "a mistake in its configuration: it ignores every reload, and would not start again:"
        f" {host.mistake} ({host.mistake_at})",
        as_postgres(
            node, f"sed -i '{line}s/^/# /' {shell_word(file)} && pg_ctl reload", "or mend it"
        ),
    )


def extensions(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """Each node has the files of every extension in use."""
    if not host.missing_extensions:
        return passes("it has the files of every extension that is in use")
    missing = ", ".join(host.missing_extensions)
    return fails(
        f"extensions that are in use are not installed there ({missing}): what uses them would fail"
        " once it is the primary",
        as_root(node, "dpkg --get-selections 'postgresql*'", "and install what the primary has"),
    )


def readable_files(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The server can read every file in its data directory."""
    if not host.unreadable:
        return passes("the server may read every file in its data directory")
    files = " ".join(map(shell_word, host.unreadable))
    return warns(
        f"the server can't read {files}, so nothing can be copied from it: with it as the primary,"
        " backups fail, and an old primary may not come back",
        as_root(node, f"chown postgres {files}", "or move it to another directory"),
    )


def disk_space(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """1 GB is free for WAL (fails below 128 MB), and there is room for a new base backup."""
    free = host.wal_free_bytes
    grow = here(f"enlarge the file system of pg_wal on {node}, or drop what holds WAL back")
    if free is not None and free < LEAST_WAL:
        return fails(f"{_LITTLE.format(size(free))}", grow)
    if free is not None and free < LITTLE_WAL:
        return warns(f"{_LITTLE.format(size(free))}", grow)
    primary = None if survey.primary is None else survey.found.servers.get(survey.primary)
    data = None if primary is None else primary.databases_bytes
    room = host.data_free_bytes
    if survey.policy.can_rejoin and data is not None and room is not None and room < data:
        return warns(
            f"{size(room)} are free, and the databases have {size(data)}: if it had to be copied"
            " anew after a failover, there would be no room for that",
            here(f"enlarge the file system of the data directory on {node}"),
        )
    return passes(f"{size(free)} are free for WAL") if free is not None else None


_LITTLE = "only {} are free for WAL; PostgreSQL stops when nothing is left"


def unit_restart(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The systemd unit exists and does not restart the server automatically."""
    if not host.unit:
        return None
    if not host.unit_loaded:
        return fails(
            f"systemd knows no unit {host.unit}: failoverd could not stop PostgreSQL for good",
            as_root(node, "systemctl list-units 'postgresql*'", "and set postgres.service to it"),
        )
    if host.restart in ("", "no"):
        return passes(f"systemd does not start {host.unit} again once it was stopped")
    folder = shell_word(f"/etc/systemd/system/{host.unit.removesuffix('.service')}.service.d")
    return warns(
        f"{host.unit} has Restart={host.restart}: in a failover systemd starts it again, though"
        " read-only, and that takes time",
        as_root(
            node,
            f"mkdir -p {folder}; printf '[Service]\\nRestart=no\\n' > {folder}/failoverd.conf;"
            " systemctl daemon-reload",
        ),
    )


def host_program(_: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The installed host program, if any, is from this release."""
    if not host.program_outdated:
        return passes("failoverd's program on its host is of this release")
    name = shell_word(node)
    return warns(
        "failoverd's program on its host is of another release: it works, but lacks what is new",
        here(f"failoverd host-program {name} > failoverd-host.{name}", "and install it there"),
    )


def other_manager(survey: Survey, node: NodeName) -> Check | None:
    """No Patroni, repmgrd, Pacemaker, pg_auto_failover or stolon manages the server."""
    found = survey.memory.other_managers.get(node, "")
    if not found:
        return passes("no other program manages failovers there")
    if survey.policy.mode is Mode.OBSERVE:
        return passes(f"{found} runs there, and failoverd only observes")
    return fails(
        f"{found} runs there, and may fail over this server, too: they would work against each"
        " other",
        here(f"postgres: {{unrelated_managers: [{found}]}}", "where it has nothing to do with it"),
        as_root(
            node,
            f"systemctl disable --now {_unit_of(found)}",
            "or failover.mode: observe",
        ),
    )


def _unit_of(manager: str) -> str:
    units = {"pacemakerd": "pacemaker", "pg_autoctl": "pgautofailover"}
    return shell_word(units.get(manager, manager))


def own_unit(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The configured systemd unit runs only this server."""
    if not host.shared_unit:
        return passes("its systemd unit runs no other server") if host.unit else None
    own = host.own_unit or "that of this server alone"
    return fails(
        f"{host.shared_unit} runs other servers, too, which would be stopped with this one in a"
        f" failover; its own unit is {own}",
        here(f"set postgres.service of {node} to {own}"),
    )


def shared_memory(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The server keeps its shared memory when its owner logs out."""
    if not host.loses_memory_of:
        return passes("it keeps its shared memory when its owner logs out")
    owner = host.loses_memory_of
    return warns(
        f"systemd removes its shared memory when {owner} logs out for the last time (RemoveIPC),"
        " and PostgreSQL then refuses new sessions; failoverd keeps a login open to prevent that",
        as_root(node, f"loginctl enable-linger {shell_word(owner)}"),
    )


HOST_ROWS: tuple[Row, ...] = (
    *map(OfHost, (server_tools, local_sql, epoch_kept, configuration, extensions, readable_files,
                  disk_space, unit_restart, host_program)),
    OfNode(other_manager),
    *map(OfHost, (own_unit, shared_memory)),
)  # fmt: skip

SLOW_LOGIN_S = 0.25
DAY_S = 86400.0
CERTIFICATE_WARN_S, CERTIFICATE_FAIL_S = 14 * DAY_S, 2 * DAY_S
CLOCK_S = 2.0
OURS = here("put that right on failoverd's own machine: the node was not even asked")

_ANSWERS = {
    Outcome.TOO_MANY_CONNECTIONS: "has no connection left for failoverd",
    Outcome.STARTING_UP: "is starting up",
    Outcome.SHUTTING_DOWN: "is shutting down",
    Outcome.MISCONFIGURED: "does not let failoverd in",
    Outcome.REJECTED: "answers with an error",
    Outcome.FAILING: "answers with a grave error",
    Outcome.REFUSED: "refuses connections",
    Outcome.LOST: "closed the connection",
    Outcome.TIMED_OUT: "does not answer in time",
    Outcome.HOST_UNREACHABLE: "can't be reached",
    Outcome.OUR_FAULT: "could not be asked",
}


def _answer(who: str, look: Look) -> str:
    said = f"{who} {_ANSWERS.get(look.outcome, 'gave no clear answer')}"
    return f"{said}: {look.detail}" if look.detail else said


def sql(survey: Survey, node: NodeName) -> Check | None:
    """The monitoring role can connect to the server and run queries."""
    look = survey.server_look(node)
    if look.ok:
        return passes("PostgreSQL answers")
    if node in survey.fenced:
        return _fenced(survey, node)
    if _silent(survey, node):
        return not_known("neither SQL nor SSH answers")
    said = _answer("PostgreSQL", look)
    if look.outcome is Outcome.NOT_TRIED:
        return not_known("SQL was not asked yet")
    if look.outcome is Outcome.OUR_FAULT:
        return fails(said, OURS)
    return fails(said, _sql_fix(survey, node, look))


def _fenced(survey: Survey, node: NodeName) -> Check:
    """Report a fenced node, and what to do instead of starting it manually."""
    if node == survey.primary:
        return fails(
            "a failover from it is under way: don't start it by hand",
            here(survey.to_do or "failoverd status --watch"),
        )
    by_itself = survey.policy.rejoin is RejoinChoice.AUTO and survey.policy.can_rejoin
    when = "by itself after a while" if by_itself else "when you say so"
    return fails(
        f"failoverd has stopped this old primary: it comes back as a standby {when}",
        here(f"failoverd rejoin {shell_word(node)}", "never start it by hand"),
    )


_SILENT = frozenset({Outcome.TIMED_OUT, Outcome.HOST_UNREACHABLE})


def _silent(survey: Survey, node: NodeName) -> bool:
    looks = survey.server_look(node), survey.host_look(node)
    return all(look.outcome in _SILENT for look in looks)


_NO_ENTRY = re.compile(
    r'no pg_hba\.conf entry for host "([^"]+)", user "([^"]+)", database "([^"]+)"'
)


def _sql_fix(survey: Survey, node: NodeName, look: Look) -> Fix:
    """Choose a fix for a failed SQL probe, based on the server's response, if any."""
    refused = _NO_ENTRY.search(look.detail)
    if refused is not None:
        address, user, database = refused.groups()
        rule = hba_rule(database, user, address)
        file = "\"$(psql -Atc 'show hba_file')\""
        return as_postgres(node, f"echo {shell_word(rule)} >> {file} && {psql(RELOAD)}")
    if look.outcome is Outcome.MISCONFIGURED:
        primary = survey.primary or "the primary"
        return here(
            "failoverd grants --password-file /etc/failoverd/password",
            f"and what it prints, into psql on {primary}; see also the section sql, and pg_hba.conf"
            f" of {node}",
        )
    if survey.to_do:
        return here(survey.to_do)  # which comes first, and may start it
    # In the following cases the server is running, so starting it would not help.
    if look.outcome is Outcome.TOO_MANY_CONNECTIONS:
        return as_postgres(node, psql(SESSIONS), "end some, or raise max_connections")
    if look.outcome in (Outcome.STARTING_UP, Outcome.SHUTTING_DOWN):
        return here("failoverd status --watch", "shows when it is done")
    if look.outcome is Outcome.TIMED_OUT:
        processes = "ps -o pid,stat,wchan:20,args -u postgres"
        return as_postgres(node, processes, "D: it waits for its disk; T: stopped")
    manager = survey.memory.other_managers.get(node, "")
    if manager not in ("", "repmgrd"):
        return as_root(node, f"systemctl start {_unit_of(manager)}", "which starts PostgreSQL")
    named, host = survey.policy.nodes[node], survey.found.hosts.get(node)
    note = f"it must answer on {named.host}:{named.port}"
    if node == survey.primary and survey.by_hand:
        note += f"; or replace it: {survey.by_hand}"
    return start_server(
        node, survey.found.run_by.get(node, {}), "" if host is None else host.unit, note
    )


SESSIONS = "select usename, state, count(*) from pg_stat_activity group by 1, 2 order by 3 desc"


def ssh_host_key(survey: Survey, node: NodeName) -> Check | None:
    """The SSH host key matches the one in `known_hosts`."""
    look = survey.host_look(node)
    if look.code == HOST_KEY:
        return fails(
            "its SSH host key is not the one in known_hosts, so another machine may be answering"
            f" ({look.detail or 'that of its address'})",
            here(f"failoverd accept {shell_word(node)}", "shows the new one first"),
        )
    return passes("its SSH host key is the known one") if look.ok else _NO_LOGIN


_NO_LOGIN = not_known("failoverd could not log in over SSH")


def ssh_login(survey: Survey, node: NodeName) -> Check | None:
    """The SSH login works, and the host program runs."""
    look = survey.host_look(node)
    if look.ok:
        return passes("SSH works")
    if look.code in (HOST_KEY, BECOME) or look.outcome is Outcome.NOT_TRIED:
        return _NO_LOGIN
    if _silent(survey, node):
        return fails(
            "neither SQL nor SSH answers: it is off, or cut off from here",
            here(f"ping {shell_word(survey.policy.nodes[node].host)}", "then look at its console"),
        )
    if look.code == HOST_PROGRAM:
        name = shell_word(node)
        return fails(
            "failoverd's program on its host was made for another server, or otherwise",
            here("failoverd setup", f"makes it anew; so does failoverd host-program {name}"),
        )
    said = _answer("SSH", look)
    if look.outcome is Outcome.OUR_FAULT:
        return fails(said, OURS)
    return fails(said, _login_fix(survey, node, look))


def _login_fix(survey: Survey, node: NodeName, look: Look) -> Fix:
    """Choose a fix for a failed SSH probe, based on the host's response, if any."""
    host, login = survey.policy.nodes[node].host, survey.found.logins.get(node)
    if look.outcome is Outcome.REJECTED:
        return here(f"set postgres.data_dir and postgres.bin_dir of {node} to what is there")
    if look.outcome is not Outcome.MISCONFIGURED:
        return as_root(node, "systemctl start ssh", f"it must answer on {host}, also to failoverd")
    if login is None or not login.public_key:
        target = shell_word(f"postgres@{host}")
        return here(f"ssh-copy-id -i /etc/failoverd/id_ed25519.pub {target}", "ssh.key_file")
    key = shell_word(login.public_key)
    install = f"umask 077; mkdir -p ~/.ssh; echo {key} >> ~/.ssh/authorized_keys"
    return as_root(node, f"su {shell_word(login.user)} -s /bin/sh -c {shell_word(install)}")


def sudo(survey: Survey, node: NodeName) -> Check | None:
    """The SSH user (or the `become` user) owns the data directory and can stop the unit."""
    look, host = survey.host_look(node), survey.found.hosts.get(node)
    if look.code == BECOME:
        user = survey.found.logins[node].user if node in survey.found.logins else "SSH_USER"
        return fails(
            f"the command of postgres.become is refused there: {look.detail}",
            as_root(node, _allow_by_sudo(f"{user} ALL=(postgres) NOPASSWD: ALL")),
        )
    if host is None:
        return _NO_LOGIN
    if not host.owns_data:
        return fails(
            f"failoverd logs in as {host.user}, who does not own the data directory: it could not"
            " stop PostgreSQL in a failover",
            here("postgres: {become: [sudo, -n, -u, postgres]}", "or ssh: {user: ...}, the owner"),
        )
    if host.sudo is False:
        rule = f"{host.user} ALL=(root) NOPASSWD: /usr/bin/systemctl * {host.unit}"
        return warns(
            f"{host.user} may not stop {host.unit} by systemctl, so failoverd would have to kill"
            " its processes",
            as_root(node, _allow_by_sudo(rule)),
        )
    return passes("failoverd's SSH user may stop PostgreSQL")


def _allow_by_sudo(rule: str) -> str:
    return f"echo {shell_word(rule)} > /etc/sudoers.d/failoverd"


def identity(survey: Survey, node: NodeName) -> Check | None:
    """SQL and SSH reach the same server, and it belongs to this cluster."""
    report = survey.view.report(node)
    server, facts = report.server or report.last_server, report.host.facts
    if server is None or facts is None:
        return not_known("SQL or host did not answer")
    directory = server.data_directory or "what SHOW data_directory says"
    if facts.system_identifier != server.system_identifier:
        return fails(
            "the data directory that failoverd finds on its host is another server's (system"
            f" identifier {facts.system_identifier}, not {server.system_identifier})",
            here(f"set postgres.data_dir of {node} to {directory}"),
        )
    known = survey.memory.system_identifier
    if known is not None and server.system_identifier != known:
        return fails(
            f"it belongs to another cluster ({server.system_identifier}, not {known})",
            here(
                f"set the host of {node} to a node of this cluster, or make it anew by"
                " pg_basebackup"
            ),
            here(
                f"failoverd accept {shell_word(node)}", "if all of it was upgraded or set up anew"
            ),
        )
    if node not in survey.memory.calibrations:
        if not report.host_of_now:
            return not_known("its host was not looked at since it was started")
        return fails(
            "over SSH failoverd does not find the PostgreSQL that answers it by SQL, and so could"
            " not make sure that it is stopped",
            here(
                f"set postgres.data_dir of {node} to {directory}, and its host to the address of"
                " that machine itself"
            ),
        )
    return passes("SQL and SSH lead to the same server")


def installation(survey: Survey, node: NodeName) -> Check | None:
    """The auto-detected location of the server has not changed."""
    known, now = survey.memory.installations.get(node), survey.memory.moved.get(node)
    if known is None:
        return None
    if now is not None:
        return fails(
            f"its data directory was {known.data_dir} and is {now.data_dir} now: failoverd does"
            " nothing to it until you accept that",
            here(f"failoverd accept {shell_word(node)}"),
        )
    return passes(f"found: {known}")


def node_address(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The node's address reaches PostgreSQL directly, not a pooler, virtual IP or other node."""
    named = survey.policy.nodes[node]
    twin = _other_node_at_same_server(survey, node)
    if twin is not None:
        return fails(
            f"{twin} is the very same server",
            here(
                f"set hosts of {node} and {twin} to the machines' own addresses, not to a virtual"
                " IP"
            ),
        )
    if server.server_port and server.server_port != named.port:
        return fails(
            f"the server that answers listens on {server.server_port}, not on {named.port}: a"
            " pooler or proxy is in between",
            here(
                f"nodes: {{{node}: {{postgres: {{port: {server.server_port}}}}}}}",
                "PostgreSQL's own",
            ),
        )
    if not server.server_address and not named.host.startswith("/"):
        return fails(
            "failoverd's connection arrives there on a Unix socket: a pooler is in between",
            here(f"set host and postgres.port of {node} to PostgreSQL's own"),
        )
    host = survey.found.hosts.get(node)
    if host is not None and host.address_secondary:
        return warns(
            f"{named.host} is a second address of that machine: a virtual IP may move to another",
            here(f"set the host of {node} to the first address of that machine"),
        )
    return passes("its address leads to PostgreSQL itself")


def _other_node_at_same_server(survey: Survey, node: NodeName) -> NodeName | None:
    mine = survey.found.servers[node].started_us
    others = (one for one in sorted(survey.found.servers) if one != node)
    return next((one for one in others if survey.found.servers[one].started_us == mine), None)


def login_shell(_: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """An SSH command adds at most 250 ms of overhead. Every step of a failover pays this cost."""
    took = f"{host.login_s * 1000:.0f} ms"
    if host.login_s <= SLOW_LOGIN_S:
        return passes(f"a command over SSH takes {took}")
    return warns(
        f"network and login shell take {took}, in each step of a failover",
        as_root(
            node,
            f"chsh -s /bin/sh {shell_word(host.user)}",
            "or keep its rc files short; if sudo is slow, add the host's name to its /etc/hosts",
        ),
    )


def clock(_: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The host's clock is within 2 s of failoverd's. No decision depends on this."""
    if abs(host.clock_ahead_s) <= CLOCK_S:
        return passes("its clock agrees with failoverd's")
    way = "ahead of" if host.clock_ahead_s > 0 else "behind"
    return warns(
        f"its clock is {span(abs(host.clock_ahead_s))} {way} failoverd's: times in logs differ",
        as_root(node, "timedatectl set-ntp true"),
    )


def certificate(survey: Survey, node: NodeName, server: ServerReadiness) -> Check | None:
    """The server's certificate is valid for two more weeks (fails within two days)."""
    if server.certificate_ends_at is None:
        return None
    fix = as_postgres(node, psql(RELOAD), "once ssl_cert_file is renewed")
    return judge_certificate("its certificate", server.certificate_ends_at - survey.at, fix)


def judge_certificate(named: str, left_s: float, fix: Fix) -> Check:
    if left_s > CERTIFICATE_WARN_S:
        return passes(f"{named} is good for {span(left_s)}")
    if left_s <= 0:
        return fails(f"{named} has expired", fix)
    said = f"{named} expires in {span(left_s)}"
    return warns(said, fix) if left_s > CERTIFICATE_FAIL_S else fails(said, fix)


REACH_ROWS: tuple[Row, ...] = (
    *map(OfNode, (sql, ssh_host_key, ssh_login, sudo, identity, installation)),
    OfServer(node_address),
    *map(OfHost, (login_shell, clock)),
    OfServer(certificate),
)  # fmt: skip
