"""The one loop in which commands poll the daemon, and the clock that measures their waits.

A command usually needs only one of the functions that are built on `polls`:

- `verification.verify` waits until a later probe shows the effect of the command.
- `following.follow` prints the progress of a longer procedure, such as a failover.
- `wait_until` waits for anything else, such as the first probe of a host.
"""

import time
from collections.abc import Callable, Iterator, Sequence

import click

POLL_S = 0.2
QUIET_S = 3.0
"""How long a command waits before it says what for."""


def now_s() -> float:
    """Return the seconds of a monotonic clock."""
    return time.monotonic()  # noqa: TID251 - the CLI's clock


def polls[Reply](
    read: Callable[[], Reply], limit_s: float, every_s: float | Callable[[Reply], float] = POLL_S
) -> Iterator[tuple[Reply, float]]:
    """Yield the replies of `read` until `limit_s` has passed, and always at least one.

    Each comes with the seconds that had passed when it was requested. `read` decides what a lost
    daemon means: `Context.status` exits, and `Context.poll` returns the error.
    """
    began = now_s()
    while True:
        waited_s = now_s() - began
        reply = read()
        yield reply, waited_s
        if now_s() >= began + limit_s:
            return
        time.sleep(every_s(reply) if callable(every_s) else every_s)


def wait_until[Reply](
    read: Callable[[], Reply],
    missing: Callable[[Reply], Sequence[str]],
    limit_s: float,
    on_timeout: Callable[[], object] = lambda: None,
    *,
    every_s: float = POLL_S,
    announces: bool = False,
) -> Reply:
    """Return the first reply in which nothing is missing, or call `on_timeout` and return the last.

    With `announces`, a wait that lasts for QUIET_S says once what is missing.
    """
    for reply, waited_s in polls(read, limit_s, every_s):
        if not (reasons := missing(reply)):
            return reply
        if announces and QUIET_S <= waited_s < limit_s:
            click.echo(f"Waiting: {'; '.join(reasons)}")
            announces = False
    on_timeout()
    return reply
