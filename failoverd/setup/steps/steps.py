"""Defines the changes that `failoverd setup` makes, each as a shell script in this folder.

Every script defines `is_done`, `act` and `take_back`. The same text is executed, printed for
pasting, and recorded for `--undo`. Each also needs a function in `steps/preconditions.sh`.
"""

import hashlib
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from failoverd.config.grants import OF_PG_REWIND, grants, quoted, replication_grants
from failoverd.core.readiness.server_checks import MANAGED, PRIVILEGES, grant_statements
from failoverd.host_program.program import utilities_for
from failoverd.setup.hosts.findings import Member
from failoverd.setup.scripts import read_scripts
from failoverd.setup.steps.step_kinds import Kind, subject_of
from failoverd.text import hba_rule, sql_literal

SUDOERS = "/etc/sudoers.d/failoverd_setup"
DONE, TO_DO = 0, 8
RELOAD = "select pg_reload_conf() \\g /dev/null\n"
UNLOGGED = "-c log_min_messages=panic -c track_activities=off -c pg_stat_statements.track=none"
"""The options of a session whose statements contain a secret.

This one log level also silences log_statement, failed statements and auditing extensions.
"""
UNWAITED = "-c synchronous_commit=local"
"""The option of a session that must not hang while commits wait for a receiver."""
KEEPER_RULE = 'host replication "'
"""How the keeper's pg_hba.conf rule begins. The rules for the nodes also name a database."""
_HELPERS = {
    Kind.AUTHORIZED_KEY: ["sshd"],
    Kind.HEALTH_RESPONDER: ["install_file"],
    Kind.MOVE_ASIDE: ["stop"],
    Kind.OLD_VERSION: ["stop"],
    Kind.RETIRE: ["stop"],
    Kind.START_GATE: ["install_file"],
}
"""Maps a kind of step to the helper scripts that must be sent with its own."""
_ONLY_FOR_ACTING = ("content", "server_content", "statements", "secret", "role_secret")
"""The arguments that are long or may hold secrets. The undo script and the record omit them."""


@dataclass(frozen=True, slots=True)
class Step:
    node: str
    """The node on whose host the step runs, or "" for failoverd's own host."""
    title: str
    """A description of the change."""
    kind: Kind
    arguments: Mapping[str, str] = field(default_factory=dict)
    reversible: bool = True
    needs_root: bool = False
    """Whether the step requires root. Otherwise the owner of the data directory can run it."""
    instead: str = ""
    """Short equivalent commands, which `setup --print` shows instead of a long script."""
    removes: bool = False
    """Whether running the step removes what its arguments describe, instead of creating it."""
    summary: str = ""
    """A few words for a routine step, which `setup` shows instead of `title` without --verbose."""
    details: str = ""
    """What a plan says besides the title."""

    @property
    def subject(self) -> tuple[str, ...]:
        return subject_of(self.kind, self.arguments)

    @property
    def undo_arguments(self) -> dict[str, str]:
        return {n: value for n, value in self.arguments.items() if n not in _ONLY_FOR_ACTING}

    @property
    def description(self) -> str:
        return f"{self.title}\n{self.details}".rstrip()

    @property
    def report(self) -> str:
        """Return the line that says that the step is done."""
        return f"done  {self.node or 'here'}: {self.title.splitlines()[0].rstrip(':')}"

    def routine(self, summary: str) -> Step:
        return replace(self, summary=summary)

    def removal(self, title: str) -> Step:
        """Return the step that removes what this one creates."""
        plain = replace(self, title=title, instead="", summary="", details="")
        return replace(plain, removes=True, reversible=False)

    def _text(self, *without: str) -> str:
        """Return the step's shell variables and functions.

        `without` names variables to leave out.
        """
        variables = {name: value for name, value in self.arguments.items() if name not in without}
        files = ["server"] if "owner" in self.arguments else []
        files += _HELPERS.get(self.kind, ())
        code = read_scripts(*(f"steps/{name}.sh" for name in (*files, self.kind.script)))
        return "".join(("cd /\n", assignments(variables), utilities_for(code), code))

    @property
    def look(self) -> str:
        """Return a script that checks whether the step has been done already.

        It exits with DONE or TO_DO. Any other status is an error.
        """
        if self.removes:
            return f"exit {TO_DO}\n"  # It is planned only for something that was just found.
        return f"{self._text(*_ONLY_FOR_ACTING)}is_done || exit {TO_DO}\n"

    @property
    def precondition(self) -> str:
        """Return a script that checks, without changing anything, whether the step could succeed.

        If it could not, the script prints the reason and exits with a nonzero status.
        """
        checks = read_scripts("steps/preconditions.sh")
        return (
            f"{self._text('secret', 'role_secret')}{checks}can_{self.kind.script}\nexit $REFUSED\n"
        )

    @property
    def act(self) -> str:
        return self.take_back if self.removes else f"set -e\n{self._text()}act\n"

    @property
    def take_back(self) -> str:
        """Return the shell script that undoes this setup step.

        If someone has modified the step's result since, the script changes nothing and exits with
        the status TO_DO. It succeeds if nothing is left to undo.
        """
        text = self._text(*_ONLY_FOR_ACTING)
        if self.kind.undoes_partly:
            return f"set -e\n{text}take_back\n"
        checks = f"! is_gone || exit 0\nis_done || exit {TO_DO}\n"
        return f"is_gone() {{ false; }}\n{text}{checks}set -e\ntake_back\n"

    @property
    def to_paste(self) -> str:
        """Return the commands to paste, in a subshell so that an error does not end the session."""
        return self.instead or f"(\n{self.act.rstrip()}\n)"


