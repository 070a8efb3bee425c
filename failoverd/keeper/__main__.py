"""The entry point of the keeper's process. Only the daemon starts it."""

from __future__ import annotations

import signal
import sys

from failoverd.keeper.receiver import Keeper

if __name__ == "__main__":
    # `systemctl kill` sends the daemon's operator signals to every process of the unit.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    Keeper(sys.stdin.fileno(), sys.stdout.fileno()).run()
