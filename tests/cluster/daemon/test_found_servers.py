"""A configuration that leaves out where its servers lie."""

from __future__ import annotations

import pytest
import yaml

from failoverd.demo import narration as watched
from failoverd.demo.pair import Fault, inject
from tests.cluster.harness.demo_pair import demo_pair
from tests.cluster.harness.servers import ask_about
from tests.support.waiting import wait_until

LEFT_OUT = ("bin_dir", "data_dir", "socket_dir")


async def test_a_host_tells_where_its_server_lies(primary):
    answer = await ask_about(primary).call("installation", data_dir="", bin_dir="", socket_dir="")
    assert answer.done, answer
    assert answer.field("data_dir") == str(primary.data_dir.resolve())
    assert answer.field("bin_dir") == str(primary.binaries.directory.resolve())
    assert answer.field("socket_dir") == str(primary.socket_dir)
    assert (answer.number("port"), answer.field("service")) == (primary.port, "")


async def test_a_host_never_guesses_which_server_is_meant(primary):
    answer = await ask_about(primary).call("installation", port="1")
    assert not answer.done
    assert "no server runs there on port 1, but on" in answer.field("reason")


@pytest.mark.long
@pytest.mark.timeout(400)
def test_where_a_server_lies_is_still_known_when_it_is_dead_and_the_daemon_starts_anew():
    with demo_pair() as (place, pair, config, port):
        written = yaml.safe_load(config.read_text())
        (cluster,) = written["clusters"].values()
        for section in (cluster, *cluster["nodes"].values()):
            for key in LEFT_OUT:
                section["postgres"].pop(key, None)
        cluster["detection"] = {"timeout": "5s"}  # for a busy machine
        config.write_text(yaml.safe_dump(written))

        def told():
            return f"{daemon.status()}\n{daemon.log.read_text()}"

        daemon = watched.start(config, port, place / "daemon.log")
        try:
            wait_until(
                lambda: daemon.status().get("outlook", {}).get("obstacles") == [],
                120,
                "a failover would work",
                evidence=told,
            )
            daemon.stop()
            inject(pair, Fault.CRASH)
            daemon = watched.start(config, port, place / "again.log")
            wait_until(
                lambda: daemon.status().get("primary") == "pg2", 180, "pg2 took over", evidence=told
            )
        finally:
            daemon.stop()
