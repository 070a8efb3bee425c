"""Booted clusters whose sites are 40 ms apart. The clients are in the site east."""

from collections.abc import Mapping, Sequence
from typing import Any

import yaml

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.monitor import CLUSTER, LENIENT, merged
from tests.lab.harness.lab import Lab

ROUND_TRIP_MS = 40
EAST, WEST, NORTH = "east", "west", "north"
TWO_AND_TWO = (EAST, EAST, WEST, WEST)
AUTOMATIC = {"failover": {"across_sites": "automatic"}}


def in_sites(
    lab: Lab,
    sites: Sequence[str],
    own_site: str,
    settings: Mapping[str, Any] | None = None,
    *,
    keeper: bool = False,
    defaults: bool = False,
) -> InstalledCluster:
    """Return a protected cluster whose nodes are in `sites`, and whose daemon is in `own_site`."""
    places = {"monitor": own_site} | {f"pg{n}": site for n, site in enumerate(sites, 1)}
    for site in set(places.values()) - {EAST}:
        names = [name for name in places if places[name] == site]
        lab.network.add_remote_site(site, names, ROUND_TRIP_MS)
    cluster = InstalledCluster(lab, len(sites) - 1, InstalledCluster.server_kind)
    cluster.places, cluster.has_defaults = places, defaults
    cluster.create_cluster()
    cluster.run_setup(*(["--keeper"] if keeper else []))
    nodes = {server.name: {"site": places[server.name]} for server in cluster.servers}
    own = {"nodes": nodes} if cluster.is_synchronous else {"nodes": nodes, "failover": LENIENT}
    changes = {"clusters": {CLUSTER: merged(own, settings or {})}}
    file = cluster.monitor.etc / "config.yaml"
    document = merged(yaml.safe_load(file.read_text()), {**changes, "daemon": {"site": own_site}})
    file.write_text(yaml.safe_dump(document, sort_keys=False))
    cluster.monitor.systemctl("restart", "failoverd")
    cluster.start_clients()
    cluster.wait_until_protected()
    return cluster


def recommended(lab: Lab, settings: Mapping[str, Any] | None = None) -> InstalledCluster:
    """Return one server in each of two sites, with failoverd and the keeper in a third."""
    return in_sites(lab, (EAST, WEST), NORTH, merged(AUTOMATIC, settings or {}), keeper=True)
