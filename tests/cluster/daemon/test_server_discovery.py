"""Discovery of a server's directories when the configuration omits them."""

import pytest
import yaml

from failoverd.demo import narration as watched
from failoverd.demo import postgres
from failoverd.demo.pair import Fault, inject
from failoverd.probe.host import find_server
from tests.cluster.harness.demo_pair import demo_pair
from tests.cluster.harness.salvage import restricted_host
from tests.cluster.harness.servers import host_client
from tests.support.releases import PREVIOUS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

OMITTED_KEYS = ("bin_dir", "data_dir", "socket_dir")


async def test_host_reports_the_directories_of_its_server(primary):
    answer = await host_client(primary).call("installation", data_dir="", bin_dir="", socket_dir="")
    assert answer.done, answer
    assert answer.field("data_dir") == str(primary.data_dir.resolve())
    assert answer.field("bin_dir") == str(primary.binaries.directory.resolve())
    assert answer.field("socket_dir") == str(primary.socket_dir)
    assert (answer.number("port"), answer.field("service")) == (primary.port, "")


async def test_discovery_fails_if_no_server_uses_the_configured_port(primary):
    answer = await host_client(primary).call("installation", port="1")
    assert not answer.done
    assert "no server is running on port 1, only on" in answer.field("reason")


async def test_server_is_not_discovered_before_it_has_created_its_socket(primary):
    file = primary.data_dir / "postmaster.pid"
    complete = file.read_text()
    file.write_text("".join(complete.splitlines(keepends=True)[:4]) + "\n")
    answer = await host_client(primary).call("installation")
    file.write_text(complete)
    assert answer.field("verdict") == "not_found"


async def test_private_server_is_not_discovered(primary):
    postgres.stop(primary)
    isolation = "-c listen_addresses= -c unix_socket_group="
    postgres.pg_ctl(primary, "start", "-l", primary.log, "-o", isolation)
    assert (await host_client(primary).call("installation")).field("verdict") == "not_found"


async def test_wrong_socket_directory_is_corrected_through_the_installed_program(primary):
    arguments = {**host_client(primary).arguments, "socket_dir": "."}
    installation = await find_server(restricted_host(primary, PREVIOUS.commit), arguments, 30)
    assert not isinstance(installation, str), installation
    assert installation.socket_dir == str(primary.socket_dir)


@pytest.mark.timeout(400)
@pytest.mark.campaign
def test_discovered_directories_survive_a_daemon_restart_while_the_server_is_down():
    with demo_pair() as (place, pair, config, port):
        document = yaml.safe_load(config.read_text())
        (cluster,) = document["clusters"].values()
        for section in (cluster, *cluster["nodes"].values()):
            for key in OMITTED_KEYS:
                section["postgres"].pop(key, None)
        cluster["detection"] = {"timeout": "5s"}  # for a busy machine
        config.write_text(yaml.safe_dump(document))

        def diagnostics():
            return f"{daemon.status()}\n{daemon.log.read_text()}"

        daemon = watched.start(config, port, place / "daemon.log")
        try:
            wait_until(
                lambda: daemon.status().get("outlook", {}).get("obstacles") == [],
                120,
                "a failover would work",
                evidence=diagnostics,
            )
            daemon.stop()
            inject(pair, Fault.CRASH)
            daemon = watched.start(config, port, place / "again.log")
            wait_until(
                lambda: daemon.status().get("primary") == "pg2",
                180,
                "pg2 took over",
                evidence=diagnostics,
            )
        finally:
            daemon.stop()
