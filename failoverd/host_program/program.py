"""Assemble the shell program that runs on a database host from the *.sh files below this folder.

The program is normally sent over SSH, preceded by its arguments as shell assignments. Each call
runs one operation, called a verb. Only the functions that the verb needs are sent: a shell takes 10
ms to read the whole program, or 80 ms if it reads byte by byte.

Alternatively, the program is installed as a file, and is then the only command that the daemon's
SSH key may run on that host.

The subfolders only group the files. All functions share one namespace, and the files are assembled
in the order of their names, so moving one does not change the program or its digest.
"""

import functools
import hashlib
import re
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path

from failoverd.core.facts.barman import CORRECTED_COMMAND
from failoverd.core.facts.dead_man import (
    ANSWER_WITHIN_S,
    ASK_EVERY_S,
    RELEASE_LEAD_S,
    RENEWAL_SLACK_S,
    SHORT_BELOW_S,
    SLOW_HEARTBEAT_S,
    SLOW_TTL_S,
    TAKE_HOLD_EVERY_S,
    WITNESS_GRANT_S,
)
from failoverd.core.facts.secret_settings import SECRET_CHANGES
from failoverd.host_program.status_query import LOCK_WAIT, WHOLE_STATUS

_FIRST = (
    "prologue",
    "arguments",
    "utilities",
    "observe",
    "may_act",
    "spares",
    "gate",
    "safeguards",
    "derived",
    "lease",
    "dead_man",
    "last_error",
    "unlogged_files",
    "status",
    "silence",
    "steps",
    "probe_peer",
)
"""The *.sh files that are placed first in the assembled shell program.

They hold the most frequently used operations and the functions that those need.
"""

LEAVING_A_PROCESS = {"dead_man_arm": "dead_man_watch", "rejoin_start": "rejoin_run"}
"""Maps each operation that starts a background process to the operation that process runs."""

_PLACEHOLDERS = {
    "@STATUS@": WHOLE_STATUS,
    "@LOCK_WAIT@": LOCK_WAIT,
    "@CORRECTED_COMMAND@": CORRECTED_COMMAND,
    "@SECRET_CHANGES@": SECRET_CHANGES,
    # These look like variables, so that shellcheck can parse them in arithmetic.
    "__ANSWER_WITHIN_S__": f"{ANSWER_WITHIN_S:g}",
    "__ASK_EVERY_CS__": f"{ASK_EVERY_S * 100:.0f}",
    "__LEAST_GRANT_LEFT_CS__": f"{(WITNESS_GRANT_S - ANSWER_WITHIN_S) * 100:.0f}",
    "__RELEASE_LEAD_CS__": f"{RELEASE_LEAD_S * 100:.0f}",
    "__RENEWAL_SLACK_CS__": f"{RENEWAL_SLACK_S * 100:.0f}",
    "__SHORT_BELOW_CS__": f"{SHORT_BELOW_S * 100:.0f}",
    "__SLOW_HEARTBEAT_CS__": f"{SLOW_HEARTBEAT_S * 100:.0f}",
    "__LONG_FROM_CS__": f"{(SLOW_TTL_S + RENEWAL_SLACK_S) * 100:.0f}",
    "__TAKE_HOLD_EVERY_CS__": f"{TAKE_HOLD_EVERY_S * 100:.0f}",
    "__WITNESS_GRANT_CS__": f"{WITNESS_GRANT_S * 100:.0f}",
}
"""The values that the daemon's code defines, and the words that they replace in the *.sh files."""

_NAME = re.compile(r"[a-z][a-z0-9_]*")


NEWER_ARGUMENTS = frozenset({"explain_silence", "subscriptions", "taken_from"})
"""The arguments that an installed program may not know, although `is_outdated` accepts its status.

They are sent after an empty FD_program line, because that program refuses an unknown argument
before the line, and skips one after it. Every operation must therefore also work without them.
"""


