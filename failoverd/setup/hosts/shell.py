"""Runs shell scripts for `failoverd setup`, locally or over SSH, as root if possible.

It uses the system's `ssh`, so that the operator's SSH configuration, agent and known hosts apply.
Each host gets one shared connection, so a passphrase is entered only once.
"""

import contextlib
import getpass
import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from failoverd.text import visible

CONNECT_S, COMMAND_S = 15, 120
TARGET = re.compile(r"(?:[^\s@-][^\s@]*@)?[A-Za-z0-9_\[:][A-Za-z0-9_.:%\]-]*")
"""Matches a valid SSH destination. ssh would read one with a leading hyphen as an option."""
_OUTPUT_BEGINS = "failoverd-output-begins"
"""A line that separates a script's output from anything that the login shell prints."""


class SetupError(Exception):
    """An error that stops setup. Its message states the problem and the next step."""


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    output: str
    errors: str

    @property
    def complaint(self) -> str:
        """Return the last line of output, which usually states why the script failed."""
        lines = [line for line in (self.errors or self.output).splitlines() if line.strip()]
        return visible(lines[-1]) if lines else f"exit status {self.status}"


@dataclass
class Shell:
    """Runs scripts on one host, as root or as the owner of the data directory."""

    called: str
    """The host as given on the command line, or "" for the local host."""
    words: tuple[str, ...] = ()
    """The ssh command that precedes each remote command. It is empty for the local host."""
    become: tuple[str, ...] = ()
    password: str | None = field(default=None, repr=False)
    user: str = "root"
    """The user that scripts run as."""
    address: str = ""
    """The host name or address to put in failoverd's configuration."""
    port: int = 22
    own_address: str = ""
    """The host's IP address in the SSH connection."""
    seen_from: str = ""
    """The local host's IP address, as seen by the remote host."""

    def run(self, script: str, timeout_s: float = COMMAND_S) -> Answer:
        """Run a script on the host. Raises SetupError on a timeout.

        The script runs as root if `become_root` has switched to root.
        """
        command, script = self._invocation(script)
        try:
            done = subprocess.run(
                command, input=script, capture_output=True, text=True, errors="surrogateescape",
                timeout=timeout_s, check=False,
            )  # fmt: skip
        except subprocess.TimeoutExpired:
            raise SetupError(
                f"{self.called or 'this machine'} did not answer within {timeout_s:.0f} s"
            ) from None
        output = done.stdout.split(f"{_OUTPUT_BEGINS}\n", 1)[-1]
        return Answer(done.returncode, output, done.stderr)

    def stream(self, script: str, show: Callable[[str], None]) -> int:
        """Run a script without a timeout, and return its exit status.

        Each line of its output is passed to the function `show` as it arrives.
        """
        command, script = self._invocation(script)
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            with contextlib.suppress(BrokenPipeError), process.stdin:
                process.stdin.write(script.encode(errors="surrogateescape"))
            for raw in process.stdout:
                # A progress meter, such as dpkg's, overwrites its line after a carriage return.
                line = raw.decode(errors="surrogateescape").rstrip("\r\n").rpartition("\r")[2]
                if line != _OUTPUT_BEGINS:
                    show(line)
        return process.returncode

    def spawn(self, script: str) -> tuple[subprocess.Popen[bytes], bytes]:
        """Start a script that keeps reading its input. Return the process and what to send first.

        Ctrl-C does not reach the process, so the script sees only the end of its input.
        """
        size = len(script.encode(errors="surrogateescape"))
        command, script = self._invocation(script, f"head -c {size}")
        process = subprocess.Popen(
            command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, process_group=0,
        )  # fmt: skip
        return process, script.encode(errors="surrogateescape")

    @contextlib.contextmanager
    def kept_open(self) -> Iterator[None]:
        """Keep the shared connection from closing when idle, as a new login may ask a question."""
        with subprocess.Popen(
            [*self.words, "cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as session:  # fmt: skip
            try:
                yield
            finally:
                session.kill()

    def _invocation(self, script: str, read: str = "cat") -> tuple[list[str], str]:
        """Return the command that runs a script, and the text for its standard input."""
        if self.password is not None:
            script = f"{self.password}\n{script}"
        # Read the whole script first, so that a command that reads stdin cannot consume the rest.
        command = [*self.become, "sh", "-c", f'echo {_OUTPUT_BEGINS}; eval "$({read})"']
        if self.words:
            command = [*self.words, shlex.join(command)]
        return command, script

    def become_root(self) -> None:
        """Switch to root with sudo if necessary, asking for its password once.

        If sudo is unavailable, scripts keep running as the login user.
        """
        script = (
            'uid=$(id -u); echo "$uid"; id -un; echo "${SSH_CONNECTION-}"\n'
            '[ "$uid" != 0 ] && sudo -n true 2>/dev/null && echo sudo'
        )
        result = self.run(script, CONNECT_S)
        lines = result.output.splitlines()
        if len(lines) < 3:
            raise SetupError(
                f"cannot run commands on {self.called or 'this machine'}: {result.complaint}"
            )
        self.user = lines[1]
        if len(connection := lines[2].split()) > 2:  # source: ssh(1), SSH_CONNECTION
            self.seen_from, self.own_address = connection[0], connection[2]
        if lines[0] == "0":
            return
        if lines[3:] == ["sudo"]:
            self.become, self.user = ("sudo", "-n"), "root"
        elif sys.stdin.isatty():
            self._ask_for_sudo()

    def _ask_for_sudo(self) -> None:
        where = self.called or "this machine"
        question = f"Password for sudo on {where} (leave empty to continue as {self.user}): "
        with contextlib.suppress(EOFError):
            self.password = getpass.getpass(question) or None
        if self.password is None:
            return
        self.become = ("sudo", "-k", "-S", "-p", "")
        if (refused := self.run("exit 0")).status != 0:
            raise SetupError(
                f"{self.user} may not become root on {where}: {refused.complaint}."
                f" Log in as root, or as the owner of the data directory"
            )
        self.user = "root"


def in_parallel[Item, Result](
    function: Callable[[Item], Result], items: Sequence[Item]
) -> list[Result]:
    """Call the function for all items at once, and return the results in order."""
    with ThreadPoolExecutor(max(1, len(items))) as pool:
        return list(pool.map(function, items))


def this_machine(folder: Path) -> Shell:
    """Return a local shell, which uses sudo only if the user cannot write to `folder`."""
    shell = Shell("")
    nearest = next(path for path in (folder, *folder.parents) if os.access(path, os.F_OK))
    if not os.access(nearest, os.W_OK):
        shell.become_root()
    return shell


@contextlib.contextmanager
def logged_in() -> Iterator[Logins]:
    """Provide SSH connections that are closed when the context exits."""
    if shutil.which("ssh") is None:
        raise SetupError("`ssh` is not installed on this machine: install openssh-client")
    # Use /tmp, because $TMPDIR may be too long for the path of a Unix socket.
    with tempfile.TemporaryDirectory(prefix="failoverd-", dir="/tmp") as folder:
        logins = Logins(Path(folder))
        try:
            yield logins
        finally:
            logins.end()


def _ssh_configuration(target: str) -> dict[str, str]:
    """Return the SSH options that apply to a host, from `ssh -G`. Their names are lower case."""
    query = ["ssh", "-G", "--", target]
    resolved = subprocess.run(query, capture_output=True, errors="replace", check=False).stdout
    return dict(line.split(" ", 1) for line in resolved.splitlines() if " " in line)


@dataclass(frozen=True, slots=True)
class KnownHostsEntry:
    file: Path
    host: str
    port: int


def known_hosts_entry(target: str) -> KnownHostsEntry | None:
    """Return where the user's ssh looks up a host's key, or None if that is no plain file."""
    options = _ssh_configuration(target) if shutil.which("ssh") else {}
    file = Path(options.get("userknownhostsfile", "").partition(" ")[0]).expanduser()
    if not (file.is_absolute() and file.is_file()):
        return None
    file = file.resolve()  # Replacing a symbolic link would cut it.
    if alias := options.get("hostkeyalias"):
        return KnownHostsEntry(file, alias, 22)  # An alias is stored without a port.
    return KnownHostsEntry(file, options["hostname"], int(options["port"]))


class Logins:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._numbers = itertools.count()
        self._shells: dict[tuple[str, bool], Shell] = {}
        self._connections: list[tuple[str, list[str]]] = []

    def to(self, target: str, *, directly: bool = True) -> Shell:
        """Connect to a host and return its shell. Raises SetupError if the login fails.

        If the `directly` parameter is true, any configured jump host is bypassed, because the
        daemon uses none. The host then sees this machine's address, so setup grants access to this
        machine and not to the jump host.
        """
        if (target, directly) in self._shells:
            return self._shells[target, directly]
        if TARGET.fullmatch(target) is None:
            raise SetupError(f"{target!r} is not a host; write a name, an address or USER@HOST")
        configured = _ssh_configuration(target)
        skips_jump_host = directly and any(
            configured.get(name, "none") != "none" for name in ("proxyjump", "proxycommand")
        )
        control = self._folder / str(next(self._numbers))
        options = ["-o", f"ControlPath={control}", "-o", "ControlPersist=60", "-T"]
        if skips_jump_host:
            options += ["-o", "ProxyCommand=none"]  # this overrides ProxyJump too
        if "remotecommand" in configured:  # OpenSSH before 7.6 rejects the option
            options += ["-o", "RemoteCommand=none"]
        errors = control.with_suffix(".errors")
        command = ["ssh", "-M", "-N", "-f", *options, "-o", f"ConnectTimeout={CONNECT_S}"]
        if configured.get("serveraliveinterval", "0") == "0":  # A lost host would go unnoticed.
            command += ["-o", f"ServerAliveInterval={CONNECT_S}"]
        if not sys.stdin.isatty():
            command += ["-o", "BatchMode=yes"]
        # Capture output in a file, because the background ssh would hold a pipe open forever.
        # Passphrase prompts still go to the terminal.
        with errors.open("w+") as output:
            done = subprocess.run(
                [*command, "--", target], stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                check=False,
            )  # fmt: skip
        if done.returncode != 0:
            reason = Answer(done.returncode, errors.read_text(errors="replace"), "").complaint
            if skips_jump_host:
                raise SetupError(
                    f"cannot log in to {target} without the jump host or ProxyCommand in your SSH"
                    f" configuration: {reason}\nThe daemon connects directly. Allow that, or run"
                    " failoverd on a machine that reaches the database hosts. Nothing was changed."
                    f"\nTest it with: ssh -o ProxyCommand=none {target}"
                )
            raise SetupError(
                f"cannot log in to {target}: {reason}\n"
                f"This command uses your SSH configuration. Test it with: ssh {target}"
                + _agent_hint()
            )
        self._connections.append((target, options))
        shell = Shell(target, ("ssh", *options, "--", target))
        shell.address = configured.get("hostname", target.rpartition("@")[2])
        shell.port = int(configured.get("port", "22"))
        shell.become_root()
        self._shells[target, directly] = shell
        return shell

    def to_all(
        self, targets: Sequence[str], *, directly: bool = True
    ) -> dict[str, Shell | SetupError]:
        """Connect to several hosts, and return the shell or the error for each.

        On a terminal they are connected one by one, because each may ask for a password.
        """

        def log_in(target: str) -> Shell | SetupError:
            try:
                return self.to(target, directly=directly)
            except SetupError as error:
                return error

        distinct = list(dict.fromkeys(targets))
        shells = map(log_in, distinct) if sys.stdin.isatty() else in_parallel(log_in, distinct)
        return dict(zip(distinct, shells, strict=True))

    def end(self) -> None:
        def close(connection: tuple[str, list[str]]) -> None:
            target, options = connection
            command = ["ssh", *options, "-O", "exit", "--", target]
            subprocess.run(command, capture_output=True, check=False)

        in_parallel(close, self._connections)


def _agent_hint() -> str:
    """Return a line on forwarding an SSH agent if the user has neither one nor a key, or ""."""
    if os.environ.get("SSH_AUTH_SOCK") or any(Path("~/.ssh").expanduser().glob("id_*")):
        return ""
    return (
        "\nNo SSH agent is set. To use yours, log in to this host with `ssh -A`, and run"
        " failoverd with `sudo --preserve-env=SSH_AUTH_SOCK`."
    )
