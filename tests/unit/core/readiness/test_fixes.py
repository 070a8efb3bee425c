"""What a person is told to paste does what it says, however role and directory are called."""

from __future__ import annotations

import shlex
from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Look, NodeName, Outcome
from failoverd.core.readiness.host_checks import _sql_fix
from failoverd.core.readiness.server_checks import privileges
from failoverd.effects.fence import commands
from tests.support import readiness as survey
from tests.support.node_config import node
from tests.support.scripted_failover import PG1

words = shlex.split


@pytest.mark.parametrize("where", ["/srv/my data", "/srv/o'brien", "/srv/$HOME"])
def test_the_guard_is_laid_in_the_data_directory_itself(tmp_path, where):
    made = node(tmp_path)
    made.arguments["data_dir"] = where
    found = commands(made)
    assert f"{where}/standby.signal" in words(found[0].rstrip(";"))
    assert where in words(found[1])


def hba_line(user, database="postgres"):
    """What its `echo` would put into pg_hba.conf."""
    where = f'host "192.0.2.1", user "{user}", database "{database}", no encryption'
    detail = f"no pg_hba.conf entry for {where}"
    fix = _sql_fix(None, NodeName("pg1"), Look(Outcome.MISCONFIGURED, 0.0, 0.0, detail))
    return words(fix.command)[1]


@pytest.mark.parametrize("user", ["fail over", "o'brien", "all", "Wa,tch"])
def test_an_entry_of_pg_hba_names_the_role_and_nobody_else(user):
    """An unquoted `all` is everybody; a blank makes a line that keeps the server from starting."""
    assert hba_line(user) == f'host "postgres" "{user}" 192.0.2.1/32 scram-sha-256'


@pytest.mark.parametrize("role", ["o'brien", "fail over"])
def test_what_is_granted_is_one_word_of_the_shell(role):
    server = replace(survey.server(PG1), role=role, privileges=frozenset())
    (fix,) = privileges(survey.healthy(), PG1, server).fixes
    program, option, statements = words(fix.command)
    assert (program, option) == ("psql", "-c")
    assert f'TO "{role}";' in statements