def assignments(variables: Mapping[str, str]) -> str:
    """Return the lines that set these variables in a shell script."""
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items())


def checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def edited_file(title: str, path: str, old: str, new: str) -> Step:
    """Return a step that replaces a local file's text, only if the text still equals `old`."""
    arguments = {
        "path": path, "sum": checksum(new), "content": new,
        "old_sum": checksum(old), "old_content": old,
    }  # fmt: skip
    return Step("", title, Kind.EDIT, arguments)


def new_file(
    node: str, title: str, path: str, text: str, *, mode: str, owner: str = "", check: str = ""
) -> Step:
    """Return a step that writes a file.

    `owner` uses the syntax of chown. `check` is a command that validates the file before it is
    installed.
    """
    arguments = {
        "path": path, "sum": checksum(text), "content": text,
        "mode": mode, "owned_by": owner, "check": check,
    }  # fmt: skip
    return Step(node, title, Kind.FILE, arguments)


def known_hosts(path: str, lines: Sequence[str], title: str) -> Step:
    arguments = {"path": path, "text": "\n".join(lines)}
    return Step("", title, Kind.LINES, arguments, summary="known_hosts")


def server_arguments(member: Member) -> dict[str, str]:
    """Return the arguments that a setup script needs to connect to its host's PostgreSQL server."""
    server = member.server
    return {
        "owner": server.owner, "bin_dir": server.bin_dir, "socket_dir": server.socket_dir,
        "port": str(server.port), "superuser": server.superuser, "data_dir": server.data_dir,
        "unit": server.unit, "debian_cluster": server.debian_cluster,
    }  # fmt: skip


def sql_step(
    member: Member, title: str, query: str, statements: str, opposite: str = "", **more: str
) -> Step:
    """Return a setup step that runs SQL statements on a node.

    `query` must return true once the step is done. `opposite` is the SQL that undoes the step.
    `more` holds the optional variables of steps/sql.sh.
    """
    variables = {"query": query, "statements": statements, "opposite": opposite, **more}
    server, text = member.server, statements.rstrip()
    psql = f"psql -h {server.socket_dir} -p {server.port} -U {server.superuser} -d postgres"
    if options := more.get("session_options"):
        psql = f'PGOPTIONS="{options}" {psql}'
    return Step(
        member.name, title, Kind.SQL, {**server_arguments(member), **variables},
        reversible=bool(opposite),
        instead=f"su {server.owner} -s /bin/sh -c '{psql}' <<'END_OF_SQL'\n{text}\nEND_OF_SQL",
    )  # fmt: skip


