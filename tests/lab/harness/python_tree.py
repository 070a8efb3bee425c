"""Makes the tests' Python environment available on lab hosts.

The checkout, the virtual environment and its interpreter are mounted read-only at their own paths,
even below /root, because host_init makes the parent directories traversable. Their contents must be
world-readable.
"""

import sys
from pathlib import Path

from tests.lab.harness.hosts.host import UNPRIVILEGED, Host

CHECKOUT = Path(__file__).resolve().parents[3]
PYTHON = Path(sys.prefix) / "bin" / "python"
FAILOVERD = Path(sys.prefix) / "bin" / "failoverd"
ENVIRONMENT = {"PYTHONPATH": str(CHECKOUT), "PYTHONDONTWRITEBYTECODE": "1"}
_VERIFIED_KINDS: set[type[Host]] = set()


def trees() -> tuple[Path, ...]:
    """Return the directories to mount, omitting those inside another one or inside /usr."""
    wanted = {CHECKOUT, Path(sys.prefix), Path(sys.base_prefix), PYTHON.resolve().parents[1]}
    return tuple(
        path
        for path in sorted(wanted)
        if not path.is_relative_to("/usr")
        and not any(path != other and path.is_relative_to(other) for other in wanted)
    )


def failoverd_command() -> list[str]:
    """Return the installed `failoverd` command, or else the checkout's module."""
    return [str(FAILOVERD)] if FAILOVERD.exists() else [str(PYTHON), "-m", "failoverd"]


def require_python(host: Host) -> None:
    """Fail with the reason if the unprivileged user cannot run the checkout's code on `host`.

    All hosts of one class have the same mounts, so only the first is tested.
    """
    if type(host) in _VERIFIED_KINDS:
        return
    program = "import asyncpg, failoverd"
    result = host.run([PYTHON, "-c", program], user=UNPRIVILEGED, check=False, env=ENVIRONMENT)
    if result.returncode:
        raise AssertionError(
            f"on the lab host {host.name} the user {UNPRIVILEGED} cannot use {PYTHON} and "
            f"{CHECKOUT}; are they readable for everybody (umask 022)?\n"
            f"{result.stdout}{result.stderr}"
        )
    _VERIFIED_KINDS.add(type(host))
