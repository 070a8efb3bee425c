"""Plans the steps that give a new node the access and the safeguards of the others."""

from collections.abc import Iterator, Sequence

from failoverd.config.encryption import requires_tls
from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings
from failoverd.setup.health import balancer
from failoverd.setup.hosts.findings import Member
from failoverd.setup.nodes.addition import Addition
from failoverd.setup.planning.credentials import read_secrets
from failoverd.setup.planning.plan import (
    host_keys_step,
    refuse,
    start_gates,
    steps_of,
    with_found,
    with_recorded_rules,
)
from failoverd.setup.planning.standby_login import conninfo_steps
from failoverd.setup.record.record import read_file
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step


def access_steps(addition: Addition, cluster: Cluster, members: Sequence[Member]) -> list[Step]:
    """Return the setup steps that let failoverd and the other nodes connect to the new node.

    The new node must be the last of `members`.
    """
    session, new = addition.session, members[-1]
    refuse(members, session.record.has_made)
    cluster = with_found(cluster, members)
    ssh = node_settings(cluster, new.name).ssh
    has_scram = not (cluster.sql.sslcert or cluster.replication.sslcert)
    encrypts = requires_tls(cluster, session.stage)
    secrets = read_secrets(session.local, ssh.key, None, None)
    plan = [
        step
        for step in steps_of(cluster, members, secrets, encrypts=encrypts)
        if (has_scram if step.kind is Kind.ACCESS_RULES else step.node == new.name)
        or step.kind.is_sql
        if step.kind is not Kind.CONNINFO
    ]
    # The role keeps its password, but a running standby may need that.
    file = cluster.replication.password_file
    password = read_file(session.local, str(file)).partition("\n")[0] if file else ""
    plan += conninfo_steps(cluster, members[0], new, password, encrypts=encrypts)
    plan = session.configuration.templates.unmet(plan, cluster, members)
    host_keys = host_keys_step(str(ssh.host_keys), [new])
    return [*_with_earlier_rules(addition, plan), *gate_steps(addition, cluster, new), host_keys]


def _with_earlier_rules(addition: Addition, plan: Sequence[Step]) -> Iterator[Step]:
    """Yield the setup steps, extended so that they keep the pg_hba.conf rules recorded earlier.

    Otherwise, the rules for nodes that could not be inspected this time would be dropped.
    """
    for step in plan:
        node = addition.source.name if step.node == addition.name else step.node
        yield with_recorded_rules(step, addition.session.record.rules_on(node))


def has_gates(addition: Addition) -> bool:
    return any(member.host.has_start_gate for member in addition.members)


def gate_steps(addition: Addition, cluster: Cluster, new: Member) -> list[Step]:
    """Return the setup step that installs the start gate on the new node, if the others have it.

    The start gate is a script that prevents PostgreSQL from starting as a primary without
    permission.
    """
    return [gate.step() for gate in start_gates(cluster, [new]) if has_gates(addition)]


def health_steps(addition: Addition, cluster: Cluster, members: Sequence[Member]) -> list[Step]:
    """Return the steps that install the health check responder, if the primary's host has one."""
    if not members[0].host.health_address:
        return []
    session, gates = addition.session, start_gates(with_found(cluster, members), members)
    plan = balancer.health_steps(gates, session.local, session.configuration.file)
    own = [s for s in plan if s.node == addition.name or s.kind is Kind.ACCESS_RULES]
    own = session.configuration.templates.unmet(own, cluster, members)
    return list(_with_earlier_rules(addition, own))
