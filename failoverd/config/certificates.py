"""Builds TLS contexts that verify certificates as libpq does, on every Python version.

Python 3.13 and later enforce RFC 5280 extension rules that OpenSSL does not enforce by default.
They reject, for example, a server certificate without an authority key identifier.
"""

import contextlib
import os
import ssl
from dataclasses import dataclass
from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization.ssh import (
    SSHCertificate,
    load_ssh_public_identity,
)
from cryptography.x509 import InvalidVersion, load_pem_x509_certificates

from failoverd.core.facts.values import WallTime


def verifying_context(
    ca_file: Path | str | None, purpose: ssl.Purpose = ssl.Purpose.SERVER_AUTH
) -> ssl.SSLContext:
    """Return a context that trusts the CAs in `ca_file`, or the system's CAs if it is None.

    Raises OSError if the file contains no certificates.
    """
    context = ssl.create_default_context(purpose, cafile=ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


class RenewedContext:
    """A TLS context that is rebuilt for the next connection when its files change.

    While the certificate and key do not match, as during a rotation, the previous pair stays in
    use.
    """

    def __init__(
        self,
        ca_file: Path | None,
        cert_file: Path | None = None,
        key_file: Path | None = None,
        purpose: ssl.Purpose = ssl.Purpose.SERVER_AUTH,
    ) -> None:
        """Load the files, and raise OSError if they are missing or invalid."""
        self._ca_file, self._cert_file, self._key_file = ca_file, cert_file, key_file
        self._purpose = purpose
        self._loaded_stamps = self._file_stamps()
        self._context = self._build()

    def _build(self) -> ssl.SSLContext:
        context = verifying_context(self._ca_file, self._purpose)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        if self._ca_file is not None:
            context.verify_mode = ssl.CERT_REQUIRED
        if self._cert_file is not None:
            # Without a password callback, OpenSSL would prompt for a passphrase on the terminal.
            context.load_cert_chain(self._cert_file, self._key_file, password=lambda: "")
        return context

    def now(self) -> ssl.SSLContext:
        stamps = self._file_stamps()
        if stamps != self._loaded_stamps:
            self._loaded_stamps = stamps
            with contextlib.suppress(OSError):
                self._context = self._build()
        return self._context

    def _file_stamps(self) -> list[tuple[int, int, int]]:
        """Return a value that changes when a certificate or key file is modified or replaced."""
        system = Path(ssl.get_default_verify_paths().cafile or os.devnull)
        stamps = []
        for file in filter(None, (self._ca_file, self._cert_file, self._key_file, system)):
            with contextlib.suppress(OSError):
                status = file.stat()
                stamps.append((status.st_ino, status.st_size, status.st_mtime_ns))
        return stamps


@dataclass(frozen=True, slots=True)
class CertificateFile:
    """A configured certificate file: either the daemon's own, or one used to verify peers."""

    path: Path
    is_needed: bool
    """Whether the daemon would be unable to act if this certificate expired."""
    has_authorities: bool = False


def certificate_ends(file: CertificateFile) -> WallTime | None:
    """Return when the certificate expires, or None if the file has no readable certificate."""
    try:
        text = file.path.read_bytes()
        if b"-----BEGIN" in text:
            return pem_ends(text, has_authorities=file.has_authorities)
        identity = load_ssh_public_identity(text)
    except OSError, ValueError, UnsupportedAlgorithm:
        return None
    return WallTime(float(identity.valid_before)) if isinstance(identity, SSHCertificate) else None


def pem_ends(text: bytes, *, has_authorities: bool) -> WallTime | None:
    """Return when the certificates in a PEM text expire, or None if they cannot be read.

    A chain expires with its earliest certificate, and a CA bundle with its latest.
    """
    try:
        ends = [cert.not_valid_after_utc.timestamp() for cert in load_pem_x509_certificates(text)]
    except ValueError, InvalidVersion:
        return None
    return WallTime(max(ends) if has_authorities else min(ends))
