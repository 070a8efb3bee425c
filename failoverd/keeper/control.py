"""The messages between the daemon and the keeper: one JSON object per line.

The daemon sends its whole order whenever any part of it changes. The keeper reports once a second
and after each change, with the number of the order that it has carried out. During an upgrade, the
two are of different releases, so each ignores the fields that it does not know.
"""

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from failoverd.core.facts.keeper import KeeperReport, KeeperState, KeptWal
from failoverd.core.facts.values import Lsn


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
    database: str = ""
    """Set for an ordinary session instead of a replication connection."""
    addresses: str = ""
    """The host's last known addresses, separated by spaces, in case its name does not resolve."""
    allows_clear_text: bool = True

    @property
    def server(self) -> tuple[str, int, str, str]:
        """The fields whose change ends a connection. The others apply to the next login."""
        return self.host, self.port, self.system_identifier, self.sslmode


@dataclass(frozen=True, slots=True)
class Order:
    directory: str
    max_bytes: int
    journal_directory: str
    source: Source | None = None
    keep_from: int | None = None
    number: int = 0
    standbys: tuple[tuple[Source, ...], ...] = ()
    """The groups of standbys whose positions advance `keep_from` while no daemon runs."""
    lease: str = ""
    """The ID of the primary's lease, which the keeper extends while no daemon runs."""
    lease_login: Source | None = None
    needs_single_sender: bool = False
    """Whether commits may wait for several receivers, so that the keeper must not count twice."""


def _known(kind: Any, fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name in kind.__dataclass_fields__}


def encode_order(order: Order) -> bytes:
    return json.dumps(asdict(order)).encode() + b"\n"


def decode_order(line: bytes) -> Order:
    fields = json.loads(line)
    for name in ("source", "lease_login"):
        fields[name] = fields.get(name) and Source(**_known(Source, fields[name]))
    groups = fields.get("standbys", ())
    fields["standbys"] = tuple(
        tuple(Source(**_known(Source, s)) for s in group) for group in groups
    )
    return Order(**_known(Order, fields))


def encode_report(order_number: int, report: KeeperReport) -> bytes:
    fields = asdict(report)
    # The daemon sets these, and an older one would reject them.
    del fields["outlives_daemon"], fields["lacks_service"], fields["may_drop_oldest"]
    return json.dumps([order_number, fields]).encode() + b"\n"


def decode_report(line: bytes) -> tuple[int, KeeperReport]:
    order_number, fields = json.loads(line)
    if wal := fields["wal"]:
        positions = {name: Lsn(**wal[name]) for name in ("start", "end", "last_record")}
        history = tuple((parent, Lsn(**fork)) for parent, fork in wal.get("history", ()))
        fields["wal"] = KeptWal(**_known(KeptWal, wal | positions | {"history": history}))
    fields |= {"state": KeeperState(fields["state"]), "set_aside": tuple(fields["set_aside"])}
    return order_number, KeeperReport(**_known(KeeperReport, fields))