def role(
    primary: Member, user: str, title: str, secret: str, query: str, grants: str, revokes: str
) -> Step:
    """Return a step that creates or updates a role. `secret` is its SCRAM verifier."""
    name = sql_literal(user)
    password_matches = (
        f"select rolpassword = {sql_literal(secret)} from pg_authid where rolname = {name}"
    )
    used = f"exists (select from pg_stat_activity where usename = {name})"
    in_use = sql_literal(f"the role {user} is in use")
    opposite = (
        f"begin; do $$ begin if {used} then raise exception using message = {in_use};"
        f" end if; end $$; {revokes} revoke connect on database postgres from {quoted(user)};"
        f" drop role {quoted(user)}; commit;"
    )
    return replace(
        sql_step(
            primary, f"the role {user}, {title}",
            f"select not pg_is_in_recovery() and ({password_matches}) and {query}"
            f" and has_database_privilege({name}, 'postgres', 'connect')", grants,
            with_later_revokes(opposite, user),
            gone="select not pg_is_in_recovery()"
            f" and not exists (select from pg_roles where rolname = {name})",
            session_options=f"{UNLOGGED} {UNWAITED}", role=user,
        ),
        kind=Kind.ROLE,
        summary=f"the role {user}",
        # Never drop a role that existed before setup.
        reversible=user not in primary.server.sql["passwords"],
    )  # fmt: skip


def monitoring_role(primary: Member, user: str, secret: str) -> Step:
    name, promote = sql_literal(user), "pg_catalog.pg_promote(boolean, integer)"
    exists = user in primary.server.sql["passwords"]
    return role(
        primary, user, "for monitoring (not a superuser)", secret,
        f"pg_has_role({name}, 'pg_monitor', 'member')"
        f" and has_function_privilege({name}, '{promote}', 'execute')",
        grants(primary.server.major, user, password=secret, exists=exists),
        f"revoke execute on function {promote} from {quoted(user)};",
    )  # fmt: skip


def synchronous_privileges(primary: Member, user: str) -> Iterator[Step]:
    """Yield the step that lets the monitoring role set synchronous_standby_names, if it can be.

    On older versions, the host program makes the change. The privileges go with the role.
    """
    if primary.server.major >= PRIVILEGES[MANAGED][0]:
        name = sql_literal(user)
        yield sql_step(
            primary, f"let {user} set {MANAGED} and reload the configuration",
            f"select has_parameter_privilege({name}, '{MANAGED}', 'alter system')"
            f" and has_function_privilege({name}, 'pg_catalog.pg_reload_conf()', 'execute')"
            f" and has_table_privilege({name}, 'pg_catalog.pg_file_settings', 'select')",
            "\n".join(grant_statements(MANAGED, user)), session_options=UNWAITED,
        ).routine(f"the role {user}")  # fmt: skip


def with_later_revokes(opposite: str, user: str) -> str:
    """Extend the SQL that drops a role, so that it revokes `synchronous_privileges` too.

    A later setup may have granted them, after an upgrade of failoverd or of PostgreSQL.
    """
    since, _, privileges = PRIVILEGES[MANAGED]
    revokes = "".join(f"revoke {privilege} from {quoted(user)};" for privilege in privileges)
    is_supported = f"pg_catalog.current_setting('server_version_num')::int >= {since * 10000}"
    drop = f"drop role {quoted(user)};"
    revoking = f"select {sql_literal(revokes)} where {is_supported} \\gexec\n"
    return opposite if revoking in opposite else opposite.replace(drop, revoking + drop)


def replication_role(primary: Member, user: str, secret: str) -> Step:
    exists = user in primary.server.sql["passwords"]
    return role(
        primary, user, "for rejoining an old primary as a standby", secret,
        f"has_function_privilege({sql_literal(user)}, 'pg_catalog.{OF_PG_REWIND[-1]}', 'execute')",
        replication_grants(user, password=secret, exists=exists),
        "".join(
            f"revoke execute on function pg_catalog.{function} from {quoted(user)};"
            for function in OF_PG_REWIND
        ),
    )  # fmt: skip