@functools.cache
def shell_files() -> Mapping[str, Path]:
    """Return the *.sh files of all subfolders by their stem, in the order of their names."""
    files = sorted(Path(__file__).parent.glob("*/*.sh"), key=lambda file: file.name)
    by_stem = {file.stem: file for file in files}
    assert len(by_stem) == len(files), "two files of the host program have the same name"
    return by_stem


@functools.cache
def _file_texts() -> Mapping[str, str]:
    """Read all files at once, because a package upgrade may replace or remove them later."""
    return {name: file.read_text() for name, file in shell_files().items()}


def shell_text(name: str) -> str:
    """Return the text of the *.sh file with this stem, with its placeholders filled in."""
    text = _file_texts()[name]
    for placeholder, value in _PLACEHOLDERS.items():
        text = text.replace(placeholder, value)
    return text


@functools.cache
def source() -> str:
    """Return the full text of the shell program for database hosts, without any arguments."""
    prologue, *rest = _texts()
    return "".join((prologue, f"DIGEST={digest()}\n", *rest))


_FUNCTION = re.compile(r"^([a-z]\w*)\(\) (?:\{[^\n]*\}|\{.*?^\})\n", re.MULTILINE | re.DOTALL)
_WORD = re.compile(r"\w+")
_COMMENT = re.compile(r"^[ \t]*#(?!!).*\n", re.MULTILINE)


@functools.cache
def source_for(verb: str) -> str:
    """Return the parts of the shell program that one operation (`verb`) needs.

    These are the top-level code and all reachable functions. A function counts as reachable if its
    name occurs as a word in reachable code. That includes messages and trailing comments, but not
    comments on lines of their own.
    """
    pieces, words_in = _pieces()
    needed = {"", *_reachable({f"verb_{verb}", "made_of", *words_in[""]}, words_in)}
    return "".join(text for name, text in pieces if name in needed)


def utilities_for(script: str) -> str:
    """Return the functions of utilities.sh that a script outside the host program needs."""
    text = _COMMENT.sub("", shell_text("utilities"))
    functions = {function[1]: function[0] for function in _FUNCTION.finditer(text)}
    words_in = {name: frozenset(_WORD.findall(body)) for name, body in functions.items()}
    needed = _reachable(set(_WORD.findall(_COMMENT.sub("", script))), words_in)
    return "".join(body for name, body in functions.items() if name in needed)


def _reachable(words: set[str], words_in: Mapping[str, frozenset[str]]) -> set[str]:
    """Return the functions that these words name, and all functions that those can call."""
    needed: set[str] = set()
    while added := (words & words_in.keys()) - needed:
        needed |= added
        words = {word for name in added for word in words_in[name]}
    return needed


@functools.cache
def _pieces() -> tuple[Sequence[tuple[str, str]], Mapping[str, frozenset[str]]]:
    """Split the shell program into its functions and the top-level code between them.

    Return the pieces as (function name, text) pairs, and the words that occur in each function.
    Top-level code has "" as its name.

    The words are used to find which functions an operation needs. For top-level code, they are
    taken only from the first *.sh file. This leaves out the dispatch code, which names every
    operation and would make all functions look necessary.
    """
    text, end = _COMMENT.sub("", source()), 0
    pieces: list[tuple[str, str]] = []
    for function in _FUNCTION.finditer(text):
        pieces += [("", text[end : function.start()]), (function[1], function[0])]
        end = function.end()
    pieces.append(("", text[end:]))
    words = {name: frozenset(_WORD.findall(body)) for name, body in pieces if name}
    top_level = _FUNCTION.sub("", _COMMENT.sub("", _texts()[0]))
    return pieces, {**words, "": frozenset(_WORD.findall(top_level))}


@functools.cache
def _texts() -> tuple[str, ...]:
    texts = {name: shell_text(name) for name in shell_files()}
    del texts["installed"], texts["standalone_gate"]
    first = [texts.pop(name) for name in (*_FIRST, "dispatch_probes")]
    last = texts.pop("dispatch")
    return (*first, *texts.values(), last)


@functools.cache
def digest() -> str:
    """Return a short hash of the shell program. An installed copy reports it as its version."""
    return hashlib.sha256("".join(_texts()).encode()).hexdigest()[:16]


