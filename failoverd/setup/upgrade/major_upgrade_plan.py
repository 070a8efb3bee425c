"""Checks the hosts after pg_upgrade, and plans the rest of a major upgrade. Changes nothing."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from failoverd.config.encryption import requires_tls
from failoverd.config.grants import predefined_roles
from failoverd.config.models import Cluster
from failoverd.config.policy import node_settings
from failoverd.core.failover.sync_setting import NOBODY, format_setting
from failoverd.setup.editing.config_edit import ConfigEdit
from failoverd.setup.execution.run_steps import what_is_left
from failoverd.setup.execution.session import Session
from failoverd.setup.health import balancer
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.planning import requirements
from failoverd.setup.planning.credentials import read_secrets
from failoverd.setup.planning.new_standby import future_member, move_aside_steps, prepare_step
from failoverd.setup.planning.plan import (
    refuse,
    start_gates,
    steps_of,
    with_found,
    with_recorded_rules,
)
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import RELOAD, UNWAITED, Step, sql_step
from failoverd.setup.steps.synchronous import SETTING
from failoverd.setup.upgrade.old_version import disable_step, why_unmanageable, with_new_paths
from failoverd.text import as_sentence, shell_word, size, sql_identifier, sql_literal, they


@dataclass(frozen=True, slots=True)
class Upgrade:
    """What is left of a major upgrade."""

    primary: Member
    is_held: bool
    """Whether applications have yet to be admitted."""
    old_servers: Mapping[str, Server | None]
    """The old server of each unfinished node, or None if its host has not been reached."""
    standbys: Sequence[Member]
    """The standbys that this run finishes."""
    to_copy: Sequence[Member]
    """Those of them that do not run the new version yet."""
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
        receivers = (cluster.keeper is not None) + len(self.standbys) - len(self.to_copy)
        lacks_receivers = cluster.synchronous_count > receivers
        if (cluster.synchronous == "strict" and lacks_receivers) or (
            cluster.synchronous == "unmanaged" and server.sql["synchronous"]
        ):
            yield "Their commits WAIT until enough synchronous standbys have been copied."
        if names := [standby.name for standby in self.to_copy]:
            yield (
                f"{they(names, 'gets', 'get')} a new copy ({size(self.copy_bytes)}), and the old"
                " data is kept. There is no failover until a copy has finished."
            )
        for standby in self.to_copy:
            old, port = self.old_servers[standby.name], standby.server.port
            if old and old.port not in (0, port):
                yield f"WARNING: {standby.name} moves from port {old.port} to {port}."
            if old and (delay := old.sql.get("apply_delay")):
                yield f"WARNING: {standby.name} loses its recovery_min_apply_delay of {delay}."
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
    if any(server.sql.get("system_identifier") == system for server in host.servers):
        problem = "the old server still runs. Stop it, run pg_upgrade, and start the new one"
    elif new is None:
        problem = f"no server runs on port {postgres.port}. Start the new one on that port"
    elif new.trouble:
        problem = f"the new server cannot be inspected, because {new.trouble}"
    elif new.sql["in_recovery"] or cluster.sql.user not in new.sql["passwords"]:
        problem = f"{new.data_dir} is not an upgraded copy of this primary. Run pg_upgrade"
    elif new.failed_upgrade:
        problem = f"pg_upgrade has failed, so the new server lacks data. See {new.failed_upgrade}"
    elif not (problem := why_unmanageable(old, new, postgres)):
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
    reached = {node: host for node, host in hosts.items() if isinstance(host, Found)}
    running = _running_upgrades(primary, reached)
    servers = {node: running.get(node, primary.server) for node in old_servers}
    edit = with_new_paths(session.configuration, servers, primary.name)
    needs = requirements.read_requirements(primary)
    shells = {"": session.local, **{node: host.machine for node, host in reached.items()}}
    standbys: list[Member] = []
    problems: dict[str, Sequence[str]] = {}
    plan: list[Step] = []
    for node, old in old_servers.items():
        if node not in reached or old is None:
            problems[node] = str(hosts[node]).splitlines()[:1]
            continue
        member = Member(node, reached[node], old)
        postgres = node_settings(edit.cluster, node).postgres
        problem = why_unmanageable(old, servers[node], postgres)
        is_settled = node in prepared or (node == primary.name and not is_held)
        if not (is_settled or (problem and node in running)):
            # Even if it cannot be copied yet, an old standby must not serve outdated reads.
            plan.append(disable_step(member, servers[node], postgres, has_new=node in running))
        if node == primary.name:
            continue
        if problem:
            problems[node] = [as_sentence(problem)]
        elif node in running:
            standbys.append(replace(member, server=running[node]))
        else:
            try:
                future, steps = _plan_copy(member, needs, edit, is_prepared=is_settled)
            except SetupError as error:
                problems[node] = error.args
            else:
                standbys.append(future)
                plan += steps
    members = [primary, *standbys]
    cluster = with_found(edit.cluster, members)
    gates = start_gates(cluster, members) if primary.host.has_start_gate else []
    plan += _installation_steps(session, cluster, members, gates)
    plan += _version_steps(cluster, primary) if is_held else ()
    return Upgrade(
        primary, is_held, old_servers, standbys, [s for s in standbys if s.name not in running],
        problems, sum(needs.sizes.values()), edit, gates, shells,
        *_in_phases(plan, needs, shells, prepared, running.keys() - prepared),
    )  # fmt: skip


def _in_phases(
    plan: Sequence[Step],
    needs: requirements.Requirements,
    shells: Mapping[str, Shell],
    prepared: Collection[str],
    made_by_hand: Collection[str],
) -> tuple[list[Step], list[Step], list[Step]]:
    """Return the steps to run before the admission, after it, and after the copies."""
    on_standbys = [step for step in plan if step.node not in ("", needs.source.name)]
    on_primary = what_is_left([step for step in plan if step not in on_standbys], shells)
    # The old responder fails the primary's check, so the new one admits a load balancer.
    after = [step for step in on_primary if step.kind is Kind.HEALTH_RESPONDER]
    later = [s for s in on_standbys if s.node not in made_by_hand and _needs_copy(s, needs)]
    after += [step for step in on_standbys if step not in later and step.node not in prepared]
    return [step for step in on_primary if step not in after], after, later


def _running_upgrades(primary: Member, hosts: Mapping[str, Found]) -> dict[str, Server]:
    """Return each node's running server of the upgraded cluster. Raises SetupError.

    A standby has one after an interrupted run, or if the operator has upgraded it with rsync.
    """
    running = {
        node: server
        for node, host in hosts.items()
        for server in host.servers
        if server.sql.get("system_identifier") == primary.server.sql["system_identifier"]
    }
    for node, server in running.items():
        if node != primary.name and not server.sql["in_recovery"]:
            raise SetupError(
                f"{node} also runs the upgraded cluster as a primary. Nothing was changed.\n"
                f"Stop that server and move {server.data_dir} away, then run: failoverd setup"
            )
    return running | {primary.name: primary.server}


def _plan_copy(
    old: Member, needs: requirements.Requirements, edit: ConfigEdit, *, is_prepared: bool
) -> tuple[Member, list[Step]]:
    """Return a future standby and its first steps. Raises SetupError with each problem."""
    empty = _inspect_standby(old.host, old.server, needs, edit.cluster)
    future = future_member(old.name, needs, empty)
    if is_prepared:
        return future, []
    problems = requirements.problems(needs, empty, is_resumed=True)
    override = f"To accept that: failoverd add {shell_word(old.name)} --allow-other-collation"
    problems += [f"{text} {override}" for text in requirements.collation_differences(needs, empty)]
    if not edit.has_replication_role:
        problems.append("No replication role is configured, so create and start the standby.")
    if problems:
        raise SetupError(*problems)
    summary = f"a new standby with the settings of {needs.source.name}"
    copied = edit.templates.without_own_files(needs, future)
    directories = prepare_step(future, copied, empty).routine(summary)
    return future, [*move_aside_steps(future, empty), directories]


def _needs_copy(step: Step, needs: requirements.Requirements) -> bool:
    """Return whether a standby's step must wait for its data.

    All others run before the copy, which can outlast this command and makes a failover possible.
    """
    if step.kind is Kind.START_GATE:
        return not step.arguments["unit"]  # No unit would register the new data directory.
    if step.kind is Kind.ACCESS_RULES:
        return needs.is_in_data_dir(needs.source.server.sql["hba_file"])
    return step.kind.needs_server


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
    encrypts = requires_tls(cluster, session.stage)
    plan = [*steps_of(cluster, members, secrets, encrypts=encrypts)]
    plan += [gate.step() for gate in gates]
    if gates and primary.host.health_address:
        plan += balancer.health_steps(gates, session.local, session.configuration.file)
    has_scram = not (cluster.sql.sslcert or cluster.replication.sslcert)
    plan = [step for step in plan if has_scram or step.kind is not Kind.ACCESS_RULES]
    templates = session.configuration.templates
    for step in (*templates.host_steps(members), *templates.unmet(plan, cluster, members)):
        yield with_recorded_rules(step, session.record.rules_on(step.node))


def _version_steps(cluster: Cluster, primary: Member) -> Iterator[Step]:
    """Yield the steps for the privileges and settings that pg_upgrade does not provide."""
    user = cluster.sql.user
    if roles := predefined_roles(primary.server.major):
        tests = (f"pg_has_role({sql_literal(user)}, '{role}', 'member')" for role in roles)
        yield sql_step(
            primary, f"grant {', '.join(roles)} to {user}", f"select {' and '.join(tests)}",
            f"GRANT {', '.join(roles)} TO {sql_identifier(user)};", session_options=UNWAITED,
        ).routine(f"the role {user}")  # fmt: skip
    if cluster.synchronous != "unmanaged":
        # The daemon would set this only after the admission.
        yield sql_step(
            primary, f"{SETTING}, so that no commit is asynchronous",
            f"select current_setting('{SETTING}') <> ''",
            f"alter system set {SETTING} = {sql_literal(format_setting(1, [NOBODY]))};\n{RELOAD}",
        ).routine(SETTING)  # fmt: skip