def access_rules(member: Member, rules: Sequence[str], block: str = "", file: str = "") -> Step:
    """Return a step that writes a block of rules, by default this host's, to pg_hba.conf."""
    arguments = {
        **server_arguments(member),
        "from": block or member.host.machine.seen_from,
        "hba_file": file or member.server.sql["hba_file"],
    }
    step = Step(member.name, "", Kind.ACCESS_RULES, arguments, summary="pg_hba.conf rules")
    return with_rules(step, rules)


def keeper_rule(user: str, address: str) -> str:
    """Return the pg_hba.conf rule for the keeper, which admits it to no database."""
    return hba_rule("", user, address, replication=True).replace(',""', "", 1)


def with_rules(step: Step, rules: Sequence[str]) -> Step:
    """Return a copy of a setup step that edits pg_hba.conf, with these rules after its own."""
    rules = list(dict.fromkeys([*step.arguments.get("rules", "").splitlines(), *rules]))
    title = "\n".join([f"at the top of {step.arguments['hba_file']}:", *rules])
    return replace(step, title=title, arguments={**step.arguments, "rules": "\n".join(rules)})


def host_program(member: Member, text: str) -> Step:
    path = member.host.program
    title = f"{path}: the host program, the only command that failoverd may run"
    made = f"# First, on failoverd's host: failoverd host-program {member.name} > failoverd-host\n"
    step = new_file(member.name, title, path, text, mode="755")
    return replace(
        step,
        arguments={**step.arguments, "owner": member.server.owner},
        instead=f"{made}install -D -m 755 failoverd-host {path}",
        summary="the host program",
    )


def authorized_key(member: Member, public_key: str, address: str = "", path: str = "") -> Step:
    """Return a step that lets a key run the program `path` from `address`, by default this host."""
    address, path = address or member.host.machine.seen_from, path or member.host.program
    return Step(
        member.name,
        f"failoverd's key for {member.server.owner}, from {address}, restricted to that program",
        Kind.AUTHORIZED_KEY,
        {**server_arguments(member), "from": address, "command": path, "key": public_key},
        summary="a restricted SSH key",
    )


def sudo_rules(member: Member, unit: str) -> Step:
    """Return a step that lets the data directory's owner control the server's systemd unit."""
    owner = member.server.owner
    text = "".join(
        f"{owner} ALL=(root) NOPASSWD: /usr/bin/systemctl {verb} {unit}\n"
        for verb in ("start", "stop", "mask", "unmask", "disable", "enable")
    )
    title = f"{SUDOERS}: {owner} may start and stop {unit}"
    step = new_file(member.name, title, SUDOERS, text, mode="440", check="visudo -cqf")
    return replace(step, kind=Kind.SUDO_RULES, needs_root=True, summary="sudo rules")


def kept_wal(member: Member) -> Step:
    """Return a step that sets wal_keep_size, which unlike a slot cannot fill the disk."""
    step = sql_step(
        member,
        "wal_keep_size = 1GB: lets a disconnected standby catch up",
        "select current_setting('wal_keep_size') = '1GB'",
        f"alter system set wal_keep_size = '1GB';\n{RELOAD}",
        f"alter system reset wal_keep_size;\n{RELOAD}",
        gone="select current_setting('wal_keep_size') <> '1GB'",
        auto_conf_line="wal_keep_size = '1GB'",
    )
    return replace(step, kind=Kind.KEPT_WAL, summary="wal_keep_size = 1GB")


def end_sessions(member: Member, addresses: Sequence[str]) -> Step:
    """Return a step that ends the sessions that daemons at these addresses have left open."""
    return sql_step(
        member,
        f"end the sessions of the failoverd at {', '.join(addresses)}",
        "select false",
        "select pg_terminate_backend(pid) from pg_stat_activity where application_name ~"
        " '^failoverd(/| observes/|_renews(_for)? |_retains |_releases |_keeper_)'"
        f" and host(client_addr) in ({', '.join(map(sql_literal, addresses))}) \\g /dev/null\n",
    )
