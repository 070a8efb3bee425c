"""Runs batches in parallel, and records their results until the time is up or a signal arrives."""

import signal
import time
from collections.abc import Callable

from tests.qualify.process import Process
from tests.qualify.record import Record, Tree
from tests.qualify.schedule import Batch, take_next

POLL_S = 0.05


def run(
    queue: list[Batch],
    start: Callable[[Batch], Process],
    record: Record,
    tree: Tree,
    labs: int,
    deadline: float,
) -> str:
    """Run the batches, and return why the run ended early, or an empty string.

    Nothing is recorded once the run is being stopped, since the interruption may have caused it.
    """
    signals: list[int] = []
    handlers = {
        number: signal.signal(number, lambda received, _: signals.append(received))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        if not (number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN)  # nohup
    }
    running: list[Process] = []
    try:
        while (remaining_s := deadline - time.monotonic()) > 0:
            while len(running) < labs and (
                batch := take_next(queue, [process.job for process in running], record, remaining_s)
            ):
                running.append(start(batch))
            if not running:
                return ""
            time.sleep(POLL_S)
            results = [result for process in running for result in process.new_results()]
            if signals:
                return f"Stopped by {signal.Signals(signals[0]).name}."
            if results and (now := Tree.read()) != tree:
                return f"Stopped, because the checkout has changed: {now.changes or now.commit}"
            for result in results:
                record.append(result)
                line = f"{result.outcome:8}{result.duration_s:6.0f} s  {result.unit}"
                print(f"{line}  {result.reason}".rstrip(), flush=True)  # noqa: T201
            for process in [process for process in running if process.has_ended]:
                process.interrupt()
                running.remove(process)
        for process in running if Tree.read() == tree else ():
            if failure := process.failure_if_hung(record.expected_s):
                record.append(failure)
        return "Stopped, because the time is up."
    finally:
        for process in running:
            process.interrupt()
        for process in running:
            process.wait()
        for number, handler in handlers.items():
            signal.signal(number, handler)
