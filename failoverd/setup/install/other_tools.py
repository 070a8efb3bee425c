"""Parses repmgr and Patroni configurations, and explains how to migrate from them.

Source: repmgr.conf.sample; Patroni documentation, "YAML Configuration Settings".
"""

import ipaddress
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

import yaml

from failoverd.setup.hosts.addresses import resolved
from failoverd.setup.hosts.findings import Found, Member
from failoverd.setup.hosts.shell import SetupError

TOOLS = {"repmgrd": "repmgr", "pg_autoctl": "pg_auto_failover", "pacemakerd": "Pacemaker"}
"""Maps the process names of other failover managers to their product names."""

_STOP_REPMGR = """\
  repmgr service pause                  # on any node: disables automatic failover
  systemctl disable --now repmgrd       # on every node, standbys first"""


def hand_over(tool: str) -> str:
    """Return instructions for switching to failoverd without both managers being active."""
    observes = f"{tool} stays in control, and failoverd only observes."
    if tool == "patroni":
        return (
            f"{observes} To switch, follow docs/migrate.md.\nUntil Patroni is paused, it may"
            " overwrite pg_hba.conf, so add failoverd's rules to its `pg_hba` too."
        )
    stop = f"  stop {tool} on every node, standbys first, and keep it stopped"
    return (
        f"{observes} To switch to failoverd later:\n{_STOP_REPMGR if tool == 'repmgr' else stop}\n"
        "Then remove `mode: observe` from the `failover` section, and run:\n"
        "  failoverd reload\n  failoverd check"
    )


def patroni_replication(primary: Member) -> tuple[str, int] | None:
    """Return the `synchronous` and the count that match a running Patroni's `synchronous_mode`.

    Return None unless that mode is on, and so has written the server's synchronous_standby_names.
    """
    try:
        settings = json.loads(primary.server.patroni_settings)
        count = max(1, int(settings.get("synchronous_node_count", 1)))
    except ValueError, TypeError, AttributeError:
        return None
    is_on, is_strict = (
        str(settings.get(key)).lower() in ("true", "on", "yes", "1", "quorum")
        for key in ("synchronous_mode", "synchronous_mode_strict")
    )
    if not (is_on and "patroni" in primary.host.managers):
        return None
    return "strict" if is_strict else "managed", count


_SETTING = re.compile(r"^\s*(\w+)\s*=\s*'?((?:[^'#\n]|'')*?)'?\s*(?:#.*)?$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class ImportedNode:
    """One node, as described by another failover manager's configuration."""

    tool: str
    name: str
    host: str
    priority: int | Literal["never"] | None = None
    """The priority converted to failoverd's values, or None for the default."""
    listen: str = ""
    """Where Patroni answers health checks, as ADDRESS:PORT, or "" if the file does not say."""
    has_tls: bool = False
    """Whether Patroni answers them over HTTPS."""


def host_at(address: str, hosts: Sequence[Found]) -> Found | None:
    """Return the inspected host that has this name or address, if exactly one has it.

    Every host has the loopback addresses, so those identify none.
    """
    addresses = {candidate for candidate in resolved({address}) if not _is_loopback(candidate)}
    matching = [
        host
        for host in hosts
        if address in (host.target, host.machine.address) or addresses & host.addresses
    ]
    return matching[0] if len(matching) == 1 else None


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return False


def read_other(text: str, file: str) -> ImportedNode:
    """Parse a repmgr.conf or a Patroni YAML file. Raises SetupError for anything else."""
    try:
        document = yaml.safe_load(text)
    except yaml.YAMLError, ValueError, RecursionError:  # an invalid date is a ValueError
        document = None
    if isinstance(document, dict) and isinstance(document.get("postgresql"), dict):
        return _patroni(document, file)
    settings = dict(_SETTING.findall(text))
    if "conninfo" in settings:
        return _repmgr(settings, file)
    raise SetupError(f"{file} is neither a repmgr.conf nor a Patroni configuration")


def _repmgr(settings: Mapping[str, str], file: str) -> ImportedNode:
    host = re.search(r"(?:^|\s)host(?:addr)?\s*=\s*(\S+)", settings["conninfo"])
    if host is None:
        raise SetupError(f"{file}: conninfo has no host")
    priority = settings.get("priority", "")
    return ImportedNode(
        "repmgr",
        settings.get("node_name", ""),
        host[1].strip("'"),
        None if not priority.isdecimal() else "never" if int(priority) == 0 else int(priority),
    )


def _patroni(document: Mapping[str, Any], file: str) -> ImportedNode:
    address = str(document["postgresql"].get("connect_address", ""))
    host = address.rpartition(":")[0].strip("[]")
    if not host:
        raise SetupError(f"{file} has no postgresql.connect_address")
    tags = document.get("tags") or {}
    if not isinstance(tags, dict):
        raise SetupError(f"{file}: `tags` is not a mapping")
    priority = tags.get("failover_priority")
    if isinstance(priority, int) and priority < 0:
        priority = 0  # Patroni never promotes such a node either
    never = tags.get("nofailover") is True or priority == 0
    api = document.get("restapi") or {}
    listen = str(api.get("listen") or "") if isinstance(api, dict) else "?"
    match = re.fullmatch(r"[\w.:*\[\]-]*:([0-9]{1,5})", listen)
    if listen and not (match and 0 < int(match[1]) < 65536):
        raise SetupError(f"{file}: restapi.listen is not ADDRESS:PORT")
    return ImportedNode(
        "patroni", str(document.get("name", "")), host, "never" if never else priority,
        listen, has_tls=bool(api.get("certfile")),
    )  # fmt: skip
