"""The responder's lag in seconds, given the rows of a standby on a congested link."""

import subprocess
import time

import pytest

from failoverd.setup.health.health_responder import ACCOUNT, responder_program
from tests.support.health_checks import request, status_of

UPSTREAM = 500 << 20


def lag_status(directory, replayed, lag_ms):
    """Return the status of a lag check for a standby that has just received a message."""
    psql = directory / "psql"
    psql.write_text(f"#!/bin/sh\necho 't|t|0\n1|{UPSTREAM}|{lag_ms}|0|{replayed}|5432|pg1|00'\n")
    psql.chmod(0o755)
    program = responder_program({
        "bin_dir": str(directory), "socket_dir": "127.0.0.1", "port": "5432", "role": ACCOUNT,
        "passfile": "/nonexistent", "unit": "none.service", "drain_file": "/nonexistent",
        "cache_file": str(directory / "role"),
    })  # fmt: skip
    check = request("/replica?lag=100ms")
    return status_of(subprocess.check_output(["sh", "-c", program], input=check, timeout=30))


@pytest.mark.parametrize(
    ("replayed", "lag_ms", "status"),
    [(1000, 50, 503), (2000, 50, 200), (1000, 0, 200)],
    ids=["waits for one record", "replays", "catches up during the query"],
)
@pytest.mark.long
def test_lag_grows_while_replay_stands_still(tmp_path, replayed, lag_ms, status):
    assert lag_status(tmp_path, 1000, 50) == 200
    time.sleep(0.1)  # The limit itself must pass.
    assert lag_status(tmp_path, replayed, lag_ms) == status
