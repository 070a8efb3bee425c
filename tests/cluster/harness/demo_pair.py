"""Run the demo's primary and standby in a temporary directory, optionally with a daemon."""

import contextlib
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import yaml

from failoverd.demo import narration as watched
from failoverd.demo import pair as pairs
from failoverd.demo import postgres
from tests.cluster.harness.servers import as_another_user, binaries_by_major, chown_to_server_user
from tests.support.waiting import wait_until


@contextlib.contextmanager
def demo_pair(*, by_default: bool = False) -> Iterator[tuple[Path, pairs.Pair, Path, int]]:
    """Yield the directory, the pair, a daemon configuration file and the daemon's HTTP port.

    Unless `by_default` is set, the file has `synchronous: unmanaged` and no replication role, and
    the primary's own setting makes the standby synchronous.
    """
    with running_pair(is_synchronous=not by_default) as (place, pair):
        (port,) = postgres.free_ports(1)
        config = pairs.write_configuration(pair, port)
        if not by_default:
            reconfigure(config, synchronous="unmanaged", replication=None, rejoin=None)
        yield place, pair, config, port


def reconfigure(config: Path, **keys: object) -> None:
    """Replace keys of the cluster's section. None removes a key."""
    document = yaml.safe_load(config.read_text())
    section = document["clusters"][pairs.CLUSTER] | keys
    document["clusters"][pairs.CLUSTER] = {k: v for k, v in section.items() if v is not None}
    config.write_text(yaml.safe_dump(document, sort_keys=False))


def make_synchronous(pair: pairs.Pair) -> None:
    """Make commits wait for the standby, as an operator would."""
    name = pair.standby.name
    postgres.sql(pair.primary, f"alter system set synchronous_standby_names = {name}")
    postgres.sql(pair.primary, "select pg_reload_conf()")
    query = "select count(*) from pg_stat_replication where sync_state = 'sync'"
    wait_until(lambda: postgres.sql(pair.primary, query) == "1", 30, "a synchronous standby")


@contextlib.contextmanager
def running_pair(*, is_synchronous: bool = True) -> Iterator[tuple[Path, pairs.Pair]]:
    """Yield the directory and the running pair."""
    with contextlib.ExitStack() as stack:
        # Keep the path short: a Unix socket path is limited to 107 bytes.
        place = Path(tempfile.mkdtemp(prefix="failoverd-", dir="/tmp"))
        stack.callback(shutil.rmtree, place, ignore_errors=True)
        place.chmod(0o755)
        pair = pairs.lay_out(place, binaries_by_major()[0])
        if become := as_another_user():
            for path in (pair.passfile, *(server.directory for server in pair.servers)):
                chown_to_server_user(path)
            first, second = (replace(server, become=become) for server in pair.servers)
            pair = replace(pair, servers=(first, second))
        stack.callback(pairs.take_down, pair)
        pairs.bring_up(pair)
        if is_synchronous:
            make_synchronous(pair)
        yield place, pair


@contextlib.contextmanager
def demo_daemon() -> Iterator[tuple[watched.Daemon, pairs.Pair, Path]]:
    """Yield a daemon that is ready to fail over, with its pair and configuration file."""
    with demo_pair() as (place, pair, config, port):
        daemon = watched.start(config, port, place / "daemon.log")
        try:
            wait_until(
                lambda: daemon.status().get("outlook", {}).get("obstacles") == [],
                60,
                "a failover would work",
                evidence=lambda: f"{daemon.status()}\n{daemon.log.read_text()}",
            )
            yield daemon, pair, config
        finally:
            daemon.stop()
