"""Validates the keys that refer to sites."""

from collections.abc import Iterator

from failoverd.config import models
from failoverd.config.daemon_section import Daemon
from failoverd.config.document import Place
from failoverd.config.replication import with_replication


def check_sites(name: str, cluster: models.Cluster, daemon: Daemon) -> Iterator[tuple[Place, str]]:
    at: Place = ("clusters", name)
    sites = sorted({node.site for node in cluster.nodes.values() if node.site})
    for node in (n for n, section in cluster.nodes.items() if sites and not section.site):
        problem = "this node has no site, but other nodes have one"
        yield (*at, "nodes", node), f"{problem}; write its site, such as site: {sites[0]}"
    for number, target in enumerate(cluster.redirect):
        known = sites if target.virtual_ip else [*sites, *filter(None, [daemon.site])]
        if target.site is not None and target.site not in known:
            choices = " or ".join(known) or "no site"
            problem = f"no node is in this site (got {target.site}); write {choices}"
            yield (*at, "redirect", number, "site"), problem
    if cluster.synchronous_from == "other_site" and (
        problem := _why_no_other_site(cluster, daemon)
    ):
        yield (*at, "synchronous_from"), problem


def _why_no_other_site(cluster: models.Cluster, daemon: Daemon) -> str:
    if cluster.synchronous == "unmanaged":
        return "failoverd does not choose the synchronous standbys; write synchronous: managed"
    candidates = [node.site for node in cluster.nodes.values() if node.priority != "never"]
    keeper = with_replication(cluster, daemon, is_managed=True).keeper
    receivers = [*candidates, *([daemon.site] if keeper is not None else [])]
    wanted = cluster.synchronous_count if cluster.synchronous == "strict" else 1
    for site in candidates:
        if site is None:
            return "the nodes have no sites; write site: on every node"
        if sum(other != site for other in receivers) < wanted:
            return f"too few standbys outside site {site} can acknowledge commits; write any"
    return ""