def program(arguments: Mapping[str, str]) -> bytes:
    """Return the script to pipe to `sh -s`: the arguments, then the code for the operation.

    Raises ValueError if a name is not a valid shell variable name or a value contains a NUL.
    """
    lines: list[str] = []
    newer = {name: arguments[name] for name in sorted(NEWER_ARGUMENTS & arguments.keys())}
    ordered = {name: arguments[name] for name in sorted(arguments.keys() - newer.keys())}
    if newer:
        ordered |= {"program": "", **newer}
    for name, value in ordered.items():
        if not _NAME.fullmatch(name) or "\0" in value:
            raise ValueError(f"invalid argument for the host program: {name!r}")
        lines.append(f"FD_{name}={shlex.quote(value)}\n")
    verb = arguments.get("verb", "")
    if verb in LEAVING_A_PROCESS:
        lines.append(f"FD_program={shlex.quote(source_for(LEAVING_A_PROCESS[verb]))}\n")
    return ("".join(lines) + source_for(verb)).encode(errors="surrogateescape")


PINNED = (
    "become", "bin_dir", "data_dir", "debian_cluster", "port", "root", "server_log", "service",
    "socket_dir", "start_command", "state_dir", "stop_command", "superuser",
    "unrelated_managers", "copy_command",
)  # fmt: skip
"""The arguments whose values are fixed when the shell program is installed on a host.

They decide which commands run and where, so a caller must not be able to change them.
"""

NOT_OF_DATABASES = frozenset({"databases", "virtual_ip"})

_HEAD = """\
#!/bin/sh
set -uf
umask 077
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export PATH LC_ALL=C
"""


def verbs() -> frozenset[str]:
    """Return the names of all operations (verbs) that the shell program implements."""
    return frozenset(re.findall(r"^verb_(\w+)\(\)", source(), re.MULTILINE))


def names() -> frozenset[str]:
    """Return the names of the arguments that an installed program accepts."""
    arguments = {name for name in re.findall(r"FD_([a-z][a-z0-9_]*)", source()) if name[-1] != "_"}
    for setting in re.findall(r"\b(restore_\w+)_b64\b", source()):
        arguments |= {f"{setting}_b64", f"{setting}_unset"}
    return frozenset(arguments) - {"program", "file", "lines", "name"}


def installed(
    pinned: Mapping[str, str],
    become: Sequence[str] = (),
    addresses: Sequence[str] = (),
    interfaces: Sequence[str] = (),
) -> str:
    """Return the shell program as a file to install as the SSH key's forced command.

    The parameter `become` is the command, such as sudo, that switches from the SSH user to the
    owner of the data directory.
    """
    allowed = verbs() - NOT_OF_DATABASES - frozenset(LEAVING_A_PROCESS.values())
    if addresses:
        allowed |= {"virtual_ip"}
    constants = {
        "BECOME": " ".join(become),
        "VERBS": " ".join(sorted(allowed)),
        "NAMES": " ".join(sorted(names())),
        "PINNED": " ".join(PINNED),
        **{f"PINNED_{name}": pinned.get(name, "") for name in PINNED},
        "AMONG_address": " ".join(addresses),
        "AMONG_interface": " ".join(interfaces),
    }
    gate = _file_texts()["installed"]
    lines = "".join(f"{name}={shlex.quote(value)}\n" for name, value in constants.items())
    return _HEAD + lines + gate + source()


def start_gate() -> str:
    """Return the text of failoverd-start-gate and its watcher, which is the same on every host."""
    gate = _file_texts()["standalone_gate"]
    gate = gate.replace("# @UTILITIES@\n", utilities_for(gate))
    # Without the digest, the text changes only when the gate or the watcher does.
    return gate + source_for("dead_man_watch").replace(digest(), "")


@functools.cache
def start_gate_sum() -> str:
    """Return the SHA-256 of the start gate's text."""
    return hashlib.sha256(start_gate().encode()).hexdigest()
