"""The status query finds the same upstream in `primary_conninfo` as libpq does."""

import json

import pytest

from failoverd.config.conninfo import parse_conninfo
from failoverd.demo import postgres
from failoverd.probe.server import STATUS
from tests.cluster.harness import servers

pytestmark = pytest.mark.long

CONNINFOS = (
    "user=r host='pg1' port='5433' sslmode=prefer",
    "host=pg1 port=5433 user=r host=pg2 port=5434",
    "postgresql://r:1234@pg1:5433/postgres?sslmode=require",
    "postgresql://r@[2001:db8::1]:5433/postgres",
    "postgresql://[::1]",
    "postgresql://r@/postgres?host=pg1&port=5433",
)


def test_upstream_agrees_with_the_parser(primary):
    """No connection is made, because a primary ignores the setting."""
    actual, expected = {}, {}
    for conninfo in CONNINFOS:
        postgres.sql(primary, f"alter system set primary_conninfo = $${conninfo}$$;")
        postgres.sql(primary, "select pg_reload_conf();")
        servers.wait_until(
            lambda text=conninfo: postgres.sql(primary, "show primary_conninfo;") == text,
            "it is set",
        )
        actual[conninfo] = json.loads(postgres.sql(primary, f"select upstream from ({STATUS}) s;"))
        expected[conninfo] = {key: parse_conninfo(conninfo).get(key) for key in ("host", "port")}
    assert actual == expected
