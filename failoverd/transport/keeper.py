"""Passes orders to the keeper and reads its reports.

The keeper normally belongs to failoverd-keeper.service. Whenever that does not answer, the daemon
runs one as its own child, and ends it as soon as the service is ready.
"""

import asyncio
import contextlib
import os
import socket
from dataclasses import replace
from pathlib import Path

from failoverd import clock
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.keeper.control import Order, decode_report, encode_order
from failoverd.keeper.service import KEEPER_COMMAND, keeper_environment, kill_keeper
from failoverd.keeper.standing_order import (
    connect_to_keeper,
    read_order,
    withdraw_former_orders,
    write_order,
)

SILENT_S = 4.0
"""How long the keeper may send no report before it counts as failing."""

HUNG_S = 30.0
RESTART_DELAY_S = 0.2
LONGEST_RESTART_DELAY_S = 5.0
DETACH_S = 1.0
"""How long the keeper gets to detach before it is replaced. Its WAL is on disk either way."""

SEEK_SERVICE_EVERY_S = 0.1
SERVICE_DUE_S = 10.0


class KeeperProcess:
    """The daemon's handle on one cluster's keeper. The keeper runs while it has an order."""

    def __init__(self, order_file: Path | None = None) -> None:
        self.report: KeeperReport | None = None
        self.pid = 0
        """The process that gets the orders, or 0."""
        self._order_file, self._has_standing_order = order_file, False
        self._service: tuple[socket.socket, int] | None = None
        """A connection to the service's keeper that is about to be used."""
        self._order: Order | None = None
        # The keeper may still report on an earlier daemon's order, so the numbers start above it.
        self._last_number = int(clock.monotonic() * 1e6)
        self._done = -1
        """The number of the order to which `report` refers."""
        self._last_dropping = -1
        """The number of the latest order that lets the keeper drop its oldest WAL."""
        self._writer: asyncio.StreamWriter | None = None
        self._is_urgent = False
        """Whether the next process is started without the usual delay."""
        self._changed = asyncio.Event()

    @property
    def directory(self) -> Path | None:
        return None if self._order is None else Path(self._order.directory)

    @property
    def latest_order(self) -> Order | None:
        """The order that the keeper follows, which may be an earlier daemon's."""
        return self._order or (None if self._order_file is None else read_order(self._order_file))

    def order(self, order: Order | None) -> None:
        """Give the keeper a new order, or end its process with None."""
        old = self._order
        if order is None:
            self._order = self.report = None
            self._store_order()
            kill_keeper(self.pid)
            self._notify()
        elif old is None or replace(order, number=old.number) != old:
            if old is None and self._order_file is not None:
                withdraw_former_orders(self._order_file, Path(order.directory))
            self._is_urgent |= old is None or old.source != order.source
            self._send(order)

    async def detach(self, timeout_s: float) -> KeeperReport | None:
        """Detach the keeper, and return what it then finds on its disk, or None if it is silent."""
        if self._order is None:
            return None
        self._is_urgent = True
        number = self._send(replace(self._order, source=None))
        loop = asyncio.get_running_loop()
        replacing = loop.call_later(DETACH_S, self._kill_if_silent, self.pid)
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
        """Keep a keeper running while there is an order. Cancelling the task ends only a child."""
        delay_s, loop = RESTART_DELAY_S, asyncio.get_running_loop()
        while True:
            while self._order is None:
                await self._changed.wait()
            began, self._is_urgent = loop.time(), False
            why = await (self._use_service() if self._find_service() else self._run_child())
            if self._find_service():
                await asyncio.sleep(max(0.0, began + SEEK_SERVICE_EVERY_S - loop.time()))
                continue  # That was a handover, not a failure.
            self._fail(why)
            is_brief = loop.time() - began < LONGEST_RESTART_DELAY_S
            delay_s = min(2 * delay_s, LONGEST_RESTART_DELAY_S) if is_brief else RESTART_DELAY_S
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    while not self._is_urgent:
                        await self._changed.wait()

    def _find_service(self) -> bool:
        if self._service is None and self._order_file is not None and self._has_standing_order:
            self._service = connect_to_keeper(self._order_file)
        return self._service is not None

    async def _use_service(self) -> str:
        """Talk to the service's keeper until it ends, and return why it ended."""
        assert self._service is not None
        (connection, pid), self._service = self._service, None
        await self._talk(pid, *await asyncio.open_unix_connection(sock=connection))
        return "its process has ended"

    async def _run_child(self) -> str:
        """Run a keeper until it ends or the service is ready, and return why it ended."""
        try:
            process = await asyncio.create_subprocess_exec(
                *KEEPER_COMMAND, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
                env=keeper_environment(),
            )  # fmt: skip
        except OSError as error:
            return f"its process cannot be started: {error.strerror}"
        assert process.stdin is not None
        assert process.stdout is not None
        handover = asyncio.create_task(self._yield_to_service())
        try:
            await self._talk(process.pid, process.stdout, process.stdin, is_child=True)
        finally:
            handover.cancel()
            if process.returncode is None:
                # `Process.kill` would reap a process that has ended, and lose its status.
                kill_keeper(process.pid)
            # A process that waits for a hung disk cannot be killed. It still holds its lock.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DETACH_S):
                    await process.wait()
        return f"its process has ended (status {process.returncode})"

    async def _yield_to_service(self) -> None:
        while not self._find_service():
            is_possible = self._has_standing_order
            await (asyncio.sleep(SEEK_SERVICE_EVERY_S) if is_possible else self._changed.wait())
        kill_keeper(self.pid)

    async def _talk(
        self,
        pid: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        is_child: bool = False,
    ) -> None:
        """Send the order, and read reports until the keeper ends or must be killed."""
        self.pid, self._writer = pid, writer
        try:
            first_number = 0 if self._order is None else self._send(self._order)
            # Only systemd sets this variable, and only its units start the service.
            is_interim = is_child and "RUNTIME_DIRECTORY" in os.environ
            service_due_at = clock.monotonic() + SERVICE_DUE_S
            while self._order is not None and (message := await self._next_report(reader)):
                if message[0] >= first_number:
                    lacks_service = is_interim and clock.monotonic() > service_due_at
                    self._done = message[0]
                    self.report = replace(
                        message[1],
                        outlives_daemon=not is_child,
                        lacks_service=lacks_service,
                        may_drop_oldest=self._done <= self._last_dropping,
                    )
                    self._is_urgent &= self._done < self._last_number
                    self._notify()
        finally:
            self.pid, self._writer = 0, None
            writer.close()

    async def _next_report(self, reader: asyncio.StreamReader) -> tuple[int, KeeperReport] | None:
        silent_s = 0.0
        while silent_s < HUNG_S:
            try:
                async with asyncio.timeout(SILENT_S):
                    line = await reader.readline()
                is_wanted = line.endswith(b"\n") and self._order is not None
                return decode_report(line) if is_wanted else None
            except TimeoutError:
                silent_s += SILENT_S
                self._fail("its process does not respond")
            except ConnectionError:
                return None
            except ValueError, TypeError, LookupError:
                self._fail("its report cannot be read")
                break
        kill_keeper(self.pid)
        return None

    def _send(self, order: Order) -> int:
        number = self._last_number = self._last_number + 1
        self._order = replace(order, number=number)
        if order.source is not None and order.keep_from is None:
            self._last_dropping = number
            self.report = self.report and replace(self.report, may_drop_oldest=True)
        self._store_order()
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(encode_order(self._order))
        self._notify()
        return number

    def _store_order(self) -> None:
        file = self._order_file
        self._has_standing_order = file is not None and write_order(file, self._order)

    def _fail(self, why: str) -> None:
        if self._order is not None:
            report = self.report or KeeperReport(KeeperState.FAILING)
            self.report = replace(report, state=KeeperState.FAILING, detail=why)

    def _kill_if_silent(self, pid: int) -> None:
        if pid == self.pid:
            self._is_urgent = True
            kill_keeper(pid)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
