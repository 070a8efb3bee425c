"""What a test can ask of any cluster in the lab, however it was built.

There are two builders, and the other modules of this folder are variants of them:

- `QuickCluster.build(lab)` starts the servers and the daemon as plain processes, within seconds.
- `InstalledCluster.build(lab)` boots real hosts and runs `failoverd setup`. Use it for power cuts,
  reboots and anything else that involves systemd.
"""

from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from tests.lab.harness.checks.commits import Lost
from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.hosts.monitor import Monitor
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.lab import Lab
from tests.support.waiting import wait_until


class LabCluster[Server: DatabaseHost]:
    """Database servers, the monitor that manages them, and an application that writes to them."""

    poll_interval_s: ClassVar[float] = 0.1
    lab: Lab
    monitor: Monitor
    servers: Sequence[Server]
    ledger: Ledger
    """The application, with its log of acknowledged commits."""

    @property
    def clients(self) -> tuple[Ledger, ...]:
        """The clients whose commits must not be lost."""
        return (self.ledger,)

    @property
    def primary(self) -> Server:
        """The node that acknowledged the application's latest commit. It must connect directly."""
        return self.server(self.ledger.commits[-1].node)

    def server(self, name: str) -> Server:
        return next(server for server in self.servers if server.name == name)

    def status(self) -> dict[str, Any]:
        return self.monitor.status()

    def wait_until[Result](
        self,
        predicate: Callable[[], Result],
        timeout_s: float,
        what: str,
        *,
        interval_s: float | None = None,
    ) -> Result:
        """Return the predicate's first true result, or fail with `what` after the timeout."""
        interval_s = interval_s or self.poll_interval_s
        return wait_until(
            predicate, timeout_s, what, evidence=self.timeout_evidence, interval_s=interval_s
        )

    def timeout_evidence(self) -> str:
        """Return what a wait shows when it times out, besides the logs of the failed test."""
        return ""

    def lost_commits(self, client: Ledger, since: float = 0) -> Lost:
        """Return the client's acknowledged commits that the current primary does not have."""
        return client.lost_on(self.primary, since)

    def assert_nothing_lost(
        self, server: Server | None = None, *, enough: int | None = None
    ) -> None:
        """Fail if `server`, by default the primary, lacks a commit that was acknowledged.

        With `enough`, this is a final check. It stops the clients, and also fails if one of them
        has fewer commits than that, or if its commits show two primaries.
        """
        server = server or self.primary
        commits = [
            client.lost_on(server) if enough is None else client.check(server, enough=enough).lost
            for client in self.clients
        ]
        lost = Lost(sum(commits, ()))
        assert not lost, repr(lost)
