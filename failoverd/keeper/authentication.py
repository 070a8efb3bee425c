"""Answer PostgreSQL's requests for a password: in clear text, as MD5 or by SCRAM-SHA-256.

With channel binding, only SCRAM-SHA-256-PLUS is answered. The password itself is then never sent,
and the proof of it is useless on any connection with another certificate.

Source: PostgreSQL documentation, "SASL Authentication"; RFC 5802; RFC 5929; RFC 4013.
"""

import base64
import binascii
import functools
import hashlib
import hmac
import re
import secrets
import stringprep
import struct
import unicodedata

from failoverd.keeper.certificate_hash import certificate_hash
from failoverd.keeper.protocol import ProtocolError

OK, CLEARTEXT, MD5, SASL, SASL_CONTINUE, SASL_FINAL = 0, 3, 5, 10, 11, 12
SCRAM, SCRAM_PLUS = b"SCRAM-SHA-256", b"SCRAM-SHA-256-PLUS"
MOST_ITERATIONS = 10_000_000

_CHALLENGE = re.compile(rb"r=([!-+\--~]+),s=([A-Za-z0-9+/=]+),i=([1-9][0-9]{0,8})")
_PROHIBITED = (
    stringprep.in_table_a1, stringprep.in_table_c21_c22, stringprep.in_table_c3,
    stringprep.in_table_c4, stringprep.in_table_c5, stringprep.in_table_c6,
    stringprep.in_table_c7, stringprep.in_table_c8, stringprep.in_table_c9,
)  # fmt: skip


NO_TLS = "the server does not offer TLS, so it cannot prove its identity"
WANTS_CLEAR_TEXT = (
    "the server asks for the password in clear text; switch it to SCRAM, or allow that by writing"
    " an `sslmode` for this login"
)

salted_password = functools.lru_cache(1024)(hashlib.pbkdf2_hmac)
"""A login hashes the password 4096 times, which is half of our cost of a new connection.

The result stays the same until the password is set again, so it is cached.
"""


class LoginError(Exception):
    """The client cannot log in as the server demands."""


def binding_to(certificate: bytes | None) -> bytes:
    """Return what binds a login to the server's certificate, given as DER. Raises LoginError."""
    if not certificate:
        raise LoginError(NO_TLS)
    if not (binding := certificate_hash(certificate)):
        raise LoginError("the server's certificate has no signature by RSA or ECDSA")
    return binding


class Authentication:
    """The client's side of one login. A `binding` from `binding_to` requires that proof."""

    def __init__(
        self,
        user: str,
        password: str | None,
        binding: bytes = b"",
        *,
        allows_clear_text: bool = True,
    ) -> None:
        self._user, self._password = user, password
        self._binding, self._allows_clear_text = binding, allows_clear_text
        self._header = b"p=tls-server-end-point,," if binding else b"n,,"
        self._nonce = b""
        self._server_signature: bytes | None = None
        self._is_proven = False

    def answer(self, request: bytes) -> bytes | None:
        """Return the reply to an authentication request, or None if it needs none."""
        code, data = int.from_bytes(request[:4]), request[4:]
        if code == OK:
            if (self._nonce or self._binding) and not self._is_proven:
                raise LoginError("the server did not prove that it knows the password")
            return None
        if self._binding and code not in (SASL, SASL_CONTINUE, SASL_FINAL):
            raise LoginError("the server cannot prove its identity, because it does not use SCRAM")
        if code == CLEARTEXT and not self._allows_clear_text:
            raise LoginError(WANTS_CLEAR_TEXT)
        if code not in (CLEARTEXT, MD5, SASL, SASL_CONTINUE, SASL_FINAL):
            raise LoginError("pg_hba.conf must ask for a password or a client certificate")
        if self._password is None:
            raise LoginError("the server asks for a password, but none is configured")
        if code == CLEARTEXT:
            return _encoded(self._password) + b"\0"
        if code == MD5:
            stored = _md5(_encoded(self._password + self._user))
            return b"md5" + _md5(stored + data) + b"\0"
        return self._answer_scram(code, data, self._password)

    def _answer_scram(self, code: int, data: bytes, password: str) -> bytes | None:
        if code == SASL:
            mechanism = SCRAM_PLUS if self._binding else SCRAM
            if mechanism not in data.split(b"\0"):
                raise LoginError(f"the server does not offer {mechanism.decode()}")
            self._nonce = base64.b64encode(secrets.token_bytes(18))
            first = self._header + b"n=,r=" + self._nonce
            return mechanism + b"\0" + struct.pack("!i", len(first)) + first
        if code == SASL_CONTINUE:
            return self._proof(data, password)
        if self._server_signature is None or not hmac.compare_digest(data, self._server_signature):
            raise LoginError("the server did not prove that it knows the password")
        self._is_proven = True
        return None

    def _proof(self, challenge: bytes, password: str) -> bytes:
        match = _CHALLENGE.fullmatch(challenge)
        is_ours = match is not None and self._nonce and match[1].startswith(self._nonce)
        if match is None or not is_ours or int(match[3]) > MOST_ITERATIONS:
            raise ProtocolError("the SCRAM challenge is invalid")
        try:
            salt = base64.b64decode(match[2], validate=True)
        except binascii.Error:
            raise ProtocolError("the SCRAM salt is invalid") from None
        salted = salted_password("sha256", _encoded(saslprep(password)), salt, int(match[3]))
        final = b"c=" + base64.b64encode(self._header + self._binding) + b",r=" + match[1]
        transcript = b",".join((b"n=,r=" + self._nonce, challenge, final))
        key = hmac.digest(salted, b"Client Key", "sha256")
        signature = hmac.digest(hashlib.sha256(key).digest(), transcript, "sha256")
        expected = hmac.digest(hmac.digest(salted, b"Server Key", "sha256"), transcript, "sha256")
        self._server_signature = b"v=" + base64.b64encode(expected)
        proof = bytes(left ^ right for left, right in zip(key, signature, strict=True))
        return final + b",p=" + base64.b64encode(proof)


def saslprep(password: str) -> str:
    """Normalize a password. Like PostgreSQL, use it unchanged if it has prohibited characters."""
    mapped = "".join(
        " " if stringprep.in_table_c12(character) else character
        for character in password
        if stringprep.in_table_c12(character) or not stringprep.in_table_b1(character)
    )
    if not mapped or any(test(character) for character in mapped for test in _PROHIBITED):
        return password
    if any(map(stringprep.in_table_d1, mapped)):
        is_enclosed = stringprep.in_table_d1(mapped[0]) and stringprep.in_table_d1(mapped[-1])
        if not is_enclosed or any(map(stringprep.in_table_d2, mapped)):
            return password
    return unicodedata.normalize("NFKC", mapped)


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _md5(data: bytes) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).hexdigest().encode()
