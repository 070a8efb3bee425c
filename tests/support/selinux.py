"""Tells whether Red Hat's SELinux policy leaves a service's program unconfined.

The label of the file decides, after links are resolved. systemd runs bin_t and usr_t as
unconfined_service_t, and a shell as initrc_t, which is unconfined too. With another label, such as
the lib_t of everything in /usr/lib, the program stays in systemd's domain or does not start.
Source: corecommands.fc, libraries.fc and init.te in fedora-selinux/selinux-policy.
"""

import re
import shlex
from pathlib import PurePosixPath

_FOLDERS = {
    "/bin", "/usr/bin", "/usr/libexec", "/usr/local/bin", "/opt/failoverd/bin",  # bin_t
    "/usr/local/libexec", "/opt/failoverd",  # usr_t
}  # fmt: skip
_OTHERS_PROGRAMS = {"sh", "true"}
"""The policy labels many programs by name, so look up each new one before adding it."""


def programs_of(unit_text: str) -> set[str]:
    """Return the programs that a unit starts, without prefixes such as + and -."""
    commands = re.findall(r"(?m)^Exec\w+=(.+)", unit_text)
    return {shlex.split(command)[0].lstrip("+-!@:") for command in commands}


def is_unconfined(program: str) -> bool:
    path = PurePosixPath(program)
    is_known = path.name.startswith("failoverd") or path.name in _OTHERS_PROGRAMS
    return is_known and str(path.parent) in _FOLDERS
