"""The health check script, configured for a local test server."""

from pathlib import Path

from failoverd.setup.health.health_responder import ACCOUNT, responder_program

OWN_GROUP = Path("/proc/self/cgroup").read_text().splitlines()[-1].rpartition("/")[2]
"""The control group of this test process. It stands in for the systemd unit of its servers."""


def program_for(server, **variables):
    return responder_program({
        "bin_dir": str(server.binaries.directory), "socket_dir": "127.0.0.1",
        "port": str(server.port), "role": ACCOUNT, "passfile": "/nonexistent", "unit": OWN_GROUP,
        "gate_file": __file__, "drain_file": "/nonexistent", "standby_file": "/nonexistent",
        "cache_file": str(server.directory / "role"), **variables,
    })  # fmt: skip


def counting_programs(server):
    """Return a directory whose psql adds a line to a file each time it starts, and that file."""
    directory, starts = server.directory / "bin", server.directory / "psql-starts"
    directory.mkdir()
    starts.touch()
    script = f'#!/bin/sh\necho >>{starts}\nexec {server.binaries.directory}/psql "$@"\n'
    (directory / "psql").write_text(script)
    (directory / "psql").chmod(0o755)
    return str(directory), starts
