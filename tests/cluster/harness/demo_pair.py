"""Run the demo's primary and standby in a temporary directory, optionally with a daemon."""

from __future__ import annotations

import contextlib
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from failoverd.demo import narration as watched
from failoverd.demo import pair as pairs
from failoverd.demo import postgres
from tests.cluster.harness.servers import as_another_user, binaries_by_major, chown_to_server_user
from tests.support.waiting import wait_until


@contextlib.contextmanager
def demo_pair() -> Iterator[tuple[Path, pairs.Pair, Path, int]]:
    """Yield the directory, the pair, a daemon configuration file and the daemon's HTTP port."""
    with running_pair() as (place, pair):
        (port,) = postgres.free_ports(1)
        yield place, pair, pairs.write_configuration(pair, port), port


@contextlib.contextmanager
def running_pair() -> Iterator[tuple[Path, pairs.Pair]]:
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
