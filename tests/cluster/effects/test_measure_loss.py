"""The loss of a failover is measured on an old primary that already follows the new one."""

from pathlib import Path

import pytest

from failoverd.core.facts.values import Epoch, Lsn, NodeName, Timeline
from failoverd.core.failover.salvage import GONE
from failoverd.core.state.effects import MeasureLoss
from failoverd.core.state.results import EffectFailed, LossMeasured
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context

pytestmark = pytest.mark.long

TIMELINE = "select received_tli from pg_stat_wal_receiver;"
BOOT_ID = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
REWIND_LABEL = "START WAL LOCATION: 0/3000028 (file 000000010000000000000003)\n"


@pytest.fixture
def swapped(installation, work_dir, running):
    """Provide a primary that was shut down cleanly and started as its successor's standby."""
    old = running(servers.start_primary(installation, work_dir))
    new = running(servers.start_standby(installation, work_dir, old))
    postgres.stop(old)
    postgres.sql(new, "select pg_promote();")
    (old.data_dir / "standby.signal").touch()
    with (old.data_dir / "postgresql.auto.conf").open("a") as settings:
        conninfo = f"host=127.0.0.1 port={new.port} user={postgres.SUPERUSER}"
        settings.write(f"primary_conninfo = '{conninfo}'\n")
    servers.start(old)
    servers.wait_until(lambda: postgres.sql(old, TIMELINE) == "2", "it follows the new timeline")
    return old, new


def switch_point(new) -> Lsn:
    return Lsn.parse((new.data_dir / "pg_wal/00000002.history").read_text().split()[1])


async def measured(old, new, **seen):
    effect = MeasureLoss(NodeName(old.name), Epoch(1), Timeline(1), switch_point(new), **seen)
    return await perform(effect, effect_context(new, old))


async def test_nothing_is_lost_if_its_own_wal_ends_at_the_switch_point(swapped):
    result = await measured(*swapped, flushed=switch_point(swapped[1]), boot_id=BOOT_ID)
    assert isinstance(result, LossMeasured), result
    assert result.loss.nothing


async def test_disk_that_may_be_from_an_image_gives_only_a_lower_bound(swapped):
    shrunken = await measured(*swapped, flushed=Lsn(switch_point(swapped[1]).bytes + 500))
    assert (shrunken.loss.lost_bytes, shrunken.loss.proven) == (500, False)
    rebooted = await measured(*swapped, boot_id="an earlier boot")
    assert (rebooted.loss.lost_bytes, rebooted.loss.proven) == (0, False)
    assert "not verified" in rebooted.evidence.sentence
    assert (shrunken.loss.is_restored, rebooted.loss.is_restored) == (True, False)
    assert ("image" in shrunken.loss.sentence, "image" in rebooted.loss.sentence) == (True, False)


async def test_wal_of_a_rewound_node_proves_nothing(swapped):
    (swapped[0].data_dir / "backup_label.old").write_text(REWIND_LABEL)
    result = await measured(*swapped)
    assert isinstance(result, EffectFailed)
    assert result.reason == GONE
