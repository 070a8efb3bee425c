"""Install a start gate for a local server, with a start script that calls it.

The start gate is the script that keeps a primary from starting until failoverd allows it.
"""

import os
import shlex
import subprocess
from dataclasses import dataclass
from pathlib import Path

from failoverd.demo.postgres import Server
from failoverd.host_program.program import start_gate


@dataclass(frozen=True)
class InstalledGate:
    server: Server
    command: tuple[str, ...]
    start_script: Path

    def spawn(self, *options: str, new_session: bool = False) -> subprocess.Popen[str]:
        words = [*self.command, *options, str(self.server.data_dir)]
        return subprocess.Popen(
            words,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=new_session,
            restore_signals=False,  # SIGPIPE stays ignored, as it is under systemd.
        )

    def run(self, *options: str) -> int:
        with self.spawn(*options) as process:
            process.communicate(timeout=40)
        return process.returncode

    def has_request(self) -> bool:
        return any(
            "request" in files for *_, files in os.walk(self.server.directory / "host-state")
        )


def install_gate(server: Server) -> InstalledGate:
    """Install the server's start gate, and register it in the host program's state directory."""
    program, script = server.directory / "failoverd-start-gate", server.directory / "start"
    state = server.directory / "host-state"
    state.mkdir(exist_ok=True)
    owner = server.data_dir.stat()
    os.chown(state, owner.st_uid, owner.st_gid)
    command = (str(program), "--state-dir", str(state))
    pg_ctl = [*server.become, str(server.binaries.directory / "pg_ctl"), "-D", str(server.data_dir)]
    program.write_text(start_gate())
    script.write_text(
        f"#!/bin/sh\n{shlex.join([*command, str(server.data_dir)])} || exit\n"
        f"exec {shlex.join([*pg_ctl, '-l', str(server.log), 'start'])} >/dev/null\n"
    )
    for path in (program, script):
        path.chmod(0o755)
    gate = InstalledGate(server, command, script)
    assert gate.run("--register") == 0
    return gate
