"""The readiness probe runs PostgreSQL's programs for their versions only if they have changed."""

import pytest

from failoverd import clock
from failoverd.survey.probes import look_at_host_readiness
from tests.cluster.harness import servers

pytestmark = pytest.mark.long


async def test_versions_are_reused_until_a_program_changes(primary):
    folder = primary.directory / "bin"
    folder.mkdir()
    for program in primary.binaries.directory.glob("p*"):
        (folder / program.name).symlink_to(program)
    runs, rewind = primary.directory / "runs", folder / "pg_rewind"
    rewind.unlink()
    rewind.write_text(f"#!/bin/sh\necho >>{runs}\necho 'pg_rewind (PostgreSQL) 1.0'\n")
    rewind.chmod(0o755)
    client = servers.host_client(primary)
    arguments = {**client.arguments, "bin_dir": str(folder)}

    async def probe(previous):
        look, readiness = await look_at_host_readiness(
            client.host, arguments, clock.monotonic, clock.wall, 60, previous
        )
        assert readiness is not None, look
        return readiness

    first = await probe(None)
    second = await probe(first)
    assert (second.tools, runs.read_text()) == (first.tools, "\n")
    assert second.tools["pg_rewind"].endswith("1.0")

    rewind.unlink()
    assert (await probe(second)).tools["pg_rewind"] == ""
