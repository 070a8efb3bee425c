"""A clean stop of the primary does not wait for a WAL consumer that hangs."""

import contextlib
import os
import signal
import subprocess
from dataclasses import replace

import pytest

from failoverd.core.facts.values import NodeName
from failoverd.demo import postgres
from failoverd.effects.attempt import Attempt
from failoverd.effects.rejoin import SENDS
from failoverd.effects.wal_consumers import consumer_arguments, disconnected_text, find_consumers
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context

PG1 = NodeName("pg1")
STATE = "select state from pg_stat_replication where application_name = '{}';"
FILL_THE_SOCKETS = "create table t as select repeat('x', 999) from generate_series(1, 2e4);"


@contextlib.contextmanager
def consuming(primary, name, program, *arguments):
    source = f"host=127.0.0.1 port={primary.port} user=postgres dbname=postgres"
    command = [primary.binaries.directory / program, "-d", f"{source} application_name={name}"]
    with subprocess.Popen(
        [*command, "--no-loop", *arguments], stderr=subprocess.DEVNULL
    ) as process:
        try:
            servers.wait_until(
                lambda: postgres.sql(primary, STATE.format(name)) == "streaming", f"{name} streams"
            )
            yield process
        finally:
            process.kill()


@pytest.mark.long
@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.campaign
async def test_stop_disconnects_hung_consumers_but_no_healthy_one(
    installations, binaries, tmp_path
):
    """The stop would otherwise wait for a minute, which is longer than the call may take."""
    for name in ("hung", "healthy"):
        (tmp_path / name).mkdir()
    decode = ("--slot", "feed", "--create-slot", "--start", "--file", "/dev/null")
    with (
        servers.cluster(installations(binaries), "pg2", wal_level="logical") as cluster,
        consuming(cluster.pg1, "feed", "pg_recvlogical", *decode) as feed,
        consuming(cluster.pg1, "hung", "pg_receivewal", "-D", tmp_path / "hung") as hung,
        consuming(cluster.pg1, "healthy", "pg_receivewal", "-D", tmp_path / "healthy", "--no-sync"),
    ):
        pg1, pg2 = cluster.pg1, cluster["pg2"]
        for process in (feed, hung):
            process.send_signal(signal.SIGSTOP)
        postgres.sql(pg1, FILL_THE_SOCKETS)
        sent = (
            "select count(*) from pg_stat_replication where sent_lsn >= pg_current_wal_flush_lsn()"
            " and application_name in ('healthy', 'pg2');"
        )
        servers.wait_until(lambda: postgres.sql(pg1, sent) == "2", "the others to catch up")
        consumers = await find_consumers(Attempt(effect_context(pg1, pg2), PG1, ""), 10)
        assert {(c.name, c.is_logical) for c in consumers} == {
            ("feed", True), ("hung", False), ("healthy", False),
        }  # fmt: skip
        answer = await servers.host_client(pg1).act(
            "stop", mode="fast", **servers.A_MINUTE_EACH, **consumer_arguments(consumers)
        )
        assert answer.done, answer.run.output
        assert answer.field("control_state") == "shut down"
        assert disconnected_text(consumers, answer) == (
            "; disconnected feed (from 127.0.0.1) and hung (from 127.0.0.1), which held up the"
            " shutdown"
        )
        received = f"select pg_last_wal_receive_lsn() > '{answer.field('checkpoint_lsn')}';"
        assert postgres.sql(pg2, received) == "t"


@pytest.mark.long
async def test_stalled_standby_is_disconnected_while_another_is_ahead(installation):
    with servers.cluster(installation, "pg2", "pg3") as cluster:
        pg1 = cluster.pg1
        receiver = int(postgres.sql(cluster["pg3"], "select pid from pg_stat_wal_receiver;"))
        os.kill(receiver, signal.SIGSTOP)
        postgres.sql(pg1, "create table t ();")
        silent = (
            "select now() - reply_time > '2.1 s' from pg_stat_replication"
            " where application_name = 'pg3';"
        )
        servers.wait_until(lambda: postgres.sql(pg1, silent) == "t", "pg3 to be silent")
        context = effect_context(pg1, *cluster.standbys.values())
        (consumer,) = await find_consumers(Attempt(context, PG1, ""), 10)
        assert (consumer.name, consumer.is_stalled) == ("pg3", True)
        # A process that is no WAL sender of this server is never signaled.
        others = [consumer, replace(consumer, pid=receiver), replace(consumer, pid=os.getpid())]
        answer = await servers.host_client(pg1).act(
            "stop", mode="fast", **servers.A_MINUTE_EACH, **consumer_arguments(others)
        )
        assert answer.field("control_state") == "shut down", answer.run.output
        assert answer.fields["disconnected"] == (str(consumer.pid),)


@pytest.mark.long
async def test_rejoin_takes_no_other_receiver_for_its_standby(primary, tmp_path):
    attempt = Attempt(effect_context(primary), PG1, "not_rejoined")
    with consuming(primary, "pg2", "pg_receivewal", "-D", tmp_path, "--synchronous"):
        answer = await attempt.select(SENDS, "pg2")
    assert (answer.row["sends"], answer.row["connected_s"]) == (True, None)
