"""Builds the setup step that installs the start gate on a database host.

The start gate is a script that runs before PostgreSQL starts, and keeps it from starting as a
primary without permission. The same script is the watcher, and announces a shutdown of the host.
Each of those gets a unit of its own. See docs/dead-man.md.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from failoverd.config.models import Postgres
from failoverd.host_program.program import start_gate
from failoverd.setup.hosts.findings import Member
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step, checksum
from failoverd.text import listed

SCRIPT_NAME = "failoverd-start-gate"
SYSTEM_FOLDER = "/usr/local/libexec"

UNITS = "/etc/systemd/system"

WATCHER_UNIT = """\
[Unit]
Description=failoverd's watcher for {unit}
RequiresMountsFor={mounts}
# A clean shutdown of PostgreSQL needs the watcher to reach the standbys until its end.
After=network.target
# A cancelled shutdown leaves that unit stopped. systemd before 249 ignores this line.
Upholds={shutdown_unit}

[Service]
User={owner}
Environment=FAILOVERD_WATCHER_UNIT=yes
ExecStart={command}
SyslogIdentifier=failoverd-watcher
Restart=always
RestartSec=200ms
StartLimitInterval=0
# The watcher must act on time on an overloaded host. It starts servers without this priority.
OOMScoreAdjust=-1000
Nice=-20
LimitNICE=40
# Only in the root slice is this protection not limited by that of the parent.
Slice=-.slice
MemoryMin=32M
# A server that the watcher has started with postgres.start_command must outlive it.
KillMode=process
OOMPolicy=continue
TimeoutStopSec=40

[Install]
WantedBy=multi-user.target"""

SHUTDOWN_UNIT = """\
[Unit]
Description=failoverd's switchover before the host of {unit} shuts down
RequiresMountsFor={mounts}
# Units stop in reverse order, so these keep running until ExecStop has ended.
After={unit}.service ssh.service sshd.service ssh.socket sshd.socket systemd-user-sessions.service
After=network-online.target failoverd.service failoverd-keeper.service
After=pgbouncer.service haproxy.service{tunnels}

[Service]
Type=oneshot
RemainAfterExit=yes
Environment={environment}
ExecStart=/bin/true
ExecStop=-{command}
SyslogIdentifier=failoverd-watcher
# On an overloaded host, the announcement must not use up the time that the daemon has to react.
Nice=-20
TimeoutStopSec=90"""

SESSION_DROP_INS = f"{UNITS}/session-.scope.d"
"""Applies to every login session, such as the daemon's. A shutdown would end those first."""

COST = (
    "With the start gate, a starting primary waits until failoverd or every other node confirms\n"
    "its role. A bare `pg_ctl start` bypasses the gate. See docs/dead-man.md."
)


