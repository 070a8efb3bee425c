"""`failoverd check` without a daemon: probes each node from this host and changes nothing."""

import asyncio
import contextlib
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from failoverd import clock
from failoverd.config.encryption import stored_stage
from failoverd.config.models import Cluster, Configuration
from failoverd.config.policy import (
    certificate_files,
    failover_timing,
    is_left_out,
    node_settings,
    to_policy,
    with_installations,
)
from failoverd.config.replication import is_synchronous_written, with_replication
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.observation import observe
from failoverd.core.facts.cluster import ClusterView, Installation, NodeReport
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.failover.default_replication import is_managed_by_default
from failoverd.core.policy import Policy
from failoverd.core.readiness.checks import run_checks
from failoverd.core.readiness.survey import Survey
from failoverd.core.reporting.outage import STALLED_S, lacks_synchronous_standbys
from failoverd.core.state.jobs import TargetReport
from failoverd.core.state.machine import Machine
from failoverd.daemon.connections import nodes_of, redirect_targets
from failoverd.daemon.end_to_end import probe_end_to_end
from failoverd.daemon.leadership.configured import seen_in_etcd
from failoverd.effects.context import Node, context_of_machine
from failoverd.effects.redirect.redirect import look_at
from failoverd.journal.errors import JournalError
from failoverd.journal.reader import read_only
from failoverd.observability.documents import Readiness
from failoverd.observability.status_document import readiness_document
from failoverd.probe.host import find_server
from failoverd.probe.node import Attention, NodeProbe
from failoverd.survey.application import application_of
from failoverd.survey.assemble import survey_of
from failoverd.survey.comparison import compare_nodes
from failoverd.survey.findings import ReadinessFindings, Scope
from failoverd.survey.owners import with_owners
from failoverd.survey.probes import daemon_host_readiness
from failoverd.transport.budget import Lane

NODES_S = 3.0


async def check_without_daemon(name: str, configuration: Configuration) -> Readiness:
    """Run a cluster's readiness checks, and return the results in the daemon's JSON format."""
    survey = await survey_without_daemon(name, configuration)
    return readiness_document(run_checks(survey), survey.objectives, 0.0)


async def survey_without_daemon(name: str, configuration: Configuration) -> Survey:
    """Probe and compare a cluster's nodes, and return the input of the readiness checks."""
    cluster = configuration.clusters[name]
    memory = await find_installations(name, cluster)
    section, own = with_installations(cluster, memory), configuration.daemon
    known = Machine() if is_synchronous_written(section) else _journaled_state(name, own.state_dir)

    def in_effect(view: ClusterView) -> Cluster:
        return with_replication(section, own, is_managed=is_managed_by_default(known, view))

    cluster = in_effect(ClusterView({}))
    policy, timing = to_policy(cluster, own), failover_timing(cluster)
    stage = stored_stage(name, cluster, own)
    nodes, redirects = nodes_of(name, cluster, stage=stage), redirect_targets(cluster, stage)
    findings = ReadinessFindings()
    try:
        async with asyncio.TaskGroup() as group:
            probes = {key: group.create_task(_probe_node(key, node)) for key, node in nodes.items()}
            group.create_task(findings.try_rungs(nodes.values()))
            shared = group.create_task(seen_in_etcd(own, name))
            files = certificate_files(own, cluster)
            own_host = daemon_host_readiness(own.state_dir, files, in_daemon=False)
            scope = Scope(
                probed=nodes,
                rehearsed=nodes,
                has_answered=lambda key: probes[key].done() and probes[key].result().host.look.ok,
            )
            await findings.collect(nodes, policy, own_host, scope)
        findings.own = with_owners(findings.own, configuration, name)
        results = {key: probe.result() for key, probe in probes.items()}
        policy = to_policy(in_effect(ClusterView(results)), own)
        machine = _machine_after_probes(results, policy, memory)
        await compare_nodes(nodes, findings, machine)
        context = context_of_machine(machine, policy, nodes, clock.monotonic, clock.boottime)
        context = replace(context, targets=redirects, cluster=name)
        async with asyncio.TaskGroup() as group:
            targets = [group.create_task(look_at(key, context)) for key in redirects]
            application = application_of(cluster, stage)
            clients = group.create_task(probe_end_to_end(machine, policy, application, context))
    finally:
        await asyncio.gather(
            *(node.host.close() for node in nodes.values()),
            *(redirect.disconnect() for redirect in redirects.values()),
        )
    reports = [report for target in targets if (report := target.result()) is not None]
    reports_by_name: dict[TargetName, TargetReport] = {report.name: report for report in reports}
    machine = replace(machine, targets_seen=reports_by_name)
    survey = survey_of(findings, machine, clock.now(), policy, timing)
    survey = replace(survey, dead_man=None, shared=shared.result(), end_to_end=clients.result())
    return replace(survey, accepted_differences=tuple(cluster.accept_differences))


