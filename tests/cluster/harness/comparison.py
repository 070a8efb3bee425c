"""Describe and compare two real servers."""

from failoverd.core.readiness.comparison.compare import compare
from failoverd.core.readiness.comparison.description import Description, Pair
from failoverd.core.readiness.comparison.difference import Comparison, Consequence
from failoverd.demo import postgres
from failoverd.survey.description import description_from_host
from tests.cluster.harness import servers


async def description_of(server) -> Description:
    description = description_from_host(await servers.host_client(server).call("describe"))
    assert isinstance(description, Description), description
    return description


async def comparison_of(primary, standby) -> Comparison:
    return compare(Pair("pg1", "pg2", await description_of(primary), await description_of(standby)))


def unexpected(comparison: Comparison) -> dict[str, str]:
    """Return the consequence of each unexpected difference between the servers, by its key.

    The key ends in " after restart" if the difference only takes effect after a restart.
    """
    return {
        item.key + " after restart" * item.after_restart: item.consequence
        for item in comparison.differences
        if item.consequence is not Consequence.EXPECTED and item.key != "unix_socket_directories"
    }


def append(server, file: str, text: str | bytes) -> None:
    with (server.data_dir / file).open("ab") as opened:
        opened.write(b"\n" + (text.encode() if isinstance(text, str) else text) + b"\n")


def reload(server) -> None:
    loaded = "select pg_conf_load_time()"
    before = postgres.sql(server, loaded)
    postgres.sql(server, "select pg_reload_conf()")
    servers.wait_until(lambda: postgres.sql(server, loaded) != before, "the reload is done")


def restart(server) -> None:
    postgres.stop(server, "fast")
    servers.start(server)
