"""The starting point of most lab tests: two servers, the daemon and a writing application."""

import itertools
import signal
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Self

from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.lab_cluster import LabCluster
from tests.lab.harness.hosts.monitor import Daemon, Monitor
from tests.lab.harness.hosts.server import START_LOG, DatabaseHost
from tests.lab.harness.lab import Lab

RATE = 100
"""Commits per second. A client without a limit takes much of a core from the other labs."""
FAILED_OVER_S = 30
FIRST_FAILOVER = 1
"""The epoch and incident number of the first failover."""
SCHEDULING_S = 0.5
"""How much later than the application the daemon may see an event on a busy machine."""


@dataclass
class QuickCluster(LabCluster[DatabaseHost]):
    poll_interval_s = 0.05
    lab: Lab
    pg1: DatabaseHost
    pg2: DatabaseHost
    daemon: Daemon
    ledger: Ledger

    @classmethod
    def build(
        cls,
        lab: Lab,
        *,
        synchronous: bool = True,
        prepare: Callable[[Lab], None] | None = None,
        rate: float | None = RATE,
        kind: type[DatabaseHost] = DatabaseHost,
        **sections: Any,
    ) -> Self:
        """Start two servers, the daemon and a writing application.

        `sections` are passed to `write_config`. `prepare` runs after the servers have started and
        before the daemon is configured. `rate` is the application's commits per second, or None for
        no limit. `kind` is the class of pg1's host.
        """
        pg1, pg2 = lab.pair(synchronous=synchronous, kind=kind)
        if prepare is not None:
            prepare(lab)
        lab.monitor.write_config(lab.servers, **sections)
        daemon = lab.monitor.start_daemon()
        wait_until_it_would_work(lab)
        ledger = lab.app.start_ledger([pg1, pg2], rate=rate)
        ledger.wait_for(600 if rate is None else 5, 60)
        return cls(lab, pg1, pg2, daemon, ledger)

    @property
    def monitor(self) -> Monitor:
        return self.lab.monitor

    @property
    def servers(self) -> list[DatabaseHost]:
        return self.lab.servers

    def timeout_evidence(self) -> str:
        return self.monitor.evidence()

    def wait_until_failed_over(self, timeout_s: float = FAILED_OVER_S) -> None:
        """Wait until pg2 is the confirmed primary and the application has committed there."""
        self.wait_until(
            lambda: (s := self.status()).get("primary") == "pg2" and s["state"] == "watching",
            timeout_s,
            "pg2 is the primary",
        )
        self.ledger.wait_for_node("pg2", 15)

    def assert_outage_was_reported(self) -> None:
        """Check that the application's last outage lies within the range in the last report."""
        pairs = itertools.pairwise(self.ledger.commits)
        *_, measured_s = (b.at - a.at for a, b in pairs if a.node != b.node)
        report = self.wait_until(
            lambda: (last := self.status()["last_incident"]) and last["outage_max_s"] and last,
            10,
            "the report has both bounds of the outage",
        )
        least_s, most_s = report["outage_min_s"], report["outage_max_s"]
        late_s = self.ledger.notices_within_s if report["diagnosis"] != "crashed" else 0.0
        late_s += self.ledger.settings.reconnect_pause_s
        assert least_s - SCHEDULING_S <= measured_s <= most_s + late_s + SCHEDULING_S, (
            f"measured {measured_s:.2f} s, reported {least_s} to {most_s} s"
        )

    def failovers_begun(self) -> float:
        """Return how often the daemon has entered the fencing state, for any trigger."""
        text = self.monitor.metrics()
        lines = [
            line
            for line in text.splitlines()
            if line.startswith("failoverd_state_transitions_total{")
            and 'to_state="fencing"' in line
        ]
        assert lines, "the transitions into fencing are not exported"
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines)

    def restart(self) -> Daemon:
        self.daemon = self.monitor.start_daemon()
        return self.daemon

    def wait_until_up_read_only(self, host: DatabaseHost) -> None:
        """Start `host` by hand and wait until it is a standby. The daemon may stop it once more."""
        starts = 0

        def up() -> bool:
            nonlocal starts
            if host.postmaster is None:
                starts += 1
                assert starts <= 2, f"{host.name} is stopped again and again"
                host.pg_ctl("start", "-W", "-s", "-l", START_LOG)
            assert host.in_recovery, f"{host.name} came up as a primary"
            return True

        self.wait_until(up, 30, f"{host.name} is up as a standby")

    def wait_for_step(self, step: str) -> None:
        """Wait until the daemon logs that state, which is quicker than polling the status."""
        self.wait_until(
            lambda: f'"state": "{step}"' in self.daemon.log_text,
            30,
            f"it is {step}",
            interval_s=0.001,
        )

    def stop_daemon_at(self, step: str, *, before: str) -> None:
        """Suspend the daemon at or just after `step`, but before it reaches `before`."""
        self.wait_for_step(step)
        self.daemon.signal(signal.SIGSTOP)
        since = self.daemon.log_text.rpartition('"fencing"')[2]
        assert f'"state": "{before}"' not in since, f"not within {step}: it was {before} too soon"


def would_work(lab: Lab) -> bool:
    """Return whether nothing but the cooldown or the mode would prevent a failover now."""
    outlook = lab.monitor.status().get("outlook")
    if outlook is None:
        return False
    if "rules" in outlook:
        return len(outlook["obstacles"]) == sum(r in ("cooldown", "mode") for r in outlook["rules"])
    # The daemons of earlier releases send only sentences.
    by_choice = ("the cooldown after the last failover blocks", "failover.mode is")
    return all(obstacle.startswith(by_choice) for obstacle in outlook["obstacles"])


def wait_until_it_would_work(lab: Lab) -> None:
    """Wait until the daemon is ready and has observed everything that a failover needs."""
    lab.monitor.wait_ready()
    lab.monitor.wait_until(lambda: would_work(lab), 60, "a failover would work")
    lab.monitor.wait_for_dead_man()


def with_pg3(lab: Lab) -> None:
    """Add a second standby. Pass this to `QuickCluster.build` as `prepare`."""
    lab.database_host("pg3", "192.0.2.13").clone_from(lab.servers[0], slot="pg3")
