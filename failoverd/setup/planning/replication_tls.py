"""Adopts the TLS verification of the existing replication into a new configuration, without I/O."""

import contextlib
import posixpath
import re
from collections.abc import Iterator, Sequence

from failoverd.config.conninfo import NotUnderstood, parse_conninfo
from failoverd.config.models import Replication
from failoverd.effects.conninfo import NO_FILE, REVOCATION_LISTS, stricter_tls, tls_level
from failoverd.setup.hosts.findings import Member
from failoverd.text import listed, visible


def tls_keys(members: Sequence[Member]) -> dict[str, str]:
    """Return the keys of the `replication` section that verify as the strictest standby does."""
    member = max(members, key=lambda member: tls_level(options_in_use(member)))
    keys = stricter_tls(options_in_use(member), Replication(sslmode="prefer"))
    server = member.server
    if tls_level(keys) > 1 and keys.get("sslrootcert") != "system":
        # Only the WAL receiver is sure to run in the data directory, and with the owner's home.
        file = keys.get("sslrootcert", f"{server.home}/.postgresql/root.crt")
        keys["sslrootcert"] = posixpath.normpath(posixpath.join(server.data_dir, file))
    return keys


def tls_notes(members: Sequence[Member]) -> Iterator[str]:
    """Yield what the operator must know about the options that are adopted, and those left out."""
    keys = tls_keys(members)
    if keys:
        yield f"Nodes that rejoin keep sslmode={keys['sslmode']}."
    if (file := keys.get("sslrootcert", "system")) != "system":
        yield f"Every database host needs {visible(file)}."
    if keys.get("sslmode") == "verify-full":
        yield "Each certificate must name its node's `host`, or else its `replication_host`."
    for member in members:
        options = options_in_use(member)
        files = (*REVOCATION_LISTS, "sslcert")
        omitted = [name for name in files if options.get(name, "") not in ("", NO_FILE)]
        is_bound = options.get("channel_binding") == "require"
        omitted += ["channel_binding"] if is_bound and tls_level(keys) > 1 else []
        if omitted:
            yield f"WARNING: {member.name} replicates with {listed(omitted)}, which a rejoin omits."


def options_in_use(member: Member) -> dict[str, str]:
    """Return a standby's connection options, with those from a service file or the environment."""
    sql = member.server.sql
    in_use = (sql["upstream"] or {}).get("conninfo") or ""
    options = dict(re.findall(r"\b(ssl\w+|channel_binding)=(.*?)(?= \w+=|$)", in_use))
    with contextlib.suppress(NotUnderstood):
        options |= parse_conninfo(sql["conninfo"])
    return {} if member.is_primary else options
