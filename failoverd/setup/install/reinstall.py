"""Reinstalls missing safeguards while a server is stopped, so that setup cannot inspect it.

Such a server may be unable to start until then: it needs the start gate's script, and failoverd
needs its SSH key and sudo rule. Without any primary, the same steps update the survivors' scripts.
"""

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace

from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings
from failoverd.setup.execution.confirmed_plan import ConfirmedPlan
from failoverd.setup.execution.run_steps import what_is_left
from failoverd.setup.execution.session import Session, member_on
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.planning.credentials import read_secrets
from failoverd.setup.planning.plan import login_steps, start_gates, sudo_steps, with_found
from failoverd.setup.record.record import Record, read_file
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step

_EFFECT = "Applications stay connected to the servers that run. A stopped one may then be started."
_RECORDED = ("data_dir", "bin_dir", "socket_dir", "owner", "superuser", "unit", "debian_cluster")


def reinstall_safeguards(
    cluster: Cluster, hosts: Mapping[str, Found], record: Record, plan: ConfirmedPlan
) -> Sequence[Step]:
    """Reinstall what setup once made on these nodes' hosts, and return the steps that were run."""
    steps = [s for node, host in hosts.items() for s in _steps(cluster, node, host, record)]
    shells = {"": record.local, **{node: host.machine for node, host in hosts.items()}}
    pending = what_is_left(steps, shells)
    plan.propose(pending, shells, effect=[_EFFECT])
    return list(plan.carry_out(pending, shells)) if pending else []


def update_survivors(session: Session) -> Sequence[Step]:
    """Reinstall on every host that answers, unless a primary runs. Return the steps that ran."""
    cluster = session.configuration.cluster
    targets = {node: session.target_of(node) for node in cluster.nodes}
    inspected = session.inspect(list(targets.values()))
    hosts = {n: host for n, t in targets.items() if isinstance(host := inspected[t], Found)}
    servers = (member_on(host, node, cluster, "") for node, host in hosts.items())
    if any(isinstance(member, Member) and member.is_primary for member in servers):
        return []
    return reinstall_safeguards(cluster, hosts, session.record, session.plan)


def with_recorded_safeguards(members: Sequence[Member], record: Record) -> list[Member]:
    """Return the members as if they still had the start gate and responder that setup installed."""

    def as_recorded(member: Member) -> Member:
        recorded = {entry.kind: entry.arguments for entry in record.on_host_of(member.name)}
        address = recorded.get(Kind.HEALTH_RESPONDER, {}).get("address", "")
        host = replace(
            member.host,
            has_start_gate=member.host.has_start_gate or Kind.START_GATE in recorded,
            health_address=member.host.health_address or address,
        )
        return replace(member, host=host)

    return list(map(as_recorded, members))


def _steps(cluster: Cluster, node: str, host: Found, record: Record) -> list[Step]:
    """Return the host's steps, or none if the record does not describe its server."""
    keys = (e.arguments for e in reversed(record.on_host_of(node)) if e.kind == Kind.AUTHORIZED_KEY)
    recorded: Mapping[str, str] = next(keys, {})
    if not {*_RECORDED, "port"} <= recorded.keys() or host.machine.user != "root":
        return []
    data_dir, owner = shlex.quote(recorded["data_dir"]), shlex.quote(recorded["owner"])
    script = f"[ -d {data_dir} ] && getent passwd {owner} | cut -d : -f 6"
    if not (home := host.machine.run(script).output.strip()):
        return []
    texts = {name: recorded[name] for name in _RECORDED}
    member = Member(node, host, Server(**texts, port=int(recorded["port"]), home=home, sql={}))
    cluster = with_found(cluster, [member])
    steps = [
        *login_steps(cluster, member, _present_key(cluster, node, record) or recorded["key"]),
        *sudo_steps(cluster, member),
        *(gate.step() for gate in start_gates(cluster, [member])),
    ]
    return [step for step in steps if record.has(step) or step.kind is Kind.AUTHORIZED_KEY]


def _present_key(cluster: Cluster, node: str, record: Record) -> str:
    """Return failoverd's public key, which may be newer than the recorded one, or ""."""
    file = cluster.ssh.key
    if node_settings(cluster, node).ssh.key != file or not read_file(record.local, str(file)):
        return ""
    return read_secrets(record.local, file, None, None).public_key
