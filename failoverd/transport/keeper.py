"""Runs the keeper as a child process, restarts it, and passes orders and reports."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from dataclasses import replace
from pathlib import Path

from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.keeper.control import Order, decode_report, encode_order

SILENT_S = 4.0
"""How long the keeper may send no report before it counts as failing."""

HUNG_S = 30.0
RESTART_DELAY_S = 0.2
LONGEST_RESTART_DELAY_S = 5.0
DETACH_S = 1.0
"""How long the keeper gets to detach before it is replaced. Its WAL is on disk either way."""


class KeeperProcess:
    """The daemon's handle on one cluster's keeper. The keeper runs while it has an order."""

    def __init__(self) -> None:
        self.report: KeeperReport | None = None
        self._order: Order | None = None
        self._last_number = 0
        self._done = -1
        """The number of the order to which `report` refers."""
        self._process: asyncio.subprocess.Process | None = None
        self._is_urgent = False
        """Whether the next process is started without the usual delay."""
        self._changed = asyncio.Event()

    @property
    def directory(self) -> Path | None:
        return None if self._order is None else Path(self._order.directory)

    def order(self, order: Order | None) -> None:
        """Give the keeper a new order, or end its process with None."""
        old = self._order
        if order is None:
            self._order = self.report = None
            self._kill()
            self._notify()
        elif old is None or replace(order, number=old.number) != old:
            self._is_urgent |= old is None or old.source != order.source
            self._send(order)

    async def detach(self, timeout_s: float) -> KeeperReport | None:
        """Detach the keeper, and return what it then finds on its disk, or None if it is silent."""
        if self._order is None:
            return None
        self._is_urgent = True
        number = self._send(replace(self._order, source=None))
        loop = asyncio.get_running_loop()
        replacing = loop.call_later(DETACH_S, self._kill_if_silent, self._process)
        try:
            async with asyncio.timeout(timeout_s):
                while self._is_pending(number):
                    await self._changed.wait()
        except TimeoutError:
            return None
        finally:
            replacing.cancel()
        return self.report

    def _is_pending(self, number: int) -> bool:
        """Return whether the keeper has yet to carry out the order to detach."""
        is_opening = self.report is not None and self.report.state is KeeperState.CONNECTING
        return self._order is not None and (self._done < number or is_opening)

    async def run(self) -> None:
        """Keep the process running while there is an order, until the task is cancelled."""
        delay_s, loop = RESTART_DELAY_S, asyncio.get_running_loop()
        while True:
            while self._order is None:
                await self._changed.wait()
            began, self._is_urgent = loop.time(), False
            self._fail(await self._run_once())
            is_brief = loop.time() - began < LONGEST_RESTART_DELAY_S
            delay_s = min(2 * delay_s, LONGEST_RESTART_DELAY_S) if is_brief else RESTART_DELAY_S
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    while not self._is_urgent:
                        await self._changed.wait()

    async def _run_once(self) -> str:
        """Run the process until it ends, and return why it ended."""
        try:
            process = self._process = await asyncio.create_subprocess_exec(
                sys.executable, "-P", "-m", "failoverd.keeper",
                stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
                env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
            )  # fmt: skip
        except OSError as error:
            return f"its process cannot be started: {error.strerror}"
        assert process.stdin is not None
        try:
            if self._order is not None:
                self._send(self._order)
                await self._read_reports(process)
        finally:
            self._kill()
            process.stdin.close()
            # A process that waits for a hung disk cannot be killed. It still holds its lock.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DETACH_S):
                    await process.wait()
            self._process = None
        return f"its process has ended (status {process.returncode})"

    async def _read_reports(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        silent_s = 0.0
        while silent_s < HUNG_S:
            try:
                async with asyncio.timeout(SILENT_S):
                    line = await process.stdout.readline()
            except TimeoutError:
                silent_s += SILENT_S
                self._fail("its process does not respond")
                continue
            if not line.endswith(b"\n") or self._order is None:
                return
            silent_s = 0.0
            try:
                self._done, self.report = decode_report(line)
            except (ValueError, TypeError, LookupError):
                return
            self._is_urgent &= self._done < self._last_number
            self._notify()

    def _send(self, order: Order) -> int:
        number = self._last_number = self._last_number + 1
        self._order = replace(order, number=number)
        stdin = None if self._process is None else self._process.stdin
        if stdin is not None and not stdin.is_closing():
            stdin.write(encode_order(self._order))
        self._notify()
        return number

    def _fail(self, why: str) -> None:
        if self._order is not None:
            report = self.report or KeeperReport(KeeperState.FAILING)
            self.report = replace(report, state=KeeperState.FAILING, detail=why)

    def _kill_if_silent(self, process: asyncio.subprocess.Process | None) -> None:
        if process is self._process:
            self._is_urgent = True
            self._kill()

    def _kill(self) -> None:
        if self._process is not None and self._process.returncode is None:
            # `Process.kill` would reap a process that has ended, and asyncio would lose its status.
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._process.pid, signal.SIGKILL)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
