"""Plans the change of a node's primary_conninfo: its name, its password and its verification."""

import shlex
from collections.abc import Iterator, Mapping

from failoverd.config.conninfo import NotUnderstood, parse_conninfo
from failoverd.config.encryption import Stage, sslmode_in_effect
from failoverd.config.grants import has_password
from failoverd.config.models import Cluster, Replication
from failoverd.effects.conninfo import (
    BINDING,
    EARLIER_PASSFILE,
    PASSFILE,
    has_stored_password,
    lacks_verification,
    passfile_line,
    replication_options,
    setting,
    write_conninfo,
)
from failoverd.effects.credentials import KEPT_OPTIONS
from failoverd.effects.logins import OTHER_SECRETS
from failoverd.setup.hosts.findings import Member
from failoverd.setup.planning.encryption import declines_tls
from failoverd.setup.planning.replication_tls import options_in_use
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import RELOAD, Step, checksum
from failoverd.text import listed, sql_literal

_ADDRESS = ("host", "hostaddr", "port", "target_session_attrs")


def gets_application_name(primary: Member, member: Member) -> bool:
    """Return whether setup writes the node's name into its primary_conninfo."""
    try:
        options = parse_conninfo(member.server.sql["conninfo"])
    except NotUnderstood:
        return False
    # No file can hold sslpassword, and a reload would log it. `check` reports the missing name.
    may_name = options and "sslpassword" not in options and not primary.server.sql["synchronous"]
    return bool(may_name) and not (member.is_primary or member.server.sql["own_name"])


def conninfo_steps(
    cluster: Cluster, primary: Member, member: Member, password: str, *, encrypts: bool
) -> Iterator[Step]:
    """Yield the step that updates a node's primary_conninfo, if it needs one.

    A standby needs the application_name by which the primary identifies it. Any node that logs in
    as the replication role needs its current `password`, even a primary, which may be demoted.
    """
    sql, role = member.server.sql, cluster.replication
    try:
        options = parse_conninfo(sql["conninfo"])
    except NotUnderstood:
        return
    if not (options or member.is_primary):
        return  # A failover may have detached it, and saved a value that needs its password file.
    may_rewrite = not (options.keys() & set(OTHER_SECRETS) or member.host.managers)
    changes = []
    if gets_application_name(primary, member):
        options["application_name"] = member.name
        changes.append(f"application_name={member.name}")
    if password and options.get("user") == role.user:
        stored = primary.server.sql["passwords"].get(role.user, "")
        is_new = not has_password(stored, password, role.user)
        if options.get("password") != password and (is_new or has_stored_password(options)):
            options["password"] = password
            changes.append(f"the current password of {role.user}")
    is_routine = not changes
    binds = encrypts and may_rewrite and not declines_tls(role) and _needs_binding(member)
    if binds:
        options |= BINDING
        changes.append("channel_binding=require")
    if not changes and may_rewrite and (options.get("password") or sql["has_earlier_passfile"]):
        changes.append("a password file that base backups omit")
    if changes:
        fallback = _role_login(role, options, password) if binds else None
        step = _step(member, f"{listed(changes)} in its primary_conninfo", options, fallback)
        yield step.routine("primary_conninfo") if is_routine else step


def _needs_binding(member: Member) -> bool:
    """Judge a standby's login, with the options from a service file or the environment."""
    options = options_in_use(member)
    upstream = member.server.sql["upstream"] or options
    return bool(options) and lacks_verification({**options, "host": upstream.get("host") or ""})


def _role_login(role: Replication, own: Mapping[str, str], password: str) -> dict[str, str]:
    """Return the options for a standby whose own role cannot use SCRAM, or none."""
    if not (role.user and password and own.keys() & {"host", "hostaddr"}):
        return {}
    in_effect = role.model_copy(update={"sslmode": sslmode_in_effect(role, Stage.CONVERTED)})
    login = replication_options(in_effect, "", 0)
    return {
        **{name: own[name] for name in (*_ADDRESS, *KEPT_OPTIONS) if name in own},
        **{name: value for name, value in login.items() if name not in _ADDRESS},
        "dbname": role.database,
        "password": password,
    }


def _step(
    member: Member, title: str, options: Mapping[str, str], fallback: Mapping[str, str] | None
) -> Step:
    """Return the step. With a `fallback`, even an empty one, it first tries the new login."""
    server = member.server
    path, earlier = f"{server.data_dir}/{PASSFILE}", f"{server.data_dir}/{EARLIER_PASSFILE}"
    moves = server.sql["has_earlier_passfile"] and options.get("passfile") in (
        EARLIER_PASSFILE, earlier,
    )  # fmt: skip
    own = _login_arguments(member, {**options, "passfile": PASSFILE} if moves else options)
    as_role = _login_arguments(member, fallback or {})
    arguments = {
        **steps.server_arguments(member), **own,
        **{f"role_{name}": value for name, value in as_role.items()},
        "passfile": path, "earlier_passfile": earlier, "old_sum": server.sql["conninfo_sum"],
        "password_sum": own["secret"] and checksum(f"{own['secret']}\n"),
        "moves_passfile": "yes" if moves else "", "tries": "" if fallback is None else "yes",
        "had_password": "yes" if "password" in parse_conninfo(server.sql["conninfo"]) else "",
    }  # fmt: skip
    details = [f"the password goes to {path}, which logs and backups omit"] * bool(own["secret"])
    if fallback:
        details.append(f"if its own role cannot use SCRAM, it takes {fallback['user']}")
    return Step(
        member.name, title, Kind.CONNINFO, arguments, reversible=False,
        instead=_commands(member, arguments), details="\n".join(details),
    )  # fmt: skip


def _login_arguments(member: Member, options: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of steps/conninfo.sh that describe one login."""
    public = {name: value for name, value in options.items() if name != "password"}
    if password := options.get("password", ""):
        public["passfile"] = PASSFILE
    # Any change of the text, even of its quoting, would end the replication connection.
    text = member.server.sql["conninfo"]
    is_same = parse_conninfo(text) == public and "://" not in text
    text = text if is_same else write_conninfo(public)
    return {
        "conninfo": text,
        "setting": setting("primary_conninfo", text),
        "query": f"select current_setting('primary_conninfo') = {sql_literal(text)}",
        "secret": password and passfile_line(password),
    }


def _commands(member: Member, arguments: Mapping[str, str]) -> str:
    """Return the commands to paste, which show no password."""
    path, earlier = arguments["passfile"], arguments["earlier_passfile"]
    statements = (
        f"alter system set primary_conninfo = {sql_literal(arguments['conninfo'])};\n{RELOAD}"
    )
    commands = steps.sql_step(member, "", "", statements, session_options=steps.UNLOGGED).instead
    if member.server.sql["has_earlier_passfile"]:
        commands = f"rm -f {shlex.quote(earlier)} &&\n{commands}"
    if not (arguments["secret"] or arguments["moves_passfile"]):
        return commands
    return (
        f"# First, write the line *:*:*:*:PASSWORD to {path}, with the replication password. The"
        f" file must belong to {member.server.owner} and have mode 600.\n"
        f"test -s {shlex.quote(path)} &&\n{commands}"
    )
