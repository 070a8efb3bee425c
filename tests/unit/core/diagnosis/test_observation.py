"""What the daemon remembers from one probe round to the next."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.observation import observe
from failoverd.core.facts.cluster import Sender
from failoverd.core.facts.values import Lsn, SystemIdentifier
from failoverd.core.state.machine import Machine
from tests.support.builders import (
    HERE,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    PG3,
    cut_off,
    dead,
    gone,
    healthy,
    streaming,
    view,
    watching,
)


def test_highest_epoch_of_any_host_is_remembered():
    assert watching(primary=healthy(epoch=7)).machine.next_epoch == 8


def test_last_checkpoint_is_lower_bound_for_primary_lsn():
    memory = replace(watching().machine.memory, primary_lsn=None, primary_lsn_at=None)
    after = observe(memory, view(dead(), cut_off(), at=200), PAIR)
    assert after.primary_lsn == Lsn(HERE - 1000)


def test_peak_wal_rate_is_measured_between_two_rounds():
    daemon = watching().sees(healthy(HERE + 5000), streaming()).sees(healthy(HERE), streaming())
    assert 4900 < daemon.machine.memory.peak_wal_rate < 5100


def test_standby_is_identified_by_address_only_if_it_is_unique():
    senders = (Sender("walreceiver", HOSTS[PG2], "streaming", "sync", Lsn(HERE)),)
    daemon = watching(primary=healthy(sync="*", senders=senders))
    assert daemon.machine.memory.application_names == {PG2: "walreceiver"}
    shared = replace(PAIR, nodes={n: replace(p, host="127.0.0.1") for n, p in PAIR.nodes.items()})
    senders = (Sender("walreceiver", "127.0.0.1", "streaming", "sync", Lsn(HERE)),)
    assert watching(shared, primary=healthy(senders=senders)).machine.memory.application_names == {}


@pytest.mark.parametrize(
    "sender",
    [
        Sender("barman_receive_wal", PAIR.nodes[PG2].host, "streaming", "async", Lsn(HERE)),
        Sender("vault", PAIR.nodes[PG2].host, "streaming", "async", Lsn(HERE), only_stores=True),
        Sender("vault", PAIR.nodes[PG2].host, "catchup", "async", None),
    ],
)
def test_absent_standby_does_not_take_the_name_of_a_backup_server_on_its_host(sender):
    daemon = watching().sees(healthy(senders=(sender,)), gone())
    assert daemon.machine.memory.name_on_primary(PG2) == "pg2"


def test_sync_guarantee_persists_after_standby_is_lost():
    senders = (Sender("pg2", "", "streaming", "sync", Lsn(HERE)),)
    daemon = watching(primary=healthy(sync="pg2", senders=senders))
    daemon.sees(healthy(sync="pg2"), gone())
    promise = daemon.machine.memory.promise
    assert promise is not None
    assert promise.synchronous == {"pg2"}
    daemon.sees(healthy(), gone())
    assert daemon.machine.memory.promise is None


def test_only_writer_must_match_cluster_and_not_be_on_older_timeline():
    memory = watching().machine.memory
    assert Machine(view=view(dead(), healthy(timeline=2)), memory=memory).only_writer == PG2
    assert Machine(view=view(healthy(), healthy(timeline=2)), memory=memory).only_writer is None
    higher = replace(memory, timeline=3)
    assert Machine(view=view(healthy(timeline=2), streaming()), memory=higher).only_writer is None
    foreign = healthy(system_identifier=SystemIdentifier("8"))
    assert Machine(view=view(dead(), foreign), memory=memory).only_writer is None
    assert Machine(view=view(healthy(), foreign), memory=memory).writers == [PG1]
    assert Machine(view=view(healthy(), healthy()), memory=memory).writers == [PG1, PG2]
    assert Machine(view=view(dead(), streaming(), healthy()), memory=memory).writers == [PG3]
    assert Machine(view=view(dead(), streaming(), healthy()), memory=memory).only_writer == PG3
