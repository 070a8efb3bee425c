"""Build the commands that fix a failed check, ready to paste."""

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from failoverd.core.facts.values import NodeName
from failoverd.text import shell_word

_OPERATORS = frozenset("#;&|>\n")


@dataclass(frozen=True, slots=True)
class Fix:
    """A command with the host and user to run it as, or a snippet of failoverd's configuration."""

    node: str
    """The node on whose host to run the command. Empty means failoverd's own host."""
    user: str
    command: str
    note: str = ""
    hba_rule: str = field(default="", compare=False)
    """The rule that the command is to put into pg_hba.conf, if it edits that file."""
    is_setups: bool = field(default=False, compare=False)
    """Whether `failoverd setup` makes an equivalent change."""

    def with_option(self, option: str) -> Fix:
        """Return the fix with `option` appended, if it is a single failoverd command."""
        program = self.command.partition(" ")[0]
        is_own = not self.node and program == "failoverd" and _OPERATORS.isdisjoint(self.command)
        return replace(self, command=f"{self.command}{option}") if is_own else self

    def __str__(self) -> str:
        """Format the fix for pasting into a shell, with any explanation as a comment."""
        where = [f"on {self.node} as {self.user}"] if self.node else []
        comment = ", ".join([*where, *([self.note] if self.note else [])])
        return f"{self.command}   # {comment}" if comment else self.command


def here(command: str, note: str = "") -> Fix:
    """Return a fix that applies to failoverd's own host or configuration, not a database host."""
    return Fix("", "", command, note)


RESTORE = here("failoverd setup", "this restores everything that setup has installed")


def of_setup(fix: Fix) -> Fix:
    return replace(fix, is_setups=True)


def for_rule(rule: str, fix: Fix) -> Fix:
    return replace(fix, hba_rule=rule)


def as_root(node: str, command: str, note: str = "") -> Fix:
    return Fix(node, "root", command, note)


def as_postgres(node: str, command: str, note: str = "") -> Fix:
    """Return a fix to run as the owner of the data directory."""
    return Fix(node, "postgres", command, note)


def start_server(node: str, arguments: Mapping[str, str], unit: str, note: str = "") -> Fix:
    """Return the command that starts the server in the way that its host runs it.

    `arguments` are the host program's arguments for the server, and `unit` is its systemd unit.
    """
    if "\n" in arguments.get("start_command", ""):  # Its arguments may contain a password.
        return here(f"run postgres.start_command on {node}, as the data directory's owner", note)
    if arguments.get("start_command"):
        return as_postgres(node, shell_word(arguments["start_command"]), note)
    if unit or arguments.get("service"):
        return as_root(node, f"systemctl start {shell_word(unit or arguments['service'])}", note)
    if arguments.get("debian_cluster"):
        version, _, name = arguments["debian_cluster"].partition("/")
        return as_root(node, f"pg_ctlcluster {version} {shell_word(name)} start", note)
    if arguments.get("bin_dir") and arguments.get("data_dir"):
        log = f"{arguments['data_dir']}/failoverd-start.log"
        argv = [f"{arguments['bin_dir']}/pg_ctl", "-D", arguments["data_dir"], "-l", log, "start"]
        return as_postgres(node, shlex.join(argv), note)
    return as_root(node, "systemctl start postgresql", note)


def reload_server(arguments: Mapping[str, str]) -> str:
    """Return a command that reloads the server's configuration without a connection."""
    return pg_ctl(arguments, "reload")


def pg_ctl(arguments: Mapping[str, str], *words: str) -> str:
    """Return a command that runs pg_ctl on the server.

    `arguments` are the host program's arguments for the server. Debian has no pg_ctl in PATH.
    """
    if not (arguments.get("bin_dir") and arguments.get("data_dir")):
        return shlex.join(["pg_ctl", *words])
    return shlex.join([f"{arguments['bin_dir']}/pg_ctl", "-D", arguments["data_dir"], *words])


def add_access_rule(node: str, rule: str) -> Fix:
    """Return a fix that puts a rule at the top of pg_hba.conf, because the first match wins."""
    script = shell_word("1i " + rule.replace("\\", "\\\\"))
    file = "\"$(psql -Atc 'show hba_file')\""
    command = f"sed -i --follow-symlinks {script} {file} && {psql(RELOAD)}"
    return for_rule(rule, as_postgres(node, command))


