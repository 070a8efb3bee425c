"""An etcd client for leases and compare-and-write transactions, using the JSON gateway.

In the gateway's JSON, keys and values are base64, 64-bit numbers are strings, and zero or false
values are omitted. Renewing an expired lease returns 200 without a TTL. Source: etcd documentation,
"gRPC gateway" (/v3/ since 3.4), "Authentication". A client library is not used because gRPC would
cost 26 MB of memory for these few calls.
"""

import asyncio
import base64
import contextlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated

import aiohttp
from pydantic import Base64Str, BaseModel, Field, StrictBool, ValidationError

from failoverd.config.daemon_section import Leadership
from failoverd.config.files import SecretMissing, etcd_tls, first_line
from failoverd.transport.error_outcomes import os_error_text

ATTEMPT_S = 0.8
"""Timeout for one etcd member, after which the next one is tried."""

AUTHENTICATION_S = 2.0
"""The timeout for a request that must first log in to etcd.

It is longer than usual because password hashing is slow by design. Source: etcd's --bcrypt-cost.
"""

LONGEST_ANSWER = 16 * 1024 * 1024
UNAUTHENTICATED = 16
"""The gRPC status code for a request without valid credentials.

Source: grpc.github.io, "Status codes and their use in gRPC".
"""

INVALID_ARGUMENT, NOT_FOUND, PERMISSION_DENIED = 3, 5, 7
PERMANENT = frozenset({INVALID_ARGUMENT, NOT_FOUND, PERMISSION_DENIED})
"""The gRPC errors that every etcd member would return, so that trying another is pointless."""


class EtcdFailed(Exception):  # noqa: N818  # named after the outcome
    """Raised when a request failed or its outcome is unknown. The message contains no secrets."""


class LeaseNotFound(EtcdFailed):
    """Raised when the lease has expired or was revoked."""


class _InvalidArgument(EtcdFailed):
    """Raised when etcd rejects a request as invalid.

    etcd also gives this error for a JWT that was issued before the latest change to a user or role.
    """


@dataclass(frozen=True, slots=True)
class GrantedLease:
    lease: int
    ttl_s: float


Number = Annotated[int, Field(ge=0, lt=2**63)]


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key and its value."""

    value: Base64Str = field(default="", repr=False)
    created: Annotated[Number, Field(validation_alias="create_revision")] = 0
    """The revision at which the key was created."""
    changed: Annotated[Number, Field(validation_alias="mod_revision")] = 0
    lease: Number = 0
    key: Base64Str = ""


class _Answer(BaseModel):
    """etcd's JSON response to any request. The same model also parses its nested responses."""

    id: Number = Field(default=0, alias="ID")
    ttl: Number = Field(default=0, alias="TTL")
    revision: Number = 0
    token: str = ""
    succeeded: StrictBool = False
    kvs: tuple[KeyValue, ...] = ()
    header: _Answer | None = None
    result: _Answer | None = None
    responses: tuple[_Answer, ...] = ()
    response_range: _Answer | None = None

    @property
    def found(self) -> dict[str, KeyValue]:
        """The key-value entries in this response and in all nested responses, by key."""
        keys = {entry.key: entry for entry in self.kvs}
        for part in filter(None, (self.response_range, *self.responses)):
            keys |= part.found
        return keys


@dataclass(frozen=True, slots=True)
class Refused:
    """The result of a conditional write that etcd refused, with the keys' current values."""

    found: Mapping[str, KeyValue]


@dataclass(frozen=True, slots=True)
class ExtraWrites:
    """Further changes that are applied atomically with a conditional write."""

    puts: tuple[tuple[str, str], ...] = ()
    """The keys and values to write. None of the keys may lie in the range that is deleted."""
    gone: tuple[str, str] | None = None
    """A key range to delete, including the first key and excluding the second."""


