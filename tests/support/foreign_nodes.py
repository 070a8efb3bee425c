"""Nodes that belong to another cluster or are managed by Patroni."""

from dataclasses import replace

from failoverd.core.facts.values import SystemIdentifier
from tests.support.builders import healthy, host


def beside_patroni(*, there: bool = True):
    def node(name, at):
        report = healthy()(name, at)
        facts = replace(host(at).facts, other_manager="patroni" if there else "")
        return replace(report, host=replace(report.host, facts=facts))

    return node


def of_another_cluster(scene):
    """Wrap a node builder so that it reports another system identifier, as after pg_upgrade."""

    def seen(name, at):
        report = scene(name, at)
        facts = report.host.facts
        host = replace(report.host, facts=replace(facts, system_identifier=UPGRADED))
        server = report.server and replace(report.server, system_identifier=UPGRADED)
        return replace(report, server=server, host=host)

    return seen


UPGRADED = SystemIdentifier("7400000000000000001")