def allow_local_superuser(node: str, arguments: Mapping[str, str]) -> Fix:
    """Return a fix that lets the data directory's owner connect over the Unix socket."""
    folder = '"$PGDATA"'
    if arguments.get("debian_cluster"):
        folder = shell_word(f"/etc/postgresql/{arguments['debian_cluster']}")
    elif arguments.get("data_dir"):
        folder = shell_word(arguments["data_dir"])
    rule, note = "local all postgres peer", "also check postgres.socket_dir and postgres.superuser"
    command = f"sed -i '1i {rule}' {folder}/pg_hba.conf && {reload_server(arguments)}"
    return for_rule(rule, as_postgres(node, command, note))


_USUAL_PROGRAM = "/usr/local/libexec/failoverd-host"
_PROGRAM_PATHS = f"{_USUAL_PROGRAM} /opt/failoverd/failoverd-host ~/failoverd-host"
"""The paths where `failoverd setup` may have installed the host program."""


def authorize_key(node: str, user: str, public_key: str) -> Fix:
    """Return a command that adds failoverd's SSH key to a user's authorized_keys.

    The key may run only the host program. If that is missing, the next `check` says so.
    """
    script = (
        f"program={_USUAL_PROGRAM}; for path in {_PROGRAM_PATHS}; do"
        ' [ ! -e "$path" ] || program=$path; done;'
        r' options="restrict,command=\"$program\"";'
        f' umask 077; mkdir -p ~/.ssh; echo "$options" {shell_word(public_key)}'
        " >> ~/.ssh/authorized_keys"
    )
    command = f"su {shell_word(user)} -s /bin/sh -c {shell_word(script)}"
    note = "or run failoverd setup, which also restricts the key by address"
    return of_setup(as_root(node, command, note))


SYSTEMCTL_VERBS = ("start", "stop", "mask", "unmask", "disable", "enable")
"""The systemctl commands that the host program runs through sudo."""


def allow_systemctl(node: str, user: str, unit: str) -> Fix:
    """Return a fix that lets a user control one systemd unit through sudo.

    Each verb gets its own rule, because a wildcard in sudoers also matches further arguments.
    """
    prefix = shell_word(f"{_sudoers_user(user)} ALL=(root) NOPASSWD: /usr/bin/systemctl")
    # A backslash is unescaped twice: by the parser of sudoers, and then by fnmatch.
    escaped = shell_word(unit.replace("\\", "\\" * 4).replace(":", "\\:"))
    verbs = " ".join(SYSTEMCTL_VERBS)
    rules = f"for verb in {verbs}; do printf '%s %s %s\\n' {prefix} $verb {escaped}; done"
    return of_setup(_write_sudoers(node, rules, f"unit_{unit}"))


def allow_become(node: str, user: str) -> Fix:
    """Return a fix that lets the SSH user run commands as postgres."""
    rule = shell_word(f"{_sudoers_user(user)} ALL=(postgres) NOPASSWD: ALL")
    return _write_sudoers(node, f"printf '%s\\n' {rule}", f"become_{user}")


def allow_sudo_without_terminal(node: str, user: str) -> Fix:
    """Return a fix that exempts a user from sudo's `requiretty`."""
    rule = shell_word(f"Defaults:{_sudoers_user(user)} !requiretty")
    return _write_sudoers(node, f"printf '%s\\n' {rule}", f"tty_{user}")


def _sudoers_user(user: str) -> str:
    return re.sub(r"[\\ ,:=!()#]", r"\\\g<0>", user)


def _write_sudoers(node: str, print_rules: str, name: str) -> Fix:
    """Return a fix that writes rules to their own file. sudo skips file names with a dot."""
    file = f"/etc/sudoers.d/failoverd_{re.sub('[^A-Za-z0-9_@-]', '_', name)}"
    return as_root(node, f"{print_rules} > {file} && chmod 440 {file}")


def psql(*statements: str) -> str:
    return " ".join(["psql", *(f"-c {shell_word(statement)}" for statement in statements)])


RELOAD = "select pg_reload_conf()"


def alter_system(
    node: NodeName, setting: str, value: str, note: str = "", *, restart: bool = False
) -> Fix:
    """Return a fix that changes a setting with ALTER SYSTEM. `value` must be quoted as SQL."""
    change = f"alter system set {setting} = {value}"
    if restart:
        return as_postgres(
            node, psql(change), "then restart PostgreSQL (a primary only with failoverd restart)"
        )
    return as_postgres(node, psql(change, RELOAD), note)
