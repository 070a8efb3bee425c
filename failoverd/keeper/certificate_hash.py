"""Compute the hash that binds a login to the server's certificate.

The keeper runs on the standard library alone, which does not name a signature's algorithm.

Source: RFC 5929, section 4.1; RFC 5280, section 4.1; be_tls_get_certificate_hash in PostgreSQL's
src/backend/libpq/be-secure-openssl.c.
"""

import hashlib

_RSA, _ECDSA, _SHA2 = "06092a864886f70d0101", "06082a8648ce3d0403", "06096086480165030402"
_BY_SIGNATURE = {
    f"{_RSA}04": "sha256", f"{_RSA}05": "sha256", "06072a8648ce3d0401": "sha256",  # MD5, SHA-1
    f"{_RSA}0b": "sha256", f"{_RSA}0c": "sha384", f"{_RSA}0d": "sha512", f"{_RSA}0e": "sha224",
    f"{_ECDSA}02": "sha256", f"{_ECDSA}03": "sha384", f"{_ECDSA}04": "sha512",
    f"{_ECDSA}01": "sha224",
}  # fmt: skip
"""The hash for each signature algorithm, by its encoded object identifier."""
_RSA_PSS = f"{_RSA}0a"
_BY_PSS_HASH = {
    f"{_SHA2}01": "sha256", f"{_SHA2}02": "sha384", f"{_SHA2}03": "sha512", f"{_SHA2}04": "sha224",
}  # fmt: skip


def certificate_hash(certificate: bytes) -> bytes | None:
    """Return the hash of a certificate in DER, or None if it defines none, as with Ed25519."""
    _, after_subject = _split(_split(certificate)[0])
    algorithm, _ = _split(after_subject)
    name = _look_up(algorithm, _BY_SIGNATURE)
    if algorithm.hex().startswith(_RSA_PSS):
        parameters, _ = _split(_split(algorithm)[1])
        has_own_hash = parameters.startswith(b"\xa0")  # The default is SHA-1.
        name = (
            _look_up(_split(_split(parameters)[0])[0], _BY_PSS_HASH) if has_own_hash else "sha256"
        )
    return hashlib.new(name, certificate).digest() if name else None


def _look_up(algorithm: bytes, names: dict[str, str]) -> str:
    return next((name for oid, name in names.items() if algorithm.hex().startswith(oid)), "")


def _split(data: bytes) -> tuple[bytes, bytes]:
    """Return the contents of the first element, and what follows it."""
    start, length = 2, int.from_bytes(data[1:2])
    if length & 0x80:
        start += length & 0x7F
        length = int.from_bytes(data[2:start])
    return data[start : start + length], data[start + length :]