def _journaled_state(name: str, state_dir: Path) -> Machine:
    """Return the state from which a daemon would start. An unreadable journal counts as empty."""
    with contextlib.suppress(JournalError, OSError), read_only(state_dir) as journal:
        return journal.latest(name) or Machine()
    return Machine()


def was_managed(name: str, configuration: Configuration) -> bool:
    """Return whether the daemon that last ran maintained `synchronous_standby_names`."""
    cluster = configuration.clusters[name]
    if is_synchronous_written(cluster):
        return cluster.synchronous != "unmanaged"
    return _journaled_state(name, configuration.daemon.state_dir).manages_sync_standbys


async def hanging_primaries(
    names: Collection[str], configuration: Configuration
) -> dict[str, NodeReport]:
    """Return the primary of each of these clusters whose commits hang."""
    primaries = await asyncio.gather(*(_hanging_primary(name, configuration) for name in names))
    return {name: primary for name, primary in zip(names, primaries, strict=True) if primary}


async def _hanging_primary(name: str, configuration: Configuration) -> NodeReport | None:
    cluster = configuration.clusters[name]
    cluster = with_installations(cluster, await find_installations(name, cluster))
    nodes = nodes_of(name, cluster, stage=stored_stage(name, cluster, configuration.daemon))
    try:
        probes = (_probe_node(*item, commits_may_wait=True) for item in nodes.items())
        view = ClusterView({report.name: report for report in await asyncio.gather(*probes)})
        primary = Machine(view=view).only_writer
        if primary is None:
            return None
        report = view.report(primary)
        if lacks_synchronous_standbys(Machine(memory=Memory(primary=primary), view=view)):
            return report
        if report.server is None or report.server.waiting_xid is None:
            return None
        await asyncio.sleep(STALLED_S)
        later = (await _probe_node(primary, nodes[primary], commits_may_wait=True)).server
        return report if later and later.waiting_xid == report.server.waiting_xid else None
    finally:
        await asyncio.gather(*(node.host.close() for node in nodes.values()))


def with_found_server(name: str, cluster: Cluster, node: NodeName) -> Cluster | str:
    """Return the cluster's configuration with a node's PostgreSQL directories filled in.

    Directories that the configuration omits are detected on the node's host. If that fails and the
    data directory is not configured, the reason is returned instead.
    """
    result = asyncio.run(_ask_hosts(name, cluster, [node])).get(node)
    if isinstance(result, Installation):
        return with_installations(cluster, Memory(installations={node: result}))
    return result if result and node_settings(cluster, node).postgres.data_dir is None else cluster


async def find_installations(name: str, cluster: Cluster) -> Memory:
    """Detect the PostgreSQL directories that the configuration omits, by asking the hosts.

    They are returned in a `Memory`, which is where a running daemon would record them.
    """
    results = await _ask_hosts(name, cluster, cluster.nodes)
    return Memory(installations={n: r for n, r in results.items() if isinstance(r, Installation)})


async def _ask_hosts(
    name: str, cluster: Cluster, wanted: Collection[str]
) -> dict[NodeName, Installation | str]:
    """Detect the PostgreSQL installation on each given node whose directories are not configured.

    Return the installation of each such node, or the reason why it could not be detected.
    """
    nodes = {
        n: node
        for n, node in nodes_of(name, cluster).items()
        if n in wanted and is_left_out(cluster, n)
    }
    try:
        results = await asyncio.gather(
            *(find_server(node.host, node.arguments, NODES_S) for node in nodes.values())
        )
    finally:
        await asyncio.gather(*(node.host.close() for node in nodes.values()))
    return dict(zip(nodes, results, strict=True))


def _machine_after_probes(
    reports: dict[NodeName, NodeReport], policy: Policy, initial: Memory
) -> Machine:
    """Return the cluster state that a daemon would have after two polls with these results."""
    view = ClusterView(reports)
    memory = replace(initial, primary=Machine(view=view).only_writer)
    # The daemon makes a test write in its second poll, but a check must not change anything.
    policy = replace(policy, write_check=False)
    memory = observe(observe(memory, view, policy), view, policy)
    return Machine(memory=memory, view=view)


async def _probe_node(name: NodeName, node: Node, *, commits_may_wait: bool = False) -> NodeReport:
    probe = NodeProbe(
        name, node.address, node.host, node.arguments, clock.monotonic, lambda: None, node.addresses
    )
    look = Attention(
        is_primary=False,
        in_doubt=False,
        host=True,
        fresh=True,
        write_check=False,
        primary_address=None,
        timeout_s=NODES_S,
        commits_may_wait=commits_may_wait,
        inspection_lane=Lane.STATUS,
    )
    try:
        return await probe.round(look, lambda: None, lambda _: 0.0)
    finally:
        await probe.close()
