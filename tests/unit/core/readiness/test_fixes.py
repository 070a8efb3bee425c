"""Fixes are safe to paste, whatever characters a role or directory name contains."""

import shlex
import subprocess
from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Look, Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.access_checks import _sql_fix
from failoverd.core.readiness.server_checks import privileges
from failoverd.effects.fence import commands
from tests.support import readiness as survey
from tests.support.node_config import node
from tests.support.scripted_failover import PG1

words = shlex.split


@pytest.mark.parametrize("where", ["/srv/my data", "/srv/o'brien", "/srv/$HOME"])
def test_manual_fence_commands_quote_the_data_directory(tmp_path, where):
    configured = node(tmp_path)
    configured.arguments["data_dir"] = where
    lines = commands(configured)
    assert f"{where}/standby.signal" in words(lines[0].rstrip(";"))
    assert where in words(lines[1])


def hba_line(user, database="postgres"):
    """Return the line that the fix would add to pg_hba.conf."""
    where = f'host "192.0.2.1", user "{user}", database "{database}", no encryption'
    detail = f"no pg_hba.conf entry for {where}"
    fix = _sql_fix(None, NodeName("pg1"), Look(Outcome.MISCONFIGURED, 0.0, 0.0, detail))
    return words(fix.command)[3].removeprefix("1i ")


@pytest.mark.parametrize("user", ["fail over", "o'brien", "all", "Wa,tch"])
def test_hba_fix_quotes_the_role(user):
    """Unquoted, `all` would match every role, and a space would make the file invalid."""
    assert hba_line(user) == f'host "postgres" "{user}" 192.0.2.1/32 scram-sha-256'


@pytest.mark.parametrize("role", ["o'brien", "fail over"])
def test_grant_fix_is_a_single_shell_word(role):
    server = replace(survey.server(PG1), role=role, privileges=frozenset())
    (fix,) = privileges(survey.healthy(), PG1, server).fixes
    program, option, statements = words(fix.command)
    assert (program, option) == ("psql", "-c")
    assert f'TO "{role}";' in statements


def test_hba_fix_takes_effect_before_an_earlier_reject(tmp_path):
    file = tmp_path / "pg_hba.conf"
    file.write_text("host all all all reject\n")
    detail = 'pg_hba.conf rejects connection for host "192.0.2.1", user "a\\b", database "postgres"'
    fix = _sql_fix(None, NodeName("pg1"), Look(Outcome.MISCONFIGURED, 0.0, 0.0, detail))
    subprocess.run(["sh", "-c", f"psql() {{ echo {file}; }}; {fix.command}"], check=True)
    assert file.read_text().startswith('host "postgres" "a\\b" 192.0.2.1/32 scram-sha-256\nhost')
