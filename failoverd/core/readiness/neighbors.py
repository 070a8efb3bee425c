"""Describe the other programs on a database host that can restart it or cut it off."""

import enum
import re
from dataclasses import dataclass

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.fixes import Fix, as_root
from failoverd.text import shell_word

NEEDRESTART_FILE = "/etc/needrestart/conf.d/zz-failoverd.conf"
KEEPING_STATIC_ADDRESSES = frozenset({"static", "yes", "y", "true", "t", "on", "1"})
"""The values of systemd-networkd's `KeepConfiguration=` with which a virtual IP stays."""


class Needrestart(enum.StrEnum):
    """What needrestart does with the server's unit. The host program reports these values."""

    ABSENT = ""
    RESTARTS = "restarts"
    SPARES = "spares"
    UNREADABLE = "unreadable"


@dataclass(frozen=True, slots=True)
class Responder:
    """Where a host's health check responder is set up to listen."""

    address: str
    """Empty if it listens on every address."""
    port: int
    is_stopped: bool = False
    is_misplaced: bool = False
    """Whether the host no longer has that address."""


class ResponderReply(enum.Enum):
    """The result of a request to a responder from failoverd's host."""

    ANSWERED = enum.auto()
    NO_CONNECTION = enum.auto()
    NO_ANSWER = enum.auto()
    """The connection was accepted, but no HTTP response arrived in time."""
    NO_UPSTREAM = enum.auto()
    """It answers on a streaming standby, but fails the checks for which it asks the upstream."""


@dataclass(frozen=True, slots=True)
class Neighbors:
    """What other programs on a host would do to the cluster."""

    needrestart: Needrestart = Needrestart.ABSENT
    has_firewalld: bool = False
    """Whether firewalld is running."""
    responder: Responder | None = None
    responder_lacks: str = ""
    """A part of an installed responder that has gone missing, or ""."""


NO_NEIGHBORS = Neighbors()


def open_port(node: NodeName, port: int) -> Fix:
    """Return a fix that opens a port in firewalld. A reload would discard other runtime rules."""
    option = f"--add-port={port}/tcp"
    return as_root(
        node,
        f"firewall-cmd {option} && firewall-cmd --permanent {option}",
        "add --zone if the interface is not in the default zone",
    )


def spare_unit(node: NodeName, unit: str) -> Fix:
    """Return a fix that keeps needrestart from restarting a unit, also after a major upgrade."""
    name = unit.removesuffix(".service")
    escaped = re.sub(r"\W", r"\\\g<0>", f"{name}.service")
    pattern = "^postgresql" if name.startswith("postgresql") else f"^{escaped}$"
    line = shell_word(f"$nrconf{{override_rc}}{{qr({pattern})}} = 0;")
    return as_root(
        node,
        f"printf '%s\\n' {line} >> {NEEDRESTART_FILE} && chmod 644 {NEEDRESTART_FILE}",
        "after upgrades, run failoverd restart yourself",
    )


def keep_addresses(node: NodeName, network_file: str, setting: str) -> Fix:
    """Return a fix that makes systemd-networkd keep the addresses that it did not add.

    `setting` is the present value of `KeepConfiguration=`. Whatever it keeps must still be kept.
    """
    value = "yes" if setting in ("dhcp", "dynamic") else "static"
    folder = f"/etc/systemd/network/{network_file.rpartition('/')[2]}.d"
    file = shell_word(f"{folder}/zz-failoverd.conf")
    return as_root(
        node,
        f"install -d -m 755 {shell_word(folder)}"
        f" && printf '[Network]\\nKeepConfiguration={value}\\n' > {file}"
        f" && chmod 644 {file} && networkctl reload",
        "this reconfigures the interface",
    )


def restore_address_order(node: NodeName) -> Fix:
    """Return the fix for a virtual IP that a network manager has made the host's main address."""
    return as_root(
        node,
        "sysctl -w net.ipv4.conf.all.promote_secondaries=1",
        "while this is on, failoverd restores the order of the addresses within 30 s",
    )
