"""Generates docs/configuration.md from the docstrings of the configuration models."""

import json
import re
from collections.abc import Iterator
from typing import Any

from failoverd.config.load import schema

HEAD = """# Configuration

This page lists every key of `/etc/failoverd/config.yaml`. Only `nodes` is required;
[config.yaml](../config.yaml) is an example with all keys. `failoverd check` reports mistakes, and
`failoverd reload` applies the file. The defaults apply to keys that you omit. `failoverd setup`
and the Ansible role write only what they discover or are told.

Write durations like `10s`, `5min` or `12h`, and sizes like `16MB`. Passwords and private keys go in
files that only their owner can read. An external program or a step fails if it exceeds its
`timeout`. `failoverd schema` prints a JSON Schema for editors.
"""


ORDER = (
    "Cluster", "Node", "Postgres", "Sql", "Secret", "Ssh", "Detection", "Failover", "Fencing",
    "Rung", "Agent", "OwnCommand", "DeadMan", "NodeAgent", "Limits", "Target", "Haproxy",
    "AgentCheck", "HaproxyReaders", "PgBouncer", "PgBouncerReaders", "VirtualIp", "Dns", "DnsKey",
    "DnsReaders", "RedirectCommand", "Application", "Replication",
    "Keeper", "Rebuild", "PgBackRest", "Switchover", "HealthChecks",
    "Daemon", "Tls", "Log", "Leadership", "Notify", "Webhook", "NotifyCommand",
)  # fmt: skip


def page() -> str:
    """Return the page, with one table per section."""
    sections = {**schema()["$defs"], "Configuration": schema()}
    names = ("Configuration", *ORDER)
    return HEAD + "".join(line for name in names for line in _section(name, sections[name]))


def _section(name: str, section: Any) -> Iterator[str]:
    """Yield a section's heading and table. Keys without a description are omitted."""
    yield f"\n## {_KEY[name]}\n\n{linked(section.get('description', ''))}\n\n"
    yield "| key | default | meaning |\n|---|---|---|\n"
    required = set(section.get("required", ()))
    for key, field in section["properties"].items():
        meaning = " ".join(field.get("description", "").split()).replace("|", "\\|")
        if meaning:
            default = "required" if key in required else _default(field)
            yield f"| `{key}` | {default} | {linked(meaning)} |\n"


def linked(text: str) -> str:
    """Replace each reference to a page in docs/ with a link."""
    return re.sub(r"docs/([\w-]+)\.md(#[\w-]+)?", r"[\1](\1.md\2)", text)


_KEY = {
    "Configuration": "Top level",
    "Cluster": "clusters.NAME",
    "Node": "clusters.NAME.nodes.NODE",
    "Secret": "clusters.NAME.sql.password",
    "Notify": "daemon.notify[]",
    "Webhook": "daemon.notify[].webhook",
    "NotifyCommand": "daemon.notify[].command",
    "Rung": "clusters.NAME.fencing.ladder[]",
    "Agent": "clusters.NAME.fencing.ladder[].agent",
    "OwnCommand": "clusters.NAME.fencing.ladder[].command",
    "DeadMan": "clusters.NAME.fencing.ladder[].dead_man",
    "NodeAgent": "clusters.NAME.nodes.NODE.agent",
    "Keeper": "clusters.NAME.keeper",
    "Rebuild": "clusters.NAME.rebuild",
    "PgBackRest": "clusters.NAME.rebuild.pgbackrest",
    "Target": "clusters.NAME.redirect[]",
    "Haproxy": "clusters.NAME.redirect[].haproxy",
    "AgentCheck": "clusters.NAME.redirect[].haproxy.agent",
    "PgBouncer": "clusters.NAME.redirect[].pgbouncer",
    "HaproxyReaders": "clusters.NAME.redirect[].haproxy.readers",
    "PgBouncerReaders": "clusters.NAME.redirect[].pgbouncer.readers",
    "DnsReaders": "clusters.NAME.redirect[].dns.readers",
    "VirtualIp": "clusters.NAME.redirect[].virtual_ip",
    "Dns": "clusters.NAME.redirect[].dns",
    "DnsKey": "clusters.NAME.redirect[].dns.key",
    "RedirectCommand": "clusters.NAME.redirect[].command",
    **{
        name: f"clusters.NAME.{name.lower()}"
        for name in (
            "Postgres",
            "Sql",
            "Ssh",
            "Detection",
            "Failover",
            "Fencing",
            "Limits",
            "Replication",
            "Switchover",
        )
    },
    "Application": "clusters.NAME.application",
    "HealthChecks": "clusters.NAME.health_checks",
    "Daemon": "daemon",
    "Tls": "daemon.tls",
    "Log": "daemon.log",
    "Leadership": "daemon.leadership",
}


def _default(field: Any) -> str:
    if "default" not in field:
        return ""
    value = field["default"]
    if isinstance(value, dict):
        return "see below" if value else "`{}`"
    if value is None:
        return "none"
    return f"`{value if isinstance(value, str) and value else json.dumps(value)}`"
