"""Takes the authentication away from asyncpg, which lacks channel binding and answers any request.

asyncpg gets to see only the errors and the final success of such a login.
"""

import asyncio
import contextlib
import struct
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field

from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.keeper.authentication import (
    CLEARTEXT,
    OK,
    WANTS_CLEAR_TEXT,
    Authentication,
    LoginError,
    binding_to,
)
from failoverd.keeper.protocol import ProtocolError, encode

_HEAD = struct.Struct("!ci")
LONGEST_REQUEST = 30_000
"""The maximum size of a message before the login has succeeded, as in libpq."""


@dataclass(frozen=True, slots=True)
class Demand:
    """What a client demands of the server before it logs in."""

    user: str
    password: str | None = field(repr=False)
    sslmode: str
    allows_clear_text: bool


_DEMAND: ContextVar[Demand | None] = ContextVar("demand", default=None)
"""Passes the demand to the protocol, which asyncpg creates."""


@contextlib.contextmanager
def demanding(demand: Demand) -> Iterator[None]:
    """Apply the demand to the connections that this task opens inside the block."""
    is_needed = demand.sslmode == CHANNEL_BINDING or not demand.allows_clear_text
    token = _DEMAND.set(demand if is_needed else None)
    try:
        yield
    finally:
        _DEMAND.reset(token)


class GuardedLogin:
    """Filters what one server sends until it has admitted the client."""

    def __init__(self) -> None:
        self._demand = _DEMAND.get()
        self._authentication: Authentication | None = None
        self._rest = b""

    def filter(self, data: bytes, transport: asyncio.Transport) -> bytes:
        """Answer the server's requests, and return what asyncpg may see. Raises LoginError."""
        if (demand := self._demand) is None:
            return data
        data, passed = self._rest + data, b""
        while self._demand is not None and len(data) >= _HEAD.size:
            kind, length = _HEAD.unpack_from(data)
            if not _HEAD.size <= length + 1 <= LONGEST_REQUEST or kind not in b"RENv":
                raise LoginError("the server skipped the authentication")
            if len(data) <= length:
                break
            message, data = data[: length + 1], data[length + 1 :]
            request = message[_HEAD.size :]
            code = int.from_bytes(request[:4]) if kind == b"R" else None
            if code is not None and demand.sslmode == CHANNEL_BINDING:
                self._answer(demand, request, transport)
                message = message if code == OK else b""
            elif code == CLEARTEXT and not demand.allows_clear_text:
                raise LoginError(WANTS_CLEAR_TEXT)
            if code == OK:
                self._demand = None
            passed += message
        self._rest = data
        return passed + data if self._demand is None else passed

    def _answer(self, demand: Demand, request: bytes, transport: asyncio.Transport) -> None:
        if self._authentication is None:
            tls = transport.get_extra_info("ssl_object")
            binding = binding_to(tls and tls.getpeercert(binary_form=True))
            self._authentication = Authentication(demand.user, demand.password, binding)
        try:
            reply = self._authentication.answer(request)
        except ProtocolError as error:
            raise LoginError(str(error)) from None
        if reply is not None:
            transport.write(encode(b"p", reply))
