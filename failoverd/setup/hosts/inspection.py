"""Inspects a database host and the servers that run on it."""

import shlex
from collections.abc import Sequence

from failoverd.host_program.program import utilities_for
from failoverd.setup.hosts.findings import Found, read_host
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.scripts import read_scripts


def look_at(shell: Shell, roles: Sequence[str]) -> Found:
    """Inspect a host and its servers, including the password hashes of `roles`.

    Raises SetupError if the inspection fails.
    """
    program = read_scripts(
        "hosts/say.sh", "steps/server.sh", "steps/sshd.sh", "hosts/inspect_host.sh"
    )
    program = utilities_for(program) + program
    result = shell.run(f"ROLES={shlex.quote(','.join(roles))}\n{program}")
    if result.status != 0:
        raise SetupError(f"cannot inspect {shell.called}: {result.complaint}")
    return read_host(shell, result.output)
