"""Write the installed host program to a directory, isolated from this machine's syslog."""

import shutil

from failoverd.host_program.program import installed


def install(directory, pins):
    """Return the program's path. Its syslog messages go to the socket `log` in the directory."""
    logger = directory / "logger"
    logger.write_text(f'#!/bin/sh\nexec {shutil.which("logger")} -u {directory}/log "$@"\n')
    program = directory / "failoverd-host"
    text = installed({**pins, "state_dir": str(directory / "state")})
    program.write_text(text.replace("\nPATH=/", f"\nPATH={directory}:/"))
    for script in (logger, program):
        script.chmod(0o755)
    return program
