"""The check for tunnels knows the daemon's address, although sudo removes SSH_CONNECTION."""

import subprocess

import pytest

from failoverd.demo import postgres
from failoverd.host_program.program import shell_text

pytestmark = pytest.mark.long


def test_daemon_is_found_by_its_sql_session(primary):
    session = f"host=127.0.0.1 port={primary.port} user=postgres application_name=failoverd/main"
    psql = f"{primary.binaries.directory}/psql -XAtw -d '{session}'"
    script = f"{shell_text('gate')}\nsql() {{ {psql}; }}\nprint_cluster_addresses"
    environment = postgres.clean_environment()
    environment.pop("SSH_CONNECTION", None)
    result = subprocess.run(
        ["sh", "-ufc", script], env=environment, capture_output=True, text=True, check=True
    )
    assert result.stdout.split() == ["127.0.0.1"], result.stderr
