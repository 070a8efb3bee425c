"""The requests that the simulated host program receives, and its answers."""

import base64
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from failoverd.core.facts.cluster import HostFacts
from failoverd.core.facts.values import Lsn, NodeName
from tests.sim.model.running_effect import RunningEffect

DONE = 0
WRONG_CLUSTER = 10
NOT_DONE = 11
NO_DATA_DIR = 12
ALIVE = 13
STALE_EPOCH = 14
EXPIRED = 15
FOREIGN_GUARD = 17
OTHER_MANAGER = 18
NO_SEGMENT = 19

BUSY = "busy"
SILENT = "it does not answer"


@dataclass(frozen=True, slots=True)
class Act:
    """A host verb with its arguments."""

    verb: str
    system: str = ""
    owner: str = ""
    epoch: int = 0
    claims: bool = False
    """Whether the host must accept epoch 0 only from this owner from now on."""
    boot: str = ""
    expires: float = 0.0
    mode: str = ""
    marker_epoch: int = 0
    conninfo: str = ""
    slot: str = ""
    is_forgotten: bool = False
    """Whether a thaw must use the settings that the freeze left on the host."""
    synchronous: str = ""
    standbys: tuple[NodeName, ...] = ()
    """The witnesses of a dead-man switch."""
    peers: tuple[NodeName, ...] = ()
    restarts: bool = False
    slots: tuple[str, ...] = ()
    ttl_s: float = 0.0
    arming: str = ""
    sent: float = 0.0
    """The time that a renewal claims to have been sent at, by the host's clock."""
    restart_id: int = 0
    timeline: int = 0
    history: tuple[tuple[int, Lsn], ...] = ()
    start: Lsn | None = None
    until: Lsn | None = None
    count_bytes: int = 0
    inline_bytes: int = 0
    source: str = ""
    method: str = ""
    request: str = ""
    again: bool = False
    address: str = ""
    """The server to probe, or "" for the host's own."""
    seconds: float = 0.0
    explains_silence: bool = False
    data: bytes = b""
    began: float = 0.0
    # Only the invariants read the remaining fields.
    by: str = ""
    """The name of the daemon that sent the request."""
    automatic: bool = False
    """True for a fence that no operator ordered."""
    running: RunningEffect | None = None

    @property
    def as_primary(self) -> bool:
        return self.mode == "primary"


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    reason: str = ""
    """This is also printed as the verdict, so it is a code wherever an effect reads that."""
    facts: HostFacts | None = None
    fields: dict[str, object] = field(default_factory=dict[str, object])
    data: bytes = b""


def _seconds(centiseconds: str) -> float:
    return int(centiseconds) / 100


def _words(text: str) -> tuple[str, ...]:
    return tuple(text.split())


def _history(text: str) -> tuple[tuple[int, Lsn], ...]:
    entries = (word.split(":") for word in text.split())
    return tuple((int(timeline), Lsn.parse(end)) for timeline, end in entries)


def _decoded(text: str) -> str:
    return base64.b64decode(text).decode()


_ARGUMENTS: dict[str, tuple[str, Callable[[str], object]]] = {
    "system_identifier": ("system", str),
    "owner": ("owner", str),
    "epoch": ("epoch", int),
    "claim": ("claims", bool),
    "incident": ("marker_epoch", int),
    "boot_id": ("boot", str),
    "expires": ("expires", _seconds),
    "mode": ("mode", str),
    "restore_primary_conninfo_b64": ("conninfo", _decoded),
    "restore_primary_slot_name_b64": ("slot", _decoded),
    "forgotten": ("is_forgotten", bool),
    "names_b64": ("synchronous", _decoded),
    "witnesses": ("standbys", _words),
    "peers": ("peers", lambda text: tuple(line.split()[0] for line in text.splitlines())),
    "restarts": ("restarts", bool),
    "slots": ("slots", _words),
    "ttl": ("ttl_s", _seconds),
    "arming": ("arming", str),
    "sent": ("sent", _seconds),
    "since": ("restart_id", int),
    "timeline": ("timeline", int),
    "history": ("history", _history),
    "start": ("start", Lsn.parse),
    "until": ("until", Lsn.parse),
    "count": ("count_bytes", int),
    "inline": ("inline_bytes", int),
    "source": ("source", str),
    "method": ("method", str),
    "request": ("request", str),
    "again": ("again", bool),
    "host": ("address", str),
    "seconds": ("seconds", float),
    "explain_silence": ("explains_silence", bool),
}
"""For each argument of the host program, the field of `Act` that holds it and its parser."""

_IGNORED = frozenset({
    "data_dir", "bin_dir", "forward", "role", "secret_logins", "secret_settings", "source_conninfo",
    "copy_conninfo", "copy_from", "slot", "behind", "fast_seconds", "hold", "limit",
    "stall", "rate", "shutdown", "inherited", "port", "free_space", "explain_stall", "safeguards",
    "pages",
})  # fmt: skip
"""The paths, logins and limits that make no difference to the model."""


def parse_request(verb: str, arguments: Mapping[str, str], **fields: Any) -> Act:
    """Parse the arguments of a call. As in the shell, an empty one counts as absent."""
    for name, text in arguments.items():
        if text and name not in _IGNORED:
            assert name in _ARGUMENTS, f"add {name} of {verb} to tests/sim/model/host_request.py"
            field_name, parse = _ARGUMENTS[name]
            fields[field_name] = parse(text)
    return Act(verb, **fields)
