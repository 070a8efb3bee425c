"""Checks the hosts after pg_upgrade, and plans the rest of a major upgrade. Changes nothing."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings
from failoverd.core.failover.sync_setting import NOBODY, format_setting
from failoverd.setup import balancer, requirements
from failoverd.setup.config_edit import ConfigEdit
from failoverd.setup.findings import Found, Member, Server
from failoverd.setup.hosts import SetupError, Shell
from failoverd.setup.new_standby import future_member, move_aside_steps, prepare_step
from failoverd.setup.old_version import disable_step, with_new_paths
from failoverd.setup.plan import refuse, start_gates, steps_of, with_found, with_recorded_rules
from failoverd.setup.run_steps import read_secrets, what_is_left
from failoverd.setup.session import Session
from failoverd.setup.start_gate import StartGate
from failoverd.setup.step_kinds import Kind
from failoverd.setup.steps import RELOAD, Step, sql_step
from failoverd.setup.synchronous import SETTING
from failoverd.text import listed, size, sql_literal, they


@dataclass(frozen=True, slots=True)
class Upgrade:
    """What is left of a major upgrade."""

    primary: Member
    is_held: bool
    """Whether applications have yet to be admitted."""
    old_servers: Mapping[str, Server | None]
    """The old server of each unfinished node, or None if its host has not been reached."""
    standbys: Sequence[Member]
    """The future standbys that this run creates."""
    problems: Mapping[str, Sequence[str]]
    """Why each of the other standbys cannot be created. That does not prolong the outage."""
    copy_bytes: int
    edit: ConfigEdit
    gates: Sequence[StartGate]
    shells: Mapping[str, Shell]
    before_admission: Sequence[Step]
    after_admission: Sequence[Step]
    after_copies: Sequence[Step]

    @property
    def system_identifier(self) -> str:
        return str(self.primary.server.sql["system_identifier"])

    def introduction(self) -> Iterator[str]:
        """Yield the first lines of the plan, beginning with its effect on applications."""
        server, cluster = self.primary.server, self.edit.cluster
        where = f"PostgreSQL {server.major} on {self.primary.name}"
        if self.is_held:
            yield f"Applications are admitted to {where}. After that, there is no way back."
        else:
            yield f"Applications stay on {where}, while its upgrade is finished."
        lacks_receivers = cluster.synchronous_count > (cluster.keeper is not None)
        if (cluster.synchronous == "strict" and lacks_receivers) or (
            cluster.synchronous == "unmanaged" and server.sql["synchronous"]
        ):
            yield "Their commits WAIT until enough synchronous standbys have been copied."
        if names := [standby.name for standby in self.standbys]:
            yield (
                f"{they(names, 'gets', 'get')} a new copy ({size(self.copy_bytes)}), and the old"
                " data is kept. There is no failover until a copy has finished."
            )
        yield from self.warnings()

    def warnings(self) -> Iterator[str]:
        for node, problems in self.problems.items():
            yield f"WARNING: {node} cannot be copied yet, so it cannot take over:"
            yield from (f"  - {problem}" for problem in problems)


def upgraded_primary(host: Found, name: str, cluster: Cluster, system: str, old: Server) -> Member:
    """Return the server that pg_upgrade has made. Raises SetupError unless it can take over.

    `system` is the old system identifier.
    """
    postgres = node_settings(cluster, name).postgres
    new = next((server for server in host.servers if server.port == postgres.port), None)
    commands = " ".join([*postgres.start_command, *postgres.stop_command])
    if any(server.sql.get("system_identifier") == system for server in host.servers):
        problem = "the old server still runs. Stop it, run pg_upgrade, and start the new one"
    elif new is None:
        problem = f"no server runs on port {postgres.port}. Start the new one on that port"
    elif new.trouble:
        problem = f"the new server cannot be inspected, because {new.trouble}"
    elif new.sql["in_recovery"] or cluster.sql.user not in new.sql["passwords"]:
        problem = f"{new.data_dir} is not an upgraded copy of this primary. Run pg_upgrade"
    elif old.unit and not new.unit:
        problem = "the new server runs outside systemd, so it cannot be gated. Start its unit"
    elif stale := [
        word
        for key in ("data_dir", "bin_dir", "unit")
        if (word := getattr(old, key)) and word not in getattr(new, key) and word in commands
    ]:
        problem = f"postgres.start_command or stop_command names {listed(stale)}. Correct that"
    else:
        return Member(name, host, new)
    raise SetupError(
        f"cannot finish the upgrade of {name}: {problem}.\n"
        "Nothing was changed. To go back instead: docs/major-upgrade.md"
    )


def plan_upgrade(
    session: Session,
    primary: Member,
    hosts: Mapping[str, Found | SetupError],
    old_servers: Mapping[str, Server | None],
    prepared: Collection[str],
    *,
    is_held: bool,
) -> Upgrade:
    """Plan the steps for the nodes in `old_servers`. Those in `prepared` only lack their copy."""
    refuse([primary], lambda *_: True)
    edit = with_new_paths(session.configuration, primary.server, list(old_servers))
    needs = requirements.read_requirements(primary)
    shells = {"": session.local, primary.name: primary.host.machine}
    standbys: list[Member] = []
    problems: dict[str, list[str]] = {}
    plan: list[Step] = []
    for node, old in old_servers.items():
        if isinstance(host := hosts[node], SetupError) or old is None:
            problems[node] = str(host).splitlines()[:1]
            continue
        shells[node], is_primary = host.machine, node == primary.name
        if node not in prepared and (is_held or not is_primary):
            member, postgres = Member(node, host, old), node_settings(edit.cluster, node).postgres
            plan.append(disable_step(member, primary.server, postgres, is_primary=is_primary))
        if is_primary:
            continue
        empty = _inspect_standby(host, old, needs, edit.cluster)
        future = future_member(node, needs, empty)
        if node in prepared:
            standbys.append(future)
        elif found := [
            *requirements.problems(needs, empty, is_resumed=True),
            *requirements.collation_differences(needs, empty),
        ]:
            problems[node] = found
        else:
            standbys.append(future)
            directories = prepare_step(future, needs, empty)
            plan += move_aside_steps(future, empty)
            plan.append(directories.routine(f"a new standby with the settings of {primary.name}"))
    members = [primary, *standbys]
    cluster = with_found(edit.cluster, members)
    gates = start_gates(cluster, members) if primary.host.has_start_gate else []
    plan += _installation_steps(session, cluster, members, gates)
    before, after, later = _in_phases(plan, needs, prepared)
    return Upgrade(
        primary, is_held, old_servers, standbys, problems, sum(needs.sizes.values()), edit, gates,
        shells, what_is_left(before, shells) if is_held else [], after, later,
    )  # fmt: skip


def _in_phases(
    plan: Sequence[Step], needs: requirements.Requirements, prepared: Collection[str]
) -> tuple[list[Step], list[Step], list[Step]]:
    """Return the steps to run before the admission, after it, and after the copies."""
    before, after, later = list[Step](), list[Step](), list[Step]()
    for step in plan:
        is_responder = step.kind is Kind.HEALTH_RESPONDER
        if step.node in ("", needs.source.name):
            # The old responder fails the primary's check, so the new one admits a load balancer.
            (after if is_responder else before).append(step)
        elif is_responder or step.kind is Kind.ACCESS_RULES or step.kind.is_sql:
            later.append(step)
        elif step.kind is Kind.START_GATE and not step.arguments["unit"]:
            later.append(step)  # No unit would register the new data directory.
        elif step.node not in prepared:
            after.append(step)
    return before, after, later


def _inspect_standby(
    host: Found, old: Server, needs: requirements.Requirements, cluster: Cluster
) -> requirements.EmptyHost:
    """Inspect a standby's host as `add` does, but disregard its old server.

    That server frees its port, and each major version has its own directory in a tablespace.
    """
    node, new = cluster.nodes[needs.source.name], needs.source.server
    host = replace(host, servers=tuple(s for s in host.servers if s.data_dir != old.data_dir))
    upstream = node.replication_host or node.host, new.port
    empty = requirements.inspect_empty_host(host, needs, upstream)
    is_old = re.compile(rf"PG_(?!{new.major}_)\d+_\d+|pgsql_tmp\.failoverd").fullmatch
    directories = [
        replace(d, values={**d.values, "entry": [name for name in d.entries if not is_old(name)]})
        for d in empty.directories
    ]
    return replace(empty, directories=directories)


def _installation_steps(
    session: Session, cluster: Cluster, members: Sequence[Member], gates: Sequence[StartGate]
) -> Iterator[Step]:
    """Yield the steps of an ordinary setup for the new servers. The roles keep their passwords."""
    primary, secrets = members[0], read_secrets(session.local, cluster.ssh.key, None, None)
    plan = [*steps_of(cluster, members, secrets), *(gate.step() for gate in gates)]
    if gates and primary.host.health_address:
        plan += balancer.health_steps(gates, session.local, session.configuration.file)
    has_scram = not (cluster.sql.sslcert or cluster.replication.sslcert)
    for step in plan:
        if has_scram or step.kind is not Kind.ACCESS_RULES:
            yield with_recorded_rules(step, session.record.rules_on(step.node))
    if cluster.synchronous == "strict":
        # pg_upgrade does not copy this setting, and the daemon sets it only after the admission.
        yield sql_step(
            primary, f"{SETTING}, so that no commit is asynchronous",
            f"select current_setting('{SETTING}') <> ''",
            f"alter system set {SETTING} = {sql_literal(format_setting(1, [NOBODY]))};\n{RELOAD}",
        ).routine(SETTING)  # fmt: skip
