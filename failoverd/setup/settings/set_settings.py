"""Validate a change of PostgreSQL settings, and write it on all hosts or on none.

The values go into postgresql.auto.conf, over the operator's own SSH login. They travel only on
standard input and in files, and never reach the daemon. Each host writes the change and waits for
the decision. It undoes the change by itself unless every host has written it.
"""

import base64
import contextlib
import json
import re
import secrets
import shlex
import signal
import subprocess
import threading
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from failoverd.changes import begin_change
from failoverd.clock import monotonic
from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.comparison.difference import HIDDEN
from failoverd.core.readiness.comparison.setting_rules import (
    MUST_NOT_BE_LOWER,
    list_items,
    listens_everywhere,
    why_set_refuses,
)
from failoverd.core.readiness.comparison.settings import with_unit
from failoverd.host_program.program import source
from failoverd.setup.hosts.shell import Answer, SetupError, Shell
from failoverd.setup.planning.encryption import can_bind
from failoverd.setup.scripts import read_scripts
from failoverd.text import listed, visible
from failoverd.transport.host import Call, HostAnswer
from failoverd.transport.setting_values import canonical, may_be_secret

WRITE_S, DECISION_S = 30.0, 60
"""How long the hosts may take to write the change, and how long they then wait for the decision."""

_NAME = re.compile(r"[a-z_][a-z0-9_]*(\.[a-z_][a-z0-9_]*)*")


@dataclass(frozen=True, slots=True)
class Change:
    name: str
    """The setting's name in lower case."""
    value: str | None = field(repr=False)
    """The text of the new value, or None to remove the setting."""
    is_secret: bool = False

    @property
    def objection(self) -> str:
        """Return why this change is refused on any server, or ""."""
        if not _NAME.fullmatch(self.name):
            return "a setting's name consists of letters, digits, underscores and dots"
        if re.search("[\n\0]", self.value or ""):
            # ALTER SYSTEM rewrites the whole file, and does not escape line breaks.
            return f"{self.name}: PostgreSQL cannot store a line break in postgresql.auto.conf"
        if re.fullmatch("'.*'", self.value or "") and not self.is_secret:
            return f"{self.name}: omit the single quotes, which would become part of the value"
        if self.name == "listen_addresses" and listens_everywhere(self.value or ""):
            return ""
        why = why_set_refuses(self.name)
        return why and f"{self.name}: {why}"


