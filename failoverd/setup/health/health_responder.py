"""Builds the steps that install the health check responder (docs/load-balancers.md).

The responder is health_responder.sh. On a host with Python, health_server.py calls it when needed.
Elsewhere, systemd starts it for each connection. It runs as its own system user, and queries
PostgreSQL with its own role, which can only read statistics.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path, PurePosixPath

from failoverd.config.grants import HEALTH_ROLE, verifier
from failoverd.setup.health import health_server
from failoverd.setup.hosts.findings import Member, replicates_from
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.planning.plan import password_verifier
from failoverd.setup.scripts import read_scripts
from failoverd.setup.steps import steps
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step, checksum
from failoverd.text import hba_rule

ACCOUNT = HEALTH_ROLE
"""The name of the health check's system user and of its PostgreSQL role.

They are the same so that peer authentication works.
"""

PASSWORD_FILE_NAME = "health"  # noqa: S105
"""The name of the file, next to the configuration, with the health check role's password."""

RULES_BLOCK = "the health check port"
"""The stored name of the responder's block in pg_hba.conf. Other blocks are named by an address."""

HOST_FOLDER = "/etc/failoverd-health"
MAX_CONNECTIONS = health_server.MAX_SCRIPTS
MAX_CONNECTIONS_PER_SOURCE = health_server.MAX_SCRIPTS_PER_SOURCE

GENERATED_PASSWORD, FEW_ITERATIONS = re.compile("[0-9a-f]{32}"), 16
"""The format of a password that `setup` generated, and the SCRAM iteration count to use for it.

PostgreSQL's default of 4096 iterations accounts for half the cost of a login. Many iterations slow
down password guessing, which is not a threat to the 128 random bits that `setup` generates.
"""

SOCKET = """\
[Unit]
Description=Health checks of PostgreSQL for load balancers

[Socket]
ListenStream={address}
FreeBind=yes
DeferAcceptSec=3
{accept}
# A flood of requests would otherwise stop the socket until someone restarts it.
TriggerLimitIntervalSec=0

[Install]
WantedBy=sockets.target"""

ACCEPT_EACH_REQUEST = f"""\
Accept=yes
MaxConnections={MAX_CONNECTIONS}
MaxConnectionsPerSource={MAX_CONNECTIONS_PER_SOURCE}"""

RESIDENT_SERVICE = """\
[Unit]
Description=Health checks of PostgreSQL
Requires=failoverd-health.socket
After=failoverd-health.socket
# In a shutdown, checks are answered for as long as PostgreSQL runs.
Before={unit}.service
DefaultDependencies=no
StartLimitIntervalSec=0

[Service]
ExecStart={path} --serve {python}
Restart=on-failure
TimeoutStopSec=1
{sandbox}"""

REQUEST_SERVICE = """\
[Unit]
Description=Health check of PostgreSQL
CollectMode=inactive-or-failed
# Resolving the default dependencies would cost CPU time for every request.
DefaultDependencies=no

[Service]
ExecStart=-{path}
StandardInput=socket
StandardError=null
RuntimeMaxSec=6
# A login that the server has not answered outlives its request, so that no other one is added.
SendSIGKILL=no
TimeoutStopSec=100ms
LogLevelMax=notice
{sandbox}"""

SANDBOX = f"""\
User={ACCOUNT}
NoNewPrivileges=yes
CapabilityBoundingSet=
RuntimeDirectory=failoverd-health
RuntimeDirectoryPreserve=yes
LimitFSIZE=4096
LimitNPROC=256"""


def responder_program(variables: Mapping[str, str]) -> str:
    """Return the health check script, preceded by its settings as shell variables."""
    settings = steps.assignments(variables)
    return f"#!/bin/sh\n{settings}\n{read_scripts('health/health_responder.sh')}"


def role_statements(secret: str | None, *, exists: bool) -> str:
    """Return the SQL transaction that creates or updates the role used for health checks.

    `secret` is the password's SCRAM verifier, or None to set no password.
    """
    password = "" if secret is None else f" PASSWORD '{secret}'"
    return (
        f"BEGIN;\n{'ALTER' if exists else 'CREATE'} ROLE {ACCOUNT} LOGIN"
        f" CONNECTION LIMIT {MAX_CONNECTIONS}{password};\n"
        f"GRANT CONNECT ON DATABASE postgres TO {ACCOUNT};\n"
        f"GRANT pg_read_all_stats TO {ACCOUNT};\nCOMMIT;"
    )


