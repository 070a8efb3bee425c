"""Checks the files that the configuration names, and reads secrets and certificates.

Secrets are read each time they are used and are never cached.
"""

import os
import ssl
import stat
import struct
from pathlib import Path

from failoverd.config.certificates import RenewedContext
from failoverd.config.daemon_section import Leadership, Tls
from failoverd.config.section import Secret


def file_problem(file: Path, *, private: bool) -> str | None:
    try:
        status = file.stat()
        if not stat.S_ISREG(status.st_mode):
            return f"{file} is not a regular file; write the path of a file"
        with file.open("rb"):
            pass
    except OSError as error:
        return f"{file} cannot be read: {error.strerror}; write the path of a readable file"
    if private and _is_shared(file, status.st_mode):
        return f"{file} is accessible to other users; run: chmod 600 {file}"
    if private and status.st_size == 0:
        return f"{file} is empty; write the secret into it"
    return None


_ACL_ENTRY = struct.Struct("<HHI")
"""A tag, permissions and a user or group ID. Source: Linux, uapi/linux/posix_acl_xattr.h."""
_ACL_OWNER, _ACL_USER, _ACL_MASK = 0x01, 0x02, 0x10


def _is_shared(file: Path, mode: int) -> bool:
    """Return whether anyone but the file's owner and this process's user has access to it.

    With an ACL, the mode's group bits show its mask instead of the group's permissions. systemd 254
    and later pass a credential as a file of root's, with an ACL entry for the service's user.
    """
    if not mode & (stat.S_IRWXG | stat.S_IRWXO):
        return False
    try:
        acl = os.getxattr(file, "system.posix_acl_access")
    except OSError:
        return True
    return any(
        permissions
        for tag, permissions, id_ in _ACL_ENTRY.iter_unpack(acl[4:])  # after the version
        if tag not in (_ACL_OWNER, _ACL_MASK) and (tag, id_) != (_ACL_USER, os.geteuid())
    )


class SecretMissing(Exception):  # noqa: N818  # named after the condition
    """A secret cannot be read. The message names its source and never includes its value."""


def reveal(secret: Secret) -> str:
    """Return the value of a secret, or raise SecretMissing."""
    if secret.file is not None:
        return first_line(secret.file)
    if secret.env is not None:
        value = os.environ.get(secret.env)
        if value is None:
            raise SecretMissing(f"the environment variable {secret.env} is not set")
        return value
    directory = os.environ.get("CREDENTIALS_DIRECTORY")
    if directory is None:
        raise SecretMissing("$CREDENTIALS_DIRECTORY is not set: credentials require systemd")
    return first_line(Path(directory, str(secret.credential)))


def first_line(file: Path) -> str:
    """Return the first line of a secret file, or raise SecretMissing."""
    try:
        line = file.read_text(encoding="utf-8").split("\n", 1)[0]
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "not UTF-8"
        raise SecretMissing(f"{file} cannot be read: {reason}") from None
    if not line:
        raise SecretMissing(f"{file} has no secret in its first line")
    return line


SHORTEST = 32
"""Minimum length of an API token in characters. 32 hexadecimal digits hold 128 bits."""


def read_token(file: Path) -> bytes:
    """Return the API token on the file's first line, or raise ValueError with a hint."""
    problem = file_problem(file, private=True)
    if problem is not None:
        raise ValueError(problem)
    try:
        token = file.read_bytes().split(b"\n", 1)[0].strip()
    except OSError as error:
        raise ValueError(f"{file} cannot be read: {error.strerror}") from None
    if len(token) < SHORTEST or not all(0x21 <= byte <= 0x7E for byte in token):
        message = f"has no token of at least {SHORTEST} letters and digits in its first line"
        raise ValueError(f"{file} {message}; run: openssl rand -hex 32 > {file}")
    return token


def server_tls(tls: Tls) -> RenewedContext:
    """Return the HTTPS server's TLS context. Raises OSError if a file is invalid."""
    return RenewedContext(tls.client_ca_file, tls.cert_file, tls.key_file, ssl.Purpose.CLIENT_AUTH)


def etcd_tls(section: Leadership) -> RenewedContext | None:
    """Return the TLS context for etcd, or None if no endpoint uses HTTPS.

    Raises OSError, which includes ssl.SSLError, if a file is invalid.
    """
    if not any(url.startswith("https://") for url in section.endpoints):
        return None
    return RenewedContext(section.ca_file, section.cert_file, section.key_file)