@dataclass(frozen=True, slots=True)
class Server:
    """A node's server, with the host program's arguments for it and a login to its host."""

    name: str
    shell: Shell
    arguments: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Running:
    """A row of pg_settings. Only a setting that needs a restart has a value."""

    type: str = "string"
    unit: str = ""
    context: str = ""
    source: str = ""
    value: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class Preview:
    """What a change would do on one server. A stopped server has no `running` settings."""

    old: Mapping[str, str] = field(repr=False)
    new: Mapping[str, str] = field(repr=False)
    running: Mapping[str, Running]
    connections: int = 0
    """The number of connections that are open or reserved for superusers."""
    synchronous: str = ""
    """The primary's `synchronous_standby_names`. It is empty on a standby."""
    receivers: int = 0
    """The number of synchronous receivers that are connected."""
    is_applied: bool = False
    """Whether postgresql.auto.conf already has the change, and a running server has read it."""

    certificate: str = field(default="", repr=False)
    """The certificate that a changed `ssl_cert_file` would name, in base64."""

    def needs_restart(self, name: str) -> bool:
        setting = self.running.get(name, Running())
        new = canonical(name, self.new.get(name, ""), setting.type, setting.unit)
        is_same = new == canonical(name, setting.value, setting.type, setting.unit)
        return setting.context == "postmaster" and not is_same

    def limit_changes(self) -> dict[str, int]:
        """Return by how much a restart would change `max_connections` and similar settings."""
        known = MUST_NOT_BE_LOWER & self.running.keys() & self.new.keys()
        return {name: int(self.new[name]) - int(self.running[name].value) for name in sorted(known)}

    def describe(self, change: Change, setting: Running) -> str:
        """Return the old and the new value of a setting, unless they may be secrets."""
        is_hidden = change.is_secret or may_be_secret(change.name, setting.type)
        old, new = (
            "(none)" if value is None
            else "''" if not value
            else HIDDEN if is_hidden
            else visible(with_unit(value, setting.unit))
            for value in (self.old.get(change.name), self.new.get(change.name))
        )  # fmt: skip
        remark = " (needs a restart)" if self.needs_restart(change.name) else ""
        if change.value is None and self.old.get(change.name) == self.new.get(change.name):
            remark += " (not changed by a reset of postgresql.auto.conf)"
        values = f"stays {new}" if old == new and not is_hidden else f"{old} -> {new}"
        return f"{change.name}: {values}{remark}{self.warning(change.name)}"

    def warning(self, name: str) -> str:
        """Return a remark about a valid value that would lock applications out, or ""."""
        if name == "default_transaction_read_only" and self.new[name] == "on":
            return " (WARNING: applications can no longer write)"
        if name == "max_connections" and int(self.new[name]) <= self.connections:
            return f" (WARNING: {self.connections} connections are already open or reserved)"
        reason = self._why_commits_would_wait(name)
        return reason and f" (WARNING: commits will wait {reason})"

    def _why_commits_would_wait(self, name: str) -> str:
        required, value = parse_setting(self.synchronous), self.new.get(name, "")
        if required is None or value == self.old.get(name):
            return ""
        if name == "max_wal_senders" and int(value) < len(required.names):
            return "if a synchronous receiver finds no free WAL sender"
        if name != "synchronous_commit" or value in ("off", "local"):
            return ""
        if self.receivers < required.count:
            return "until enough synchronous receivers are connected"
        if value == "remote_apply":
            despite = ", even if the keeper has them" * any(map(is_keeper, required.names))
            return f"until a standby has replayed them{despite}"
        return ""


class ChangeRefusedError(SetupError):
    """A server has rejected the change. Any other SetupError means that it could not be asked."""


def preview(server: Server, changes: Sequence[Change], *, is_up: bool) -> Preview:
    """Try the changes on a server without making them. Raises SetupError if that fails."""
    if not (server.arguments["data_dir"] and server.arguments["bin_dir"]):
        raise SetupError("the data directory is not known. For details: failoverd check")
    call, script = _request(server, "try_settings", changes)
    result = server.shell.run(script)
    answer = call.answer(result.status, result.output, 0.0)
    problem = answer.field("start_problem")
    if problem or answer.field("verdict") == "refused":
        reason = f"the server would not start: {problem}" if problem else answer.field("reason")
        raise ChangeRefusedError(_without_secrets(reason, changes))
    if not answer.done:
        raise SetupError(_without_secrets(answer.field("reason") or result.complaint, changes))
    if is_up and answer.field("not_running"):
        raise SetupError(visible(answer.field("not_running")))
    rows = map(json.loads, answer.fields.get("running", ()))
    running = {
        name: Running(kind, unit, context, origin, _text(bytes.fromhex(value)))
        for name, kind, unit, context, origin, value in rows
    }
    connections = answer.number("connections") or 0
    effect = Preview(
        _values(answer, "old"),
        _values(answer, "new"),
        running,
        connections,
        answer.field("synchronous"),
        answer.number("receivers") or 0,
        is_applied=answer.field("applied") == "yes",
        certificate=answer.field("certificate"),
    )
    if reason := next(_server_objections(effect, answer, changes), ""):
        raise ChangeRefusedError(reason)
    return effect


def _text(value: bytes) -> str:
    return value.decode(errors="surrogateescape")


def _values(answer: HostAnswer, key: str) -> dict[str, str]:
    pairs = (line.partition(" ") for line in answer.fields.get(key, ()))
    return {name: _text(base64.b64decode(value)) for name, _, value in pairs}


def _without_secrets(message: str, changes: Sequence[Change]) -> str:
    for change in changes:
        if change.value and change.is_secret:
            message = message.replace(change.value, HIDDEN)
        elif change.value and may_be_secret(change.name, "string"):
            message = message.replace(f'"{change.value}"', HIDDEN)
    return visible(message)


