"""Prepares a cluster for a load balancer that asks each host for its role (docs/migrate.md)."""

import ipaddress
from collections.abc import Mapping, Sequence
from pathlib import Path

from failoverd.setup.health import health_responder
from failoverd.setup.hosts.addresses import resolved
from failoverd.setup.hosts.findings import Found
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.planning.credentials import read_password
from failoverd.setup.steps import steps
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.steps import Step

USUAL_PORT = 8008
EVERY_ADDRESS = ("", "0.0.0.0", "::")  # noqa: S104


def password_file(configuration: Path) -> Path:
    return configuration.with_name(health_responder.PASSWORD_FILE_NAME)


def health_steps(
    gates: Sequence[StartGate],
    local: Shell,
    configuration: Path,
    port: int | None = None,
    patroni: Mapping[str, str] | None = None,
) -> list[Step]:
    """Return the steps that install the responder on every host. Raises SetupError.

    `patroni` maps SSH destinations to their `restapi.listen`. The primary's gate comes first.
    """
    patroni, hosts = patroni or {}, [gate.member.host for gate in gates]
    known = [patroni.get(host.target) or host.health_address for host in hosts]
    fallback = next(filter(None, known), "")
    addresses = [
        listen_address(host, own or fallback, port, is_own=host.target in patroni)
        for host, own in zip(hosts, known, strict=True)
    ]
    file = password_file(configuration)
    password = read_password(local, file)
    title = f"{file}: the password for health checks"
    return [
        steps.new_file("", title, str(file), f"{password}\n", mode="400").routine("credentials"),
        *health_responder.responder_steps(gates, addresses, password, file),
    ]


def listen_address(host: Found, model: str, port: int | None, *, is_own: bool = False) -> str:
    """Return the responder's address on a host, in the syntax of systemd's ListenStream.

    `model` is where Patroni or a responder listens, or "". `is_own` says that it is known to be
    right for this host. Otherwise, an address that the host lacks is replaced by that of its SSH
    login. `port` overrides the model's port.
    """
    name, _, model_port = model.rpartition(":")
    name = name.strip("[]").removeprefix("*")
    port = port or int(model_port or USUAL_PORT)
    if not model or not (name in EVERY_ADDRESS or (is_own and _is_address(name))):
        # Prefer IPv4, because `localhost` has both kinds.
        matching = sorted(resolved({name}) & host.addresses, key=lambda a: (":" in a, a))
        name = matching[0] if matching else host.machine.own_address
    return f"[{name}]:{port}" if ":" in name else f"{name}:{port}".removeprefix(":")


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
