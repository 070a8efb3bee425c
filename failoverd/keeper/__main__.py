"""The entry point of a keeper's process.

The service passes the path of a standing order. The daemon passes nothing, and uses pipes.
"""

import signal
import socket
import sys
import threading
from pathlib import Path

from failoverd.keeper.receiver import Keeper

if __name__ == "__main__":
    # `systemctl kill` sends the daemon's operator signals to every process of the unit.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    if len(sys.argv) == 1:
        Keeper(sys.stdin.fileno(), sys.stdout.fileno()).run()
    from failoverd.keeper.relay import Relay

    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    threading.Thread(target=Relay(Path(sys.argv[1]), theirs).run, daemon=True).start()
    Keeper(ours.fileno(), ours.fileno()).run()
