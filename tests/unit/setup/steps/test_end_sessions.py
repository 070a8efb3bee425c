"""Setup recognizes a daemon's session under each name that it takes."""

import re
from types import SimpleNamespace

import pytest

from failoverd.effects import lease_session
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.scripts import read_scripts
from failoverd.setup.steps.steps import end_sessions

SERVER = Server("/data", "/bin", 5432, "/tmp", "postgres", superuser="postgres")
MEMBER = Member("pg1", Found(Shell(""), "pg1", (SERVER,)), SERVER)


@pytest.mark.parametrize("grant_s", [None, 3.5])
async def test_session_that_renews_the_lease_is_found_and_ended(grant_s):
    names = []

    async def run(statement, timeout_s):
        names.append(statement.split("'")[1])
        return SimpleNamespace(ok=True)

    report = SimpleNamespace(uptime_cs=100)
    await lease_session.renew(SimpleNamespace(run=run), 5, report, 1.0, grant_s)
    ending = end_sessions(MEMBER, ["192.0.2.1"]).arguments["statements"]
    for sql in (ending, read_scripts("hosts/inspect_host.sh")):
        assert re.search(re.search(r"application_name ~ '(\^failoverd.*?)'", sql)[1], names[0])