def _server_objections(
    server: Preview, answer: HostAnswer, changes: Sequence[Change]
) -> Iterator[str]:
    """Yield the reasons why valid values would not work on a running server."""
    used = dict(line.split() for line in answer.fields.get("used", ()))
    for name in (change.name for change in changes):
        if server.running.get(name, Running()).source == "command line":
            yield f"{name} is set on the server's command line, which overrides its files"
        if name in used and int(server.new[name]) < int(used[name]):
            yield f"{name} would be {server.new[name]}, but the server uses {used[name]}"
        slot = answer.field("logical_slot")
        if name == "wal_level" and slot and server.new[name] != "logical":
            yield f"the logical slot {slot} needs wal_level = logical"


def why_locked_out(server: Preview, sslmodes: Collection[str]) -> str:
    """Return why failoverd's own logins, which have these sslmodes, would fail, or ""."""
    changed = {name: value for name, value in server.new.items() if value != server.old.get(name)}
    if changed.get("db_user_namespace") == "on":
        return "db_user_namespace = on would change the names of failoverd's roles"
    if set(sslmodes) <= {"disable", "prefer"}:
        return ""
    if changed.get("ssl") == "off":
        return "failoverd's connections need ssl = on"
    if changed.get("ssl_max_protocol_version") in ("TLSv1", "TLSv1.1"):
        return "failoverd's connections need TLSv1.2 or later"
    if CHANNEL_BINDING in sslmodes and not can_bind(server.certificate):
        return "failoverd's connections need a certificate with a signature by RSA or ECDSA"
    return ""


def why_no_restart_order(
    previews: Mapping[str, Preview], primary: str, changes: Sequence[Change]
) -> str:
    """Return why a standby would stop replaying WAL in any order of restarts, or ""."""
    names = sorted(MUST_NOT_BE_LOWER.intersection(change.name for change in changes))
    for name in names:
        values = {node: server.new[name] for node, server in previews.items()}
        if len(set(values.values())) > 1:
            shown = listed([f"{value} on {node}" for node, value in values.items()])
            return f"{name} would be {shown}, but must be equal. Set a value instead"
    limits = previews[primary].limit_changes()
    raised = [name for name, change in limits.items() if change > 0]
    lowered = [name for name, change in limits.items() if change < 0]
    if names and raised and lowered:
        return (
            f"no order of restarts can raise {listed(raised)} and lower {listed(lowered)}."
            " Make one change and restart, and then make the other"
        )
    return ""


def write_everywhere(servers: Sequence[Server], changes: Sequence[Change]) -> dict[str, str]:
    """Write the changes on all servers and reload them. Raises SetupError if they were undone.

    Return the reason for each host that wrote the changes but did not show that they apply.
    """
    begin_change()
    writes = [_Write(server, changes) for server in servers]
    is_written = False
    with contextlib.suppress(KeyboardInterrupt):
        deadline = monotonic() + WRITE_S
        for write in writes:
            write.start()
        is_written = all(write.is_written_by(deadline) for write in writes)
    with _uninterrupted():  # The decision must reach all hosts.
        for write in writes:
            write.decide("commit" if is_written else "undo")
        results = {write.server.name: write.result() for write in writes}
    if is_written:
        return {node: why for node, (verdict, why) in results.items() if verdict != "committed"}
    reasons = [f"{node}: {why}" for node, (verdict, why) in results.items() if verdict != "undone"]
    unsure = [node for node, (verdict, _) in results.items() if verdict in ("", "kept")]
    outcome = (
        f"The change was undone, except perhaps on {listed(unsure)}. To compare: failoverd diff"
        if unsure
        else "Nothing was changed."
    )
    raise SetupError(
        "\n".join([*(reasons or ["the command was interrupted, or a host was too slow"]), outcome])
    )


@contextlib.contextmanager
def _uninterrupted() -> Iterator[None]:
    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in numbers}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


