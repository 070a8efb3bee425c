"""Logging: structlog formats the lines, and a thread writes them.

If the reader is slow, lines are dropped and counted, so logging never blocks. Under systemd, each
line goes to the journal with searchable fields. A repeated line is written once a minute. During an
incident, each line carries the incident's number.
"""

import contextlib
import logging
import os
import queue
import re
import socket
import threading
import uuid
from collections import OrderedDict
from collections.abc import Callable, Mapping, MutableMapping
from logging.handlers import QueueHandler, QueueListener
from typing import Any

import structlog
from prometheus_client import Counter

from failoverd.core.reporting.journal_entry import EntryKind, JournalEntry
from failoverd.core.reporting.step_report import StepReport
from failoverd.core.state.machine import Machine
from failoverd.text import visible

SOCKET = "/run/systemd/journal/socket"
OWN = uuid.UUID("5a3f5e1c-0b0a-4a63-9a39-0d0c5b8f7a11")
"""The UUID namespace of failoverd's message IDs, which keeps them unique."""

_FIELDS = ("cluster", "state", "from_state", "kind", "diagnosis", "incident", "trigger", "outcome")


def message_id(kind: str) -> str:
    """Return the ID for `journalctl MESSAGE_ID=...`. It is stable across versions."""
    return uuid.uuid5(OWN, kind).hex


def fields_of(line: Mapping[str, Any]) -> dict[str, str]:
    """Return the fields of a log line that are searchable in the systemd journal."""
    fields = {
        f"FAILOVERD_{name.upper()}": str(line[name])
        for name in _FIELDS
        if line.get(name) is not None
    }
    if "kind" in line:
        fields["MESSAGE_ID"] = message_id(str(line["kind"]))
    return fields


def is_behind(descriptor: int) -> bool:
    """Return whether the descriptor is connected to the systemd journal. See systemd.exec(5)."""
    try:
        device, inode = map(int, os.environ.get("JOURNAL_STREAM", "").split(":"))
        stat = os.fstat(descriptor)
    except ValueError, OSError:
        return False
    return (stat.st_dev, stat.st_ino) == (device, inode)


def _field(key: str, value: str) -> bytes:
    """Encode a field as specified in systemd's "Native Journal Protocol"."""
    data = value.encode(errors="backslashreplace")
    if b"\n" not in data:
        return key.encode() + b"=" + data + b"\n"
    return key.encode() + b"\n" + len(data).to_bytes(8, "little") + data + b"\n"


AGAIN_AFTER_S = 60.0
REMEMBERED = 1000
_FIGURE = re.compile(r"(?<![\w./])\d+(\.\d+)?(?![\w/])")
Fields = MutableMapping[str, Any]
Processor = Callable[[Any, str, Fields], Fields]


def without_repeats(monotonic: Callable[[], float]) -> Processor:
    """Return a processor that writes a repeated message once a minute, with a repeat count.

    Messages that differ only in their numbers count as repeats. State changes, operator commands
    and changes of the synchronous standbys are always written.
    """
    recent: OrderedDict[tuple[Any, ...], tuple[float, int]] = OrderedDict()

    def once(_: Any, level: str, fields: Fields) -> Fields:
        if "from_state" in fields or "act" in fields or fields.get("kind") == EntryKind.SYNCHRONOUS:
            return fields
        sentence = _FIGURE.sub("#", str(fields.get("event")))
        key = (level, sentence, fields.get("cluster"), fields.get("incident"))
        now = monotonic()
        at, suppressed = recent.pop(key, (None, 0))
        if at is not None and now - at < AGAIN_AFTER_S:
            recent[key] = (at, suppressed + 1)
            raise structlog.DropEvent
        recent[key] = (now, 0)
        while len(recent) > REMEMBERED:
            recent.popitem(last=False)
        if suppressed:
            fields["repeated"] = suppressed
        return fields

    return once


