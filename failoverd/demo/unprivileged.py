"""Reruns the demo as a non-root user, because PostgreSQL refuses to run as root.

The first choice is to switch users while keeping the capability to read files under /root. The
second is a user namespace that maps root to another user ID. The last is a plain user switch.

`python -m failoverd.demo.unprivileged UID GID COMMAND...` runs a command in such a namespace.
"""

import contextlib
import ctypes
import os
import pwd
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

_CLONE_NEWUSER = 0x10000000


def needed() -> bool:
    """Return whether the demo must switch users. initdb refuses root and users without a name."""
    try:
        pwd.getpwuid(os.geteuid())
    except KeyError:
        return True
    return os.geteuid() == 0


def another_user() -> pwd.struct_passwd:
    """Return a named non-root user, preferring `postgres` and then `nobody`."""
    others = [user for user in pwd.getpwall() if user.pw_uid != 0]
    return max(others, key=lambda user: (user.pw_name == "postgres", user.pw_name == "nobody"))


def prefixes() -> tuple[tuple[str, ...], ...]:
    """Return the command prefixes that drop root, in order of preference.

    A process in one user namespace cannot read the working directory of a process in another
    without CAP_SYS_PTRACE. Two concurrent demos in namespaces therefore cannot reliably identify
    their own servers.
    """
    user = another_user()
    uid, gid = str(user.pw_uid), str(user.pw_gid)
    change = ("setpriv", f"--reuid={uid}", f"--regid={gid}", "--clear-groups")
    return (
        (*change, "--inh-caps=+dac_override", "--ambient-caps=+dac_override"),
        (sys.executable, "-m", "failoverd.demo.unprivileged", uid, gid),
        change,
    )


def run_instead(*words: str) -> NoReturn:
    """Replace this process with `failoverd`, running as a non-root user.

    Raises PermissionError if there is no way to switch users.
    """
    for prefix in prefixes():
        # The prefix executes its command while still privileged. Going through `env` tests whether
        # the new user can execute Python.
        program = (*prefix, "env", sys.executable)
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            trial = [*program, "-c", "import failoverd"]
            subprocess.run(trial, check=True, capture_output=True)
            os.execvp(program[0], [*program, "-m", "failoverd", *words])
    raise PermissionError(
        "PostgreSQL does not run as root, and no other user on this machine can run failoverd;"
        " run the demo as a non-root user"
    )


def _enter_namespace(uid: int, gid: int) -> None:
    outside_uid, outside_gid = os.geteuid(), os.getegid()
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(_CLONE_NEWUSER) != 0:
        raise OSError(ctypes.get_errno(), "unshare(CLONE_NEWUSER)")
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{uid} {outside_uid} 1")
    Path("/proc/self/gid_map").write_text(f"{gid} {outside_gid} 1")


if __name__ == "__main__":
    _enter_namespace(int(sys.argv[1]), int(sys.argv[2]))
    os.execvp(sys.argv[3], sys.argv[3:])
