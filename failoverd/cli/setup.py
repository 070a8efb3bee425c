"""`failoverd setup`: puts running PostgreSQL servers under failoverd's monitoring."""

from __future__ import annotations

import functools
import socket
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from failoverd.cli.client import Remote, TimedOut, Unreachable, ask
from failoverd.cli.context import EXIT_USAGE, Context, fail
from failoverd.text import shell_word

if TYPE_CHECKING:
    from failoverd.setup.hosts import Machine

END_S = 60
"""How long to wait for the daemon to exit. It first finishes any failover in progress."""


@click.command("setup")
@click.argument("hosts", nargs=-1, metavar="HOST...")
@click.option("--yes", is_flag=True, help="Don't ask.")
@click.option("--applications", type=click.Choice(["direct", "other"]), help="How they find the"
              " primary: `direct` if their connection strings name all nodes.")  # fmt: skip
@click.option("--port", type=int, help="PostgreSQL's, where several servers run on a host.")
@click.option("--data-dir", help="The same, by the data directory.")
@click.option("--print", "to_print", is_flag=True, help="Change nothing on the hosts: print the"
              " commands for them.")  # fmt: skip
@click.option("--undo", is_flag=True, help="Remove what setup made, where it is unchanged.")
@click.option("--from", "before", type=click.Path(path_type=Path, exists=True, dir_okay=False),
              multiple=True, metavar="FILE", help="A repmgr.conf or a Patroni's YAML: it names a"
              " host, and says how to hand over.")  # fmt: skip
@click.pass_obj
def setup(obj: Context, /, *, undo: bool, **typed: Any) -> None:
    """Find the PostgreSQL servers on HOST... and set up everything needed to monitor them.

    You need SSH access to the hosts, as root or with sudo. Setup shows its changes and asks before
    it makes them. It is safe to run again: completed steps are skipped.
    """
    from failoverd.setup.command import Wanted, set_up, take_all_back
    from failoverd.setup.hosts import SetupError

    if isinstance(obj.daemon, Remote):
        fail("setup works on the machine where failoverd runs: leave out --url", EXIT_USAGE)
    file = Path(obj.config).absolute()
    wanted = Wanted(file=file, cluster=obj.wanted, **typed)
    obj.yes = wanted.yes

    def agreed(text: str) -> None:
        obj.confirm(text, err=wanted.to_print)

    try:
        if undo:
            sys.exit(take_all_back(file, agreed, functools.partial(_end_daemon, obj)))
        sys.exit(set_up(wanted, agreed))
    except SetupError as error:
        fail(str(error))


def _end_daemon(obj: Context, here: Machine, state_dir: Path) -> None:
    """Stop the daemon. Raise SetupError if a failover has, or may have, unfinished work."""
    from failoverd.api.server import peer_of
    from failoverd.setup.hosts import SetupError

    try:
        _, told = ask(obj.daemon, "GET", "/api/v1/clusters")
    except (Unreachable, TimedOut) as error:
        if here.run(f"test -e {shell_word(str(state_dir))}/journal.sqlite3").status != 0:
            return  # it never ran
        raise SetupError(
            f"{error}\nOnly failoverd knows whether a failover still owes something: start it, then"
            " try again. Nothing was removed."
        ) from None
    for one in told["clusters"]:
        owed = [node for node, known in one["nodes"].items() if known["job"] != "ok"]
        if one["incident"] or owed:
            raise SetupError(
                f"The last failover of {one['cluster']} still has something to do"
                f" ({', '.join(owed) or one['state']}): see failoverd status. Nothing was removed."
            )
    assert isinstance(obj.daemon, str)
    with socket.socket(socket.AF_UNIX) as asked:
        asked.connect(obj.daemon)
        process, _ = peer_of(asked)
    # Stop the systemd unit first, if there is one, or it would restart the daemon.
    here.run(f"systemctl disable --now failoverd 2>/dev/null; kill {process} 2>/dev/null")
    for _ in range(END_S * 10):
        if here.run(f"kill -0 {process}").status != 0:
            return
        time.sleep(0.1)
    raise SetupError(f"failoverd did not end within {END_S} s. Nothing was removed.")