under_way: dict[str, int] = {}
"""The number of each cluster's current incident, which is added to its log lines."""


def numbered(_: Any, __: str, fields: Fields) -> Fields:
    """Add the number of the open incident to a log line.

    A line that names no cluster gets a number only if exactly one incident is open.
    """
    cluster = fields.get("cluster")
    if cluster in under_way:
        fields.setdefault("incident", under_way[cluster])
    elif cluster is None and len(under_way) == 1:
        fields.setdefault("incident", next(iter(under_way.values())))
    return fields


QUEUED = 10_000
STOP_S = 2.0

_PRIORITY = {
    logging.DEBUG: 7,
    logging.INFO: 6,
    logging.WARNING: 4,
    logging.ERROR: 3,
    logging.CRITICAL: 2,
}
"""The syslog(3) priority of each level."""


DROPPED = Counter(
    "failoverd_log_lines_dropped",
    "Log lines dropped because the program that reads the log was too slow.",
    registry=None,
)
"""A Prometheus counter of the log lines that were dropped since the process started."""


class _Queue(QueueHandler):
    """A handler that drops lines instead of waiting for the writer thread."""

    _unreported_drops = 0

    def enqueue(self, record: logging.LogRecord) -> None:
        try:
            super().enqueue(record)
        except queue.Full:
            self._unreported_drops += 1
            DROPPED.inc()
            return
        if self._unreported_drops:
            count, self._unreported_drops = self._unreported_drops, 0
            logger().warning(
                "log lines were dropped, because the program that reads the log is too slow",
                count=count,
            )


class _Writer(QueueListener):
    """The thread that writes log lines, so that a slow log reader blocks no other thread.

    Lines go to the systemd journal, or to the file descriptor if the journal does not accept them.
    This is not a `logging.Handler`, because Python waits for handlers at exit.
    """

    def __init__(self, lines: queue.Queue[logging.LogRecord], descriptor: int) -> None:
        super().__init__(lines)
        self._descriptor = descriptor
        self._journald = (
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
            if is_behind(descriptor)
            else None
        )
        self._priorities = "JOURNAL_STREAM" in os.environ
        self._stopped = False

    def handle(self, record: logging.LogRecord) -> None:
        if self._stopped:
            return
        priority, text = _PRIORITY[record.levelno], visible(record.getMessage())
        if self._journald is not None:
            own = {"MESSAGE": text, "PRIORITY": str(priority), "SYSLOG_IDENTIFIER": "failoverd"}
            fields = own | record.__dict__["fields"]
            with contextlib.suppress(OSError):
                self._journald.sendto(b"".join(_field(*field) for field in fields.items()), SOCKET)
                return
        prefix = f"<{priority}>" if self._priorities else ""
        lines = "".join(f"{prefix}{line}\n" for line in text.splitlines() or [""])
        rest = lines.encode(errors="backslashreplace")
        try:
            while rest:
                rest = rest[os.write(self._descriptor, rest) :]
        except OSError:
            DROPPED.inc()

    def enqueue_sentinel(self) -> None:
        """Queue the item that tells the writer thread to stop, waiting if the queue is full."""
        self.queue.put(self._sentinel)  # type: ignore[attr-defined]

    def stop(self) -> None:
        """Flush the queue, waiting at most 2 s."""
        stopping = threading.Thread(target=self._stop, daemon=True)
        stopping.start()
        stopping.join(STOP_S)
        self._stopped = True

    def _stop(self) -> None:
        super().stop()
        if self._journald is not None:
            self._journald.close()


class _FromLibraries(logging.Handler):
    """Forwards warnings from asyncio, asyncssh and aiohttp to our log."""

    def emit(self, record: logging.LogRecord) -> None:
        level = record.levelno if record.levelno in _PRIORITY else logging.WARNING
        if record.exc_info and isinstance(record.exc_info[1], ConnectionError):
            # The connection was abandoned, and the code that used it has already logged why.
            level = logging.DEBUG
        fields = {"library": record.name, "exc_info": record.exc_info}
        logger().log(level, record.getMessage(), **fields)


