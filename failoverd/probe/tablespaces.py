"""Test the primary's tablespaces once its commits have stopped. The test write uses none."""

import asyncio
from collections.abc import Mapping

from failoverd.core.facts.cluster import NOT_TRIED, Look, Outcome
from failoverd.probe.server import SqlRound
from failoverd.transport.host import Host, HostAnswer
from failoverd.transport.postgres import Monotonic

TEST_S = 5.0
WORKING_POLLS = 2
"""After this many polls in a row with commits, the applications do not need the faulty disk."""

VOLUMES_OF_ANY_SERVER = 2
"""The host reports the free space for the data, the WAL and each tablespace."""


class TablespaceProbe:
    """Repeats a synced write on the host for as long as it fails and applications do not commit."""

    def __init__(self, host: Host, arguments: Mapping[str, str], monotonic: Monotonic) -> None:
        self._host, self._arguments, self._monotonic = host, arguments, monotonic
        self._has_tablespaces, self._busy_polls = False, 0
        self._test: asyncio.Task[Look] | None = None
        self.failure: Look | None = None
        """The failed test. It stands in for the test write, whose commit would hide the stall."""

    def note_inspection(self, answer: HostAnswer) -> None:
        if volumes := answer.fields.get("free_bytes"):
            self._has_tablespaces = len(volumes) > VOLUMES_OF_ANY_SERVER

    def update(self, result: SqlRound, own_write: Look, *, do_writes_abort: bool) -> None:
        """Take in a poll of the node, and begin the next test if one is due."""
        server = result.server
        if server is not None and server.activity is not None:
            activity = server.activity
            own_commits = own_write.ok and own_write.ended_at > activity.since
            has_commits = activity.commits > max(activity.aborts, own_commits)
            self._busy_polls = self._busy_polls + 1 if has_commits else 0
        if self._busy_polls >= WORKING_POLLS or (server is not None and server.in_recovery):
            self.failure = None
            self.close()
            return
        may_begin = self._has_tablespaces and not self._host.budget.is_slow(self._monotonic())
        is_due = may_begin and result.have_commits_stopped
        if self._test is not None and self._test.done():
            look, self._test = self._test.result(), None
            # A full tablespace that no application uses is no reason for a failover.
            counts = look.outcome is Outcome.TIMED_OUT or (
                look.outcome is Outcome.FAILING and do_writes_abort
            )
            self.failure = look if counts else None
        if self._test is None and (is_due or self.failure is not None):
            self._test = asyncio.create_task(self._write())

    async def _write(self) -> Look:
        began = self._monotonic()
        answer = await self._host.call_in_turn("test_disks", self._arguments, timeout_s=TEST_S)
        if not answer.done or answer.field("disk_fault") != "yes":
            return NOT_TRIED
        outcome = Outcome.TIMED_OUT if answer.field("disk_hangs") else Outcome.FAILING
        return Look(
            outcome,
            began,
            self._monotonic(),
            "a disk of the server or of a tablespace takes no writes",
        )

    def close(self) -> None:
        if self._test is not None:
            self._test.cancel()
        self._test = None