@dataclass(frozen=True, slots=True)
class StartGate:
    """Describes how to install, for one server, the script that runs before PostgreSQL starts."""

    member: Member
    postgres: Postgres
    """The node's `postgres` settings."""

    @property
    def unit(self) -> str:
        """Return the systemd unit that starts the server, or "" if there is none."""
        configured = self.postgres.service if self.member.host.has_systemd else ""
        return (self.member.server.unit or configured).removesuffix(".service")

    @property
    def path(self) -> str:
        """Return the install path of the start gate, the script that runs before PostgreSQL starts.

        systemd runs the script as root, so root must own it. If systemd starts the server and setup
        did not log in as root, the script therefore goes in a system directory.
        """
        if self.unit and self.member.host.machine.user != "root":
            return f"{SYSTEM_FOLDER}/{SCRIPT_NAME}"
        return str(PurePosixPath(self.member.host.program).with_name(SCRIPT_NAME))

    @property
    def _command(self) -> list[str]:
        state_dir = self.postgres.host_state_dir
        return [self.path, *(["--state-dir", state_dir] if state_dir else [])]

    @property
    def line_for_start_script(self) -> str:
        """Return the line that calls the start gate, to add to the operator's own start script.

        Returns "" if only a systemd unit starts the server.
        """
        if self.unit and not self.postgres.start_command:
            return ""
        return f"{shlex.join([*self._command, self.member.server.data_dir])} || exit"

    @property
    def reminder(self) -> str:
        """Return the clause that asks the operator to call the start gate from their start script.

        It is "" if only a systemd unit starts the server, because setup adds the call to the unit.
        """
        line = self.line_for_start_script
        if line and "patroni" in self.member.host.managers and not self.postgres.start_command:
            return "the start gate has no effect while Patroni starts PostgreSQL."
        request = "the script that starts PostgreSQL must run this line first:"
        return line and f"{request}\n  {line}"

    @property
    def drop_in(self) -> str:
        """Return the drop-in's path. It sorts last, so that no other drop-in resets its lines."""
        return f"{UNITS}/{self.unit}.service.d/zz-{SCRIPT_NAME}.conf"

    @property
    def state_dir(self) -> str:
        return self.postgres.host_state_dir or f"{self.member.server.home}/.failoverd"

    @property
    def watcher_unit(self) -> str:
        return f"failoverd-watcher-{self.unit.replace('@', '-')}.service"

    @property
    def shutdown_unit(self) -> str:
        return f"failoverd-shutdown-{self.unit.replace('@', '-')}.service"

    @property
    def drop_in_text(self) -> str:
        """Return the drop-in. The prefix + runs the gate outside the unit's sandbox.

        PostgreSQL recovers by itself when the kernel kills a backend for lack of memory, but by
        default systemd would then stop the whole unit.
        """
        data_dir = self.member.server.data_dir
        words = [*map(_command_word, self._command), "--unit %n", _command_word(data_dir)]
        command = " ".join(words)
        command = f'"+{command[1:]}' if command.startswith('"') else f"+{command}"
        return (
            f"[Unit]\nRequiresMountsFor={_unit_word(self.state_dir)}\n"
            f"Wants={self.watcher_unit}\nAfter={self.watcher_unit}\n"
            f"Wants={self.shutdown_unit}\n\n"
            f"[Service]\nOOMPolicy=continue\nExecStartPre={command}"
        )

    @property
    def watcher_text(self) -> str:
        server = self.member.server
        unit = ["--unit", f"{self.unit}.service"]  # for the override command that the watcher logs
        words = [self.path, "--state-dir", self.state_dir, *unit, "--watch", server.data_dir]
        return WATCHER_UNIT.format(
            unit=self.unit,
            mounts=f"{_unit_word(self.state_dir)} {_unit_word(server.data_dir)}",
            shutdown_unit=self.shutdown_unit,
            owner=server.owner,
            command=" ".join(map(_command_word, words)),
        )

    @property
    def shutdown_text(self) -> str:
        server = self.member.server
        words = [self.path, "--state-dir", self.state_dir, "--shutdown", server.data_dir]
        return SHUTDOWN_UNIT.format(
            unit=self.unit,
            mounts=f"{_unit_word(self.state_dir)} {_unit_word(server.data_dir)}",
            tunnels="".join(f" {unit}" for unit in self.member.host.tunnels),
            environment=_unit_word(f"FAILOVERD_SUPERUSER={server.superuser or 'postgres'}"),
            command=" ".join(map(_command_word, words)),
        )

    @property
    def session_text(self) -> str:
        return f"[Unit]\nBefore={self.shutdown_unit}"

    def step(self) -> Step:
        server, script = self.member.server, start_gate()
        arguments = {
            "owner": server.owner, "path": self.path, "sum": checksum(script), "content": script,
            "data_dir": server.data_dir, "state_dir": self.postgres.host_state_dir,
            "unit": self.unit, "drop_in": self.drop_in if self.unit else "",
            "drop_in_text": self.drop_in_text,
            "watcher": self.watcher_unit if self.unit else "", "watcher_text": self.watcher_text,
            "shutdown_text": self.shutdown_text, "session_text": self.session_text,
            "bin_dir": server.bin_dir, "socket_dir": server.socket_dir, "port": str(server.port),
            "superuser": server.superuser,
        }  # fmt: skip
        to_paste = [
            f"# First, on failoverd's host: failoverd start-gate > {SCRIPT_NAME}",
            f"install -D -m 755 {SCRIPT_NAME} {shlex.quote(self.path)} &&",
            shlex.join([*self._command, "--register", server.data_dir]),
        ]
        if self.unit:
            to_paste[-1] += " &&"
            to_paste += [
                _install_text(self.drop_in_text, self.drop_in),
                _install_text(self.watcher_text, f"{UNITS}/{self.watcher_unit}"),
                _install_text(self.shutdown_text, f"{UNITS}/{self.shutdown_unit}"),
                _install_text(self.session_text, f"{SESSION_DROP_INS}/{self.shutdown_unit}.conf"),
                "systemctl daemon-reload &&",
                f"systemctl start --no-block {self.shutdown_unit} &&",
                f"systemctl enable {self.watcher_unit} && systemctl restart {self.watcher_unit}",
            ]
        to_paste[-1] += " && sync"
        caller = f"a drop-in for {self.unit}" if self.unit else "a line in your start script"
        units = (
            f"the unit {self.watcher_unit}, which runs its watcher\n"
            f"the unit {self.shutdown_unit}, which announces a shutdown of the host"
        )
        return Step(
            self.member.name, f"{self.path}: the start gate, run by {caller}", Kind.START_GATE,
            arguments, needs_root=bool(self.unit), instead="\n".join(to_paste),
            summary="the start gate" + " and its watcher" * bool(self.unit),
            details=units * bool(self.unit),
        )  # fmt: skip


def reminders(gates: Sequence[StartGate]) -> Iterator[str]:
    """Yield the reminders about start scripts, once for all hosts to which the same one applies."""
    for text in dict.fromkeys(gate.reminder for gate in gates if gate.reminder):
        yield f"On {listed(gate.member.name for gate in gates if gate.reminder == text)}, {text}"


def _install_text(text: str, path: str) -> str:
    """Return the commands that write a file, to be followed by another command.

    The `install` of Rust coreutils cannot replace a file with the contents of a pipe.
    """
    return (
        f"file=$(mktemp) && printf '%s\\n' {shlex.quote(text)} >\"$file\" &&\n"
        f'install -D -m 644 "$file" {shlex.quote(path)} && rm "$file" &&'
    )


def _unit_word(text: str) -> str:
    """Quote a word for a unit file. Source: systemd.syntax(7), "Quoting"."""
    if re.fullmatch(r"[\w@./:+-]+", text):
        return text
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'"{escaped}"'


def _command_word(text: str) -> str:
    """Quote a word for a unit's command line, in which systemd also expands variables."""
    return _unit_word(text).replace("$", "$$")
