"""An oracle for the data that replication does not carry (core/facts/unreplicated.py)."""

import contextlib
import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from datetime import datetime

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import APPLICATION_ROLE
from tests.lab.ways_out.logical_peer import (
    CONNECT,
    DATABASE,
    SUBSCRIBER_SLOT,
    SUBSCRIPTION,
    LogicalPeer,
)
from tests.lab.ways_out.loss_claims import Report, Truth, loss_problem, wrong_claims
from tests.lab.ways_out.verdict import Finding
from tests.lab.ways_out.world import World

UNLOGGED = {
    "public.staging": "select count(*) = 1000 from staging",
    "public.tickets": "select last_value = 42 from tickets",
}
"""Each object's name in a report, with a query for whether it is intact."""
SLOTS = {
    name: f"select count(*) = 1 from pg_replication_slots where slot_name = '{name}'"
    for name in ("oracle_changes", "oracle_backup", SUBSCRIBER_SLOT)
}
_CREATE_UNLOGGED = f"""
create unlogged table staging as select generate_series(1, 1000) as id;
create unlogged sequence tickets;
select setval('tickets', 42);
grant select on staging, tickets to {APPLICATION_ROLE};
"""
_CREATE_SLOTS = """
select pg_create_logical_replication_slot('oracle_changes', 'pgoutput');
select pg_create_physical_replication_slot('oracle_backup', true);
"""
_CRASH_RECOVERY = re.compile(r"^(\S+ \S+) UTC .*automatic recovery in progress", re.MULTILINE)
REPORT_S = 60
"""How long failoverd may take to create a slot again, or to complete a report."""

Complaint = tuple[Finding, str]


def _command(*words: str) -> Callable[[InstalledCluster], str]:
    return lambda cluster: cluster.monitor.failoverd_output(*words, "--yes", timeout_s=240)


PLANNED_WORK: dict[str, Callable[[InstalledCluster], str | None]] = {
    "switchover": _command("switchover"),
    "drill": _command("drill"),
    "restart": _command("restart"),
    "reboot": lambda cluster: cluster.reboot(cluster.primary),
}


class DataOracle:
    """A database with one object of each kind, on a cluster that is otherwise healthy."""

    def __init__(self, world: World, *, has_unlogged: bool) -> None:
        """Create the objects, on a cluster with `wal_level = logical`."""
        self._world, self._cluster = world, world.cluster
        self._queries = SLOTS | (UNLOGGED if has_unlogged else {})
        cluster = world.cluster
        unlogged = _CREATE_UNLOGGED if has_unlogged else ""
        cluster.primary.sql(f"create database {DATABASE};\n{CONNECT}{unlogged}{_CREATE_SLOTS}")
        self._peer = LogicalPeer(cluster)
        self._since = time.time()
        world.note("The unreplicated data and the subscriptions exist.")

    def do_planned_work(self, work: str) -> list[Complaint]:
        """Do the work, or let failoverd refuse it, and return what is wrong afterwards."""
        output = PLANNED_WORK[work](self._cluster)
        self._cluster.wait_until_protected()
        self._world.note(f"After the {work}, {self._cluster.primary.name} serves.\n{output or ''}")
        complaints = self.complaints(was_planned=True)
        self._since = time.time()
        return complaints

    def complaints(
        self, *, was_planned: bool, lost_commits: int = 0, may_lose_more: bool = False
    ) -> list[Complaint]:
        """Return what is wrong once writes are back, and acknowledge any loss.

        `was_planned` means that nothing has failed, and `may_lose_more` that a client writes
        unlogged or asynchronous rows.
        """
        try:
            return list(
                self._judge(lost_commits, was_planned=was_planned, may_lose_more=may_lose_more)
            )
        except (AssertionError, subprocess.TimeoutExpired) as error:
            return [(Finding.UNVERIFIED_OBJECTS, str(error))]

    def _judge(
        self, lost_commits: int, *, was_planned: bool, may_lose_more: bool
    ) -> Iterator[Complaint]:
        cluster = self._cluster
        differences = self._peer.differences(has_slot=self._is_intact(SUBSCRIBER_SLOT))
        is_excused = not was_planned and self._has_crash_emptied_unlogged()
        names = [n for n in (*self._queries, SUBSCRIPTION) if not (is_excused and n in UNLOGGED)]
        lost: list[str] = []
        claims: list[str] = []

        def is_settled() -> bool:
            lost[:] = [n for n in names if n in differences or not self._is_intact(n)]
            intact = [name for name in names if name not in lost]
            truth = Truth(lost, intact, lost_commits, not (may_lose_more or is_excused))
            claims[:] = wrong_claims(truth, cluster.status()["verdict"], self._reports())
            return not claims

        deadline = time.monotonic() + REPORT_S
        cluster.wait_until(cluster.status, REPORT_S, "the daemon answers")
        while not is_settled() and time.monotonic() < deadline:
            time.sleep(5)
        self._world.note(f"Lost objects: {lost}. Rows that differ: {differences}.")
        if lost and was_planned:
            yield Finding.LOST_OBJECTS, f"planned work has lost {lost} {differences or ''}"
        if claims:
            for report in self._reports():
                self._world.note(report.text)
            self._world.note(cluster.monitor.failoverd_output("status"))
            yield Finding.WRONG_CLAIM, "; ".join(claims)
        elif problem := loss_problem(cluster.status()["verdict"]):
            self._world.note(f"{problem}\n{cluster.monitor.failoverd_output('ack')}")
            if loss_problem(cluster.status()["verdict"]):
                yield Finding.WRONG_CLAIM, "status still reports the loss after `ack`"

    def _is_intact(self, name: str) -> bool:
        return name not in self._queries or self._peer.ask_primary(self._queries[name]) == "t"

    def _has_crash_emptied_unlogged(self) -> bool:
        """Return whether a primary has recovered from a crash, which needs no report.

        A server that does so after its last commit is only being prepared for its rejoin.
        """
        for server in self._cluster.servers:
            last_at = max((c.at for c in self._world.commits if c.node == server.name), default=0)
            promoted_at = (at for at, _ in self._cluster.promotions() if at > self._since)
            until = max(last_at, min(promoted_at, default=0))
            with contextlib.suppress(OSError):  # Its disk may have failed.
                for stamp in _CRASH_RECOVERY.findall(server.server_log_text):
                    if self._since < datetime.fromisoformat(f"{stamp}+00:00").timestamp() < until:
                        return True
        return False

    def _reports(self) -> list[Report]:
        """Return the reports of the changes of primary that have not been judged before."""

        def output(*words: str) -> str:
            return self._cluster.monitor.failoverd(*words).stdout

        numbers = [
            str(row["id"])
            for row in json.loads(output("history", "--json"))
            if (row["new_primary"] or row["outcome"] == "split_brain")
            and datetime.fromisoformat(row["began"]).timestamp() > self._since
        ]
        return [
            Report(json.loads(output("report", n, "--json")), output("report", n)) for n in numbers
        ]