class EtcdClient:
    """An etcd client that moves on to the next member when one fails. Every call has a timeout."""

    def __init__(self, section: Leadership) -> None:
        """Set up the client. Raises OSError if the TLS files are unusable."""
        self._section = section
        self._tls = etcd_tls(section)
        self._session: aiohttp.ClientSession | None = None
        self._member = 0
        self._token = ""

    async def grant(self, ttl_s: float, limit_s: float) -> GrantedLease:
        request = {"TTL": str(max(1, round(ttl_s)))}
        answer = await self._request("lease/grant", request, limit_s)
        if not answer.id:  # ID 0 means no lease, so keys attached to it would never expire
            raise EtcdFailed("the response has an invalid field: ID")
        return GrantedLease(answer.id, float(answer.ttl))

    async def keep_alive(self, lease: int, limit_s: float) -> float:
        """Renew a lease and return its new TTL in seconds, or 0 if it has expired."""
        answer = await self._request("lease/keepalive", {"ID": str(lease)}, limit_s)
        return float(answer.result.ttl if answer.result else 0)

    async def revoke(self, lease: int, limit_s: float) -> None:
        """Revoke a lease and delete its keys. It is not an error if the lease is already gone."""
        with contextlib.suppress(LeaseNotFound):
            await self._request("lease/revoke", {"ID": str(lease)}, limit_s)

    async def read(
        self, prefix: str, limit_s: float, *, before: str = ""
    ) -> Mapping[str, KeyValue]:
        """Read all keys that start with `prefix`, using a quorum read.

        If the parameter `before` is given, only keys that sort lower than it are read.
        """
        last = before or prefix[:-1] + chr(ord(prefix[-1]) + 1)
        request = {"key": _base64(prefix), "range_end": _base64(last)}
        return (await self._request("kv/range", request, limit_s)).found

    async def put(self, key: str, value: str, lease: int, limit_s: float) -> None:
        request = {"key": _base64(key), "value": _base64(value), "lease": str(lease)}
        await self._request("kv/put", request, limit_s)

    async def claim(self, key: str, value: str, lease: int, limit_s: float) -> bool:
        """Create the key unless it exists, and return whether this call created it."""
        compare = {"key": _base64(key), "target": "CREATE", "create_revision": "0"}
        put = {"key": _base64(key), "value": _base64(value), "lease": str(lease)}
        request = {"compare": [compare], "success": [{"request_put": put}]}
        return (await self._request("kv/txn", request, limit_s)).succeeded

    async def give_up(self, key: str, created: int, limit_s: float) -> None:
        """Delete the key, unless it has been recreated since the revision `created`."""
        compare = {"key": _base64(key), "target": "CREATE", "create_revision": str(created)}
        delete = {"request_delete_range": {"key": _base64(key)}}
        await self._request("kv/txn", {"compare": [compare], "success": [delete]}, limit_s)

    async def write_if(
        self,
        holds: tuple[str, int],
        known: tuple[str, int],
        value: str,
        beside: ExtraWrites,
        limit_s: float,
    ) -> int | Refused:
        """Write a value in one etcd transaction, provided that two keys are at expected revisions.

        `holds` is a lock key and the revision at which it must have been created. `known` is the
        key to write and the revision at which it must have last changed, or 0 if it must not exist.
        Return the new revision, or Refused if either condition is false.
        """
        (holder, created), (key, changed) = holds, known
        compare = [
            {"key": _base64(holder), "target": "CREATE", "create_revision": str(created)},
            {"key": _base64(key), "target": "MOD", "mod_revision": str(changed)},
        ]
        writes: list[dict[str, object]] = [
            {"request_put": {"key": _base64(name), "value": _base64(text)}}
            for name, text in ((key, value), *beside.puts)
        ]
        if beside.gone is not None:
            first, last = map(_base64, beside.gone)
            writes.append({"request_delete_range": {"key": first, "range_end": last}})
        reads = [{"request_range": {"key": _base64(name)}} for name in (holder, key)]
        request = {"compare": compare, "success": writes, "failure": reads}
        answer = await self._request("kv/txn", request, limit_s)
        if answer.succeeded:
            return answer.header.revision if answer.header else 0
        return Refused(answer.found)

    async def close(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            await session.close()

    # Send a request, trying one member after another.

    async def _request(self, path: str, body: Mapping[str, object], limit_s: float) -> _Answer:
        members, failures = self._section.endpoints, dict[str, str]()
        try:
            async with asyncio.timeout(limit_s):
                while len(failures) < len(members):
                    url = members[self._member]
                    is_logged_in = self._section.user is None or self._token
                    try:
                        async with asyncio.timeout(ATTEMPT_S if is_logged_in else AUTHENTICATION_S):
                            return await self._authenticated(url, path, body)
                    except EtcdFailed:
                        raise
                    except Exception as error:  # noqa: BLE001  # includes invalid host names
                        failures[url] = _why_unavailable(error)
                    self._member = (self._member + 1) % len(members)
        except TimeoutError:
            failures.setdefault(members[self._member], f"timed out after {limit_s:g} s")
            self._member = (self._member + 1) % len(members)
        raise EtcdFailed("; ".join(f"{url}: {why}" for url, why in failures.items()))

    async def _authenticated(self, url: str, path: str, body: Mapping[str, object]) -> _Answer:
        if self._section.user is None:
            return await self._post(url, path, body)
        if self._token:
            try:
                return await self._post(url, path, body)
            except _Unauthenticated, _InvalidArgument:
                self._token = ""  # if the request itself is invalid, the retry fails too
        file = self._section.password_file
        try:
            secret = "" if file is None else first_line(file)
        except SecretMissing as error:
            raise EtcdFailed(f"cannot read the etcd password: {error}") from None
        request = {"name": self._section.user, "password": secret}
        answer = await self._post(url, "auth/authenticate", request)
        if not answer.token or not answer.token.isascii() or not answer.token.isprintable():
            raise _Unavailable("the response has an invalid field: token")
        self._token = answer.token
        return await self._post(url, path, body)

    async def _post(self, url: str, path: str, body: Mapping[str, object]) -> _Answer:
        if self._session is None:
            connector = aiohttp.TCPConnector(limit=0)
            self._session = aiohttp.ClientSession(
                connector=connector, timeout=aiohttp.ClientTimeout(total=None)
            )
        headers = {"Authorization": self._token} if self._token else {}
        tls = True if self._tls is None else self._tls.now()
        async with self._session.post(
            f"{url}/v3/{path}", json=body, headers=headers, ssl=tls, allow_redirects=False
        ) as response:
            content = await response.content.read(LONGEST_ANSWER)
            while chunk := await response.content.read(LONGEST_ANSWER):
                content += chunk
                if len(content) > LONGEST_ANSWER:
                    raise _Unavailable("the response is too large")
        return _parse_response(response.status, content)


class _Unavailable(Exception):  # noqa: N818  # named after the outcome
    """Raised when one etcd member cannot serve the request now, so the next one is tried."""


class _Unauthenticated(_Unavailable):
    """Raised when the authentication token is no longer valid."""


def _why_unavailable(error: Exception) -> str:
    match error:
        case TimeoutError():
            return "timed out"
        case _Unavailable():
            return str(error)
        case aiohttp.ClientConnectorCertificateError():
            return f"etcd's certificate is not trusted: {error.certificate_error}"
        case _:
            why = os_error_text(error) or type(error).__name__
            return why + (_MEMBER_CERTIFICATE if "closed network connection" in why else "")


def _parse_response(status: int, content: bytes) -> _Answer:
    try:
        answer = json.loads(content)
    except ValueError, RecursionError:
        raise _Unavailable(
            f"HTTP {status} response is not JSON: {_NO_JSON.get(status, _VERSION_HINT)}"
        ) from None
    if not isinstance(answer, dict):
        raise _Unavailable(f"HTTP {status} response is not a JSON object")
    error = answer.get("error")
    if isinstance(error, dict):  # streaming endpoints nest the error
        answer = error
    if status == 200 and error is None:
        try:
            return _Answer.model_validate(answer)
        except ValidationError as invalid:
            location = ".".join(map(str, invalid.errors()[0]["loc"]))
            raise EtcdFailed(f"the response has an invalid field: {location}") from None
    message = _printable(answer.get("message") or answer.get("error") or status)
    code = answer.get("code", answer.get("grpc_code"))
    if code == UNAUTHENTICATED or "invalid auth token" in message:
        raise _Unauthenticated(message)
    if code == INVALID_ARGUMENT:
        raise _InvalidArgument(message)
    if code == NOT_FOUND and "lease" in message:
        raise LeaseNotFound(message)
    if type(code) is int and code in PERMANENT:
        raise EtcdFailed(message)
    raise _Unavailable(message + (_MEMBER_CERTIFICATE if "bad certificate" in message else ""))


_VERSION_HINT = "check that the server is etcd 3.4 or later"

_NO_JSON = {
    400: "if etcd has user authentication and --client-cert-auth, it rejects a client certificate"
    " that has a common name (CN); set cert_file to one without a CN",
    404: "check that the server is etcd 3.4 or later. Before 3.5, its configuration file also needs"
    " enable-grpc-gateway: true",
}

_MEMBER_CERTIFICATE = (
    "; with --client-cert-auth, the member's own certificate must also be valid for clients"
    " (extendedKeyUsage = serverAuth, clientAuth)"
)


def _printable(message: object) -> str:
    """Return a member's error message, truncated and without unprintable characters."""
    return "".join(char for char in str(message)[:200] if char.isprintable()) or "no message"


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