_lines = logging.getLogger("failoverd")
_writers: list[_Writer] = []


def start_logging(
    level: str, form: str, descriptor: int = 1, *, monotonic: Callable[[], float] | None = None
) -> None:
    """Start writing lines of `level` and above to standard output, as JSON or as text.

    If a clock is given, repeated lines are written once a minute.
    """
    stop_logging()
    waiting = queue.Queue[logging.LogRecord](QUEUED)
    _writers.append(_Writer(waiting, descriptor))
    _writers[0].start()
    _lines.handlers, _lines.propagate = [_Queue(waiting)], False
    _lines.setLevel(logging.DEBUG)
    root = logging.getLogger()
    root.handlers = [_FromLibraries()]
    root.setLevel(logging.WARNING)
    render: structlog.typing.Processor = (
        structlog.processors.JSONRenderer()
        if form == "json"
        else structlog.dev.ConsoleRenderer(colors=False)
    )

    def rendered(lines: Any, name: str, line: MutableMapping[str, Any]) -> Any:
        fields = fields_of(line)  # Rendering empties `line`.
        return (render(lines, name, line),), {"extra": {"fields": fields}}

    tracebacks = [structlog.processors.format_exc_info] if form == "json" else []
    structlog.configure(
        processors=[
            numbered,
            *([without_repeats(monotonic)] if monotonic is not None else []),
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            *tracebacks,
            rendered,
        ],
        logger_factory=lambda *_: _lines,
        wrapper_class=structlog.make_filtering_bound_logger(level),
        cache_logger_on_first_use=False,
    )


def stop_logging() -> None:
    """Flush the queue, waiting at most 2 s so that a full pipe cannot delay the exit."""
    while _writers:
        _writers.pop().stop()
    root = logging.getLogger()
    root.handlers = [
        handler for handler in root.handlers if not isinstance(handler, _FromLibraries)
    ]
    structlog.reset_defaults()


def logger() -> Any:
    return structlog.get_logger("failoverd")


def forget(cluster: str) -> None:
    """Forget a cluster that is no longer monitored."""
    under_way.pop(cluster, None)


def entry_fields(cluster: str, entry: JournalEntry, incident: int | None) -> dict[str, Any]:
    """Return the structured fields of a journal entry, for log lines and live events."""
    return {
        "cluster": cluster,
        "state": entry.to_state,
        "kind": entry.kind,
        "from_state": entry.from_state if entry.from_state is not entry.to_state else None,
        "diagnosis": entry.diagnosis or None,
        "incident": incident,
        "trigger": entry.trigger,
        "outcome": entry.outcome,
    }


def step_logged(cluster: str, after: Machine, report: StepReport) -> None:
    """Log one line for each change in a step. Bookkeeping is logged only for debugging."""
    if after.incident is None:
        under_way.pop(cluster, None)
    else:
        under_way[cluster] = after.incident.epoch
    if (entry := report.entry) is None:
        return
    incident = after.incident or report.open_failover
    fields = entry_fields(cluster, entry, None if incident is None else incident.epoch)
    if incident is None:
        del fields["trigger"]
    fields = {name: value for name, value in fields.items() if value is not None}
    if not report.changes:
        has_moved = entry.from_state is not entry.to_state
        logger().log(logging.INFO if has_moved else logging.DEBUG, entry.sentence, **fields)
        return
    # Only one line carries the change of state, so that a search for it finds it once.
    shared = {name: value for name, value in fields.items() if name not in _OF_MAIN_LINE}
    for change in report.changes:
        own = fields if change.is_main else shared | {"kind": change.kind}
        logger().log(change.level, change.text, **own)


_OF_MAIN_LINE = ("from_state", "outcome")