def responder_steps(
    gates: Sequence[StartGate], addresses: Sequence[str], password: str, password_file: Path
) -> Iterator[Step]:
    """Yield the setup steps that install the health check responder on every host.

    `gates` describes how each server is started, with the primary first, and `addresses` where each
    responder listens. Raises SetupError if a host cannot run the responder.
    """
    members = [gate.member for gate in gates]
    for gate in gates:
        if not gate.unit or gate.postgres.start_command:
            raise SetupError(
                f"health checks on the hosts require that a systemd unit starts PostgreSQL on"
                f" {gate.member.name}. Name that unit in postgres.service, or let the daemon serve"
                " the health checks (docs/load-balancers.md). Nothing was changed."
            )
    yield _role(members[0], password)
    for gate, address in zip(gates, addresses, strict=True):
        yield _access_rules(gate.member, members)
        yield _with_password(responder_step(gate, address), password, password_file)


def _role(primary: Member, password: str) -> Step:
    secret = password_verifier(primary, ACCOUNT, password, PASSWORD_FILE_NAME)
    if not primary.server.sql["passwords"].get(ACCOUNT) and GENERATED_PASSWORD.fullmatch(password):
        secret = verifier(password, iterations=FEW_ITERATIONS)
    return steps.role(
        primary, ACCOUNT, "which answers health checks (it can only read statistics)", secret,
        f"pg_has_role('{ACCOUNT}', 'pg_read_all_stats', 'member')",
        role_statements(secret, exists=ACCOUNT in primary.server.sql["passwords"]), "",
    )  # fmt: skip


def _access_rules(member: Member, members: Sequence[Member]) -> Step:
    """Return the setup step that adds pg_hba.conf rules for the health check responder.

    The rules admit it locally and from every node. That includes this node's own addresses, because
    a rejoining node copies the primary's file.
    """
    addresses = sorted(
        {
            address
            for node in members
            for upstream in members
            for address in replicates_from(node, upstream, members)
        }
    )
    rules = [
        f"local postgres {ACCOUNT} peer",
        *(hba_rule("postgres", ACCOUNT, a) for a in addresses),
    ]
    return steps.access_rules(member, rules, RULES_BLOCK)


def responder_step(gate: StartGate, address: str) -> Step:
    """Return the setup step that installs the responder on one host, without its password."""
    member, server = gate.member, gate.member.server
    path = str(PurePosixPath(gate.path).with_name("failoverd-health"))
    variables = {
        "bin_dir": server.bin_dir, "socket_dir": server.socket_dir, "port": str(server.port),
        "passfile": f"{HOST_FOLDER}/pgpass", "drain_file": f"{HOST_FOLDER}/noloadbalance",
        "cache_file": "/run/failoverd-health/role",
        "standby_file": "/var/lib/failoverd-health/standby", "gate_file": gate.drop_in,
    }  # fmt: skip
    program = responder_program({**variables, "role": ACCOUNT, "unit": f"{gate.unit}.service"})
    python, server_program = member.host.python, read_scripts("health/health_server.py")
    service = RESIDENT_SERVICE if python else REQUEST_SERVICE
    accept = "Accept=no" if python else ACCEPT_EACH_REQUEST
    arguments = {
        **variables, "account": ACCOUNT, "address": address, "server_owner": server.owner,
        "data_dir": server.data_dir, "host_state": gate.state_dir,
        "path": path, "sum": checksum(program), "content": program,
        "python": python, "server_sum": checksum(server_program), "server_content": server_program,
        "socket_text": SOCKET.format(address=address, accept=accept),
        "service_text": service.format(path=path, python=python, unit=gate.unit, sandbox=SANDBOX),
        "starts": "" if "patroni" in member.host.managers else "yes",
    }  # fmt: skip
    title = f"{path}: the health check responder, with its user {ACCOUNT} and its socket unit"
    where = address if ":" in address else f"*:{address}"
    host, _, port = address.rpartition(":")
    briefly = f"port {port}" if host.strip("[]") == member.host.machine.own_address else where
    return Step(
        member.name, title, Kind.HEALTH_RESPONDER, arguments, needs_root=True,
        summary=f"the health check responder ({briefly}) and its OS user",
        details=f"it listens on {where}, and keeps its password in {HOST_FOLDER}",
    )  # fmt: skip


def _passfile_line(password: str) -> str:
    return f"*:*:postgres:{ACCOUNT}:" + password.replace("\\", "\\\\").replace(":", "\\:")


def password_sum(password: str) -> str:
    """Return the checksum of a responder's password file."""
    return checksum(f"{_passfile_line(password)}\n")


def _with_password(step: Step, password: str, password_file: Path) -> Step:
    """Add the responder's password to a setup step, as a line for the host's password file.

    The commands printed for pasting do not show the password. They read it from a copy of
    `password_file`.
    """
    prefix, line = _passfile_line(""), _passfile_line(password)
    to_paste = (
        f"# First, copy {password_file} from failoverd's host to the current directory.\n(\n"
        f"secret='{prefix}'$(sed 's/[\\\\:]/\\\\&/g; q' {password_file.name}) || exit\n{step.act})"
    )
    arguments = {**step.arguments, "secret": line, "password_sum": password_sum(password)}
    return replace(step, arguments=arguments, instead=to_paste)
