"""Find out when the certificate files of a node's replication logins expire.

The node's host sends only the certificates in those files, never a key that is stored with them.
"""

import base64
import ssl
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from failoverd.config.certificates import pem_ends
from failoverd.core.readiness.rehearsal_results import NodeCertificate
from failoverd.effects.conninfo import NO_FILE, tls_level
from failoverd.effects.logins import TrialLogin
from failoverd.transport.host import HostAnswer

_DEFAULTS = {"sslcert": "~/.postgresql/postgresql.crt", "sslrootcert": "~/.postgresql/root.crt"}


@dataclass(frozen=True, slots=True, order=True)
class TlsFile:
    path: str
    """As libpq is given it, so it may be relative to the data directory."""
    has_authorities: bool


def tls_files(logins: Iterable[TrialLogin]) -> list[TlsFile]:
    return sorted({file for login in logins for file in _files_of(login.options)})


def _files_of(options: Mapping[str, str]) -> Iterator[TlsFile]:
    """Yield a login's files. libpq's default files count only if the login requires TLS."""
    if options.get("sslmode") == "disable":
        return
    for name, default in _DEFAULTS.items():
        path = options.get(name) or (default if tls_level(options) else "")
        if path not in ("", "system", NO_FILE):
            yield TlsFile(path, has_authorities=name == "sslrootcert")


def certificate_arguments(files: Sequence[TlsFile]) -> dict[str, str]:
    """Encode the files as an argument of the host program's `login` operation."""
    paths = (base64.b64encode(file.path.encode(errors="surrogateescape")) for file in files)
    return {"certificates": b" ".join(paths).decode()} if files else {}


def node_certificates(files: Sequence[TlsFile], answer: HostAnswer) -> Iterator[NodeCertificate]:
    """Yield the expiry of each file that the host could read."""
    for number, file in enumerate(files):
        bodies = answer.field(f"certificates_{number}").split()
        pem = "".join(f"{ssl.PEM_HEADER}\n{body}\n{ssl.PEM_FOOTER}\n" for body in bodies)
        ends_at = pem_ends(pem.encode(errors="replace"), has_authorities=file.has_authorities)
        if ends_at is not None:
            yield NodeCertificate(answer.field(f"certificate_file_{number}"), ends_at)
