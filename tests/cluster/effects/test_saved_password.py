"""The settings that a failover journals have no password, whatever its bytes."""

import pytest

from failoverd.config.conninfo import parse_conninfo
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import ReadSettings
from failoverd.effects.attempt import Attempt
from failoverd.effects.conninfo import PASSFILE
from failoverd.effects.freeze import read_login
from failoverd.effects.perform import perform
from tests.cluster.harness.effect_context import effect_context

pytestmark = pytest.mark.long

PG2 = NodeName("pg2")


async def test_password_moves_to_the_hosts_file_instead_of_the_journal(primary, standby):
    context, conf = effect_context(primary, standby), standby.data_dir / "postgresql.auto.conf"
    for conninfo, line in (
        (b"host=a password=s3:cr\xe4t user=u", b"s3\\:cr\xe4t"),
        (b"postgresql://u:s3cret%20x@a", b"s3cret x"),
    ):
        conf.write_bytes(b"primary_conninfo = '" + conninfo + b"'\n")
        result = await perform(ReadSettings(PG2, Epoch(7)), context)
        saved = dict(result.saved.values)["primary_conninfo"]
        assert parse_conninfo(saved) == {"host": "a", "user": "u", "passfile": PASSFILE}
        assert "s3" not in repr(result.evidence)
        assert (standby.data_dir / PASSFILE).read_bytes() == b"*:*:*:*:" + line + b"\n"

    conf.write_text(f"primary_conninfo = '{saved}'\n")
    assert (await read_login(Attempt(context, PG2, "not_read")))["password"] == "s3cret x"