class _Write:
    """One host's part in `write_everywhere`."""

    def __init__(self, server: Server, changes: Sequence[Change]) -> None:
        self.server = server
        self._call, self._script = _request(server, "write_settings", changes)
        self._process: subprocess.Popen[bytes] | None = None
        self._lines: list[str] = []
        self._has_replied = threading.Event()
        self._thread = threading.Thread(target=self._converse, daemon=True)
        self._input = b""

    def start(self) -> None:
        self._process, self._input = self.server.shell.spawn(self._script)
        self._thread.start()

    def _converse(self) -> None:
        assert self._process is not None
        stdin, stdout = self._process.stdin, self._process.stdout
        assert stdin is not None
        assert stdout is not None
        with contextlib.suppress(OSError, ValueError):
            stdin.write(self._input)
        with stdout:
            for line in stdout:
                self._lines.append(_text(line))
                if line == b"written=yes\n":
                    self._has_replied.set()
        self._has_replied.set()

    def is_written_by(self, deadline: float) -> bool:
        self._has_replied.wait(deadline - monotonic())
        return "written=yes\n" in self._lines and monotonic() < deadline

    def decide(self, decision: str) -> None:
        """Send the decision. A host that has not replied yet sees the end of its input instead."""
        if self._process is not None and self._process.stdin is not None:
            with contextlib.suppress(OSError), self._process.stdin as stdin:
                if self._has_replied.is_set():
                    stdin.write(f"{decision}\n".encode())

    def result(self) -> tuple[str, str]:
        """Wait for the host to finish. Return its verdict, which is "" if unknown, and a reason."""
        if self._process is None or self._thread.ident is None:
            return "undone", ""
        self._thread.join(WRITE_S)
        if self._thread.is_alive():
            self._process.terminate()
            return "", "the host did not answer in time"
        status, output = self._process.wait(), "".join(self._lines)
        answer = self._call.answer(status, output, 0.0)
        reason = answer.field("reason") or Answer(status, output, "").complaint
        return answer.field("verdict"), visible(reason)


def _line(name: str, value: str) -> str:
    """Return a line of a configuration file. Source: src/backend/utils/misc/guc-file.l."""
    escaped = value.replace("\\", "\\\\").replace("'", "''")
    return f"{name} = '{escaped}'"


def _session_libraries(changes: Sequence[Change]) -> str:
    """Return the libraries that sessions would load, as a value for shared_preload_libraries."""
    folders = {"session_preload_libraries": "", "local_preload_libraries": "$libdir/plugins/"}
    libraries = [
        f'"{"" if "/" in library else folders[change.name]}{library}"'
        for change in changes
        if change.name in folders
        for library in list_items(change.value or "")
    ]
    return ", ".join(libraries)


def _request(server: Server, verb: str, changes: Sequence[Change]) -> tuple[Call, str]:
    """Return a call of set_settings.sh, and the script that runs it as the data's owner."""
    lines = (_line(change.name, change.value) for change in changes if change.value is not None)
    hidden = {c.name for c in changes if c.is_secret or may_be_secret(c.name, "string")}
    hidden -= {"restore_command", "primary_conninfo"}  # Every reload protects these.
    arguments = {
        **server.arguments,
        "hidden": "|".join(map(re.escape, sorted(hidden))),
        "changed": " ".join(change.name for change in changes),
        "secret_settings": "\n".join(lines),
        "session_libraries": _session_libraries(changes),
        "seconds": str(DECISION_S),
    }
    call = Call(NodeName(server.name), verb, arguments, secrets.token_hex(16))
    assignments = "".join(f"FD_{name}={shlex.quote(value)}\n" for name, value in call.sent.items())
    program = assignments + read_scripts("settings/set_settings.sh") + source()
    return call, (
        f"{read_scripts('steps/server.sh')}\n"
        "PATH=$PATH:/usr/sbin:/sbin\n"
        f"owner=$(stat -L -c %U {shlex.quote(server.arguments['data_dir'])}) || exit\n"
        'HOME=$(getent passwd "$owner" | cut -d : -f 6)\n'
        "exec 3<&0\n"
        f"printf %s {shlex.quote(program)} | as_owner sh -s\n"
    )
