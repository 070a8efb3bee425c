"""The messages between the daemon and the keeper: one JSON object per line, over pipes.

The daemon sends its whole order whenever any part of it changes. The keeper reports once a second
and after each change, with the number of the order that it has carried out. It exits when the
daemon's end of the pipe is closed.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field

from failoverd.core.facts.cluster import Lsn
from failoverd.core.facts.keeper import KeeperReport, KeeperState, KeptWal


@dataclass(frozen=True, slots=True)
class Source:
    """The server to stream from, and the login for it."""

    host: str
    port: int
    user: str
    password: str | None = field(repr=False)
    system_identifier: str
    timeline: int
    """The lowest timeline that the server may be on."""
    sslmode: str = "prefer"
    sslrootcert: str = ""
    sslcert: str = ""
    sslkey: str = ""

    @property
    def server(self) -> tuple[str, int, str]:
        """The fields whose change ends a connection. The others apply to the next login."""
        return self.host, self.port, self.system_identifier


@dataclass(frozen=True, slots=True)
class Order:
    directory: str
    max_bytes: int
    journal_directory: str
    source: Source | None = None
    keep_from: int | None = None
    number: int = 0


def encode_order(order: Order) -> bytes:
    return json.dumps(asdict(order)).encode() + b"\n"


def decode_order(line: bytes) -> Order:
    fields = json.loads(line)
    source = fields.pop("source")
    return Order(**fields, source=source and Source(**source))


def encode_report(order_number: int, report: KeeperReport) -> bytes:
    return json.dumps([order_number, asdict(report)]).encode() + b"\n"


def decode_report(line: bytes) -> tuple[int, KeeperReport]:
    order_number, fields = json.loads(line)
    if wal := fields["wal"]:
        positions = {name: Lsn(**wal[name]) for name in ("start", "end", "last_record")}
        fields["wal"] = KeptWal(**wal | positions)
    fields |= {"state": KeeperState(fields["state"]), "set_aside": tuple(fields["set_aside"])}
    return order_number, KeeperReport(**fields)
