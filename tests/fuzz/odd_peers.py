"""A host and a PostgreSQL server that send malformed replies."""

import contextlib
import gc
import socket
import struct
import threading

from hypothesis import strategies as st

from failoverd.core.facts.values import NodeName
from failoverd.transport.host import Call, HostAnswer
from tests.support.scripted_host import HostWithLanes

PG1, PG2 = NodeName("pg1"), NodeName("pg2")
LIKELY = {
    "boot_id": "b", "uptime": "12.3", "user": "postgres", "directory_identity": "1:2",
    "system_identifier": "7", "control_state": "in production", "control_timeline": "1",
    "checkpoint_lsn": "0/3000028", "process": "10 S", "postmaster_pid": "10",
    "postmaster_started": "1", "listener": "no", "guard": "ours", "guard_epoch": "1", "epoch": "1",
    "already_frozen": "yes", "saved_primary_conninfo_b64": "eA==", "position": "0/3000148",
    "timeline": "1", "in_recovery": "true", "in_recovery_under_guard": "yes", "frozen": "yes",
    "readable": "yes", "line_b64": "eA==", "parent": "1 0/3000000", "first_commit": "x",
    "last_commit": "x", "commits": "3", "complete": "yes", "command": "x", "end": "0/4000000",
    "wal_end": "0/3000200", "wal_timeline": "1", "last_record": "0/3000148", "answer": "server",
    "wal_segment": "16777216", "wal_block": "8192", "pages_from": "0/3000000", "pages_b64": "eA==",
    "phase": "ready", "running": "yes", "source": "pg2", "seconds": "3", "size_kb": "9",
    "copied_kb": "1", "total_kb": "2", "failure": "x", "history": "1", "tablespaces": "0",
    "method": "rewind", "kept": "x", "kept_down": "x", "reason": "x", "verdict": "here",
    "recorded_timeline": "1", "arming": "a1", "armed_boot_id": "b", "armed_postmaster_pid": "10",
    "armed_postmaster_started": "1", "lease": "yes", "witness": "pg2", "refused": "x",
}  # fmt: skip


class OddHost(HostWithLanes):
    """A host whose replies have a valid nonce, the given exit status and the given fields."""

    def __init__(self, overrides: dict[str, str | None], status: int) -> None:
        super().__init__()
        fields = {**LIKELY, **overrides}
        self._lines = "".join(f"{k}={v}\n" for k, v in fields.items() if v is not None)
        self._status = status

    async def call(self, verb, arguments, *, timeout_s, data=None) -> HostAnswer:
        if verb == "wal_send":
            with contextlib.suppress(ValueError):
                await data.keywords["take"](self._lines.encode(errors="replace"))
        if verb == "wal_receive":
            async for _ in data.keywords["blocks"]:
                pass
        call = Call(PG1, verb, arguments, "nonce")
        text = f"begin=nonce\n{self._lines}nonce=nonce\n"
        return call.answer(self._status, text, 0.001)


# A broken PostgreSQL server, or another program listening on its port.


class OddServer:
    """Sends `says` to each connection and then closes it."""

    def __init__(self) -> None:
        self.says = b""
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.port = self._socket.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            with connection, contextlib.suppress(OSError):
                self._answer(connection)

    def _answer(self, connection: socket.socket) -> None:
        connection.settimeout(1)
        connection.recv(4096)
        connection.sendall(self.says)
        connection.shutdown(socket.SHUT_WR)
        while connection.recv(4096):
            pass

    def close(self) -> None:
        self._socket.close()
        gc.collect()  # asyncpg's unfinished connections must not raise errors in other tests.


def message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


LOGGED_IN = (
    message(b"R", struct.pack("!I", 0))
    + message(b"S", b"server_version\x0015.1\x00")
    + message(b"S", b"client_encoding\x00UTF8\x00")
    + message(b"K", struct.pack("!II", 1, 2))
    + message(b"Z", b"I")
)
MESSAGES = st.builds(
    message, st.sampled_from([bytes([c]) for c in b"RSKZETDC12nNtXv"]), st.binary(max_size=30)
)
ODD = st.binary(max_size=60) | st.lists(MESSAGES, max_size=4).map(b"".join)
