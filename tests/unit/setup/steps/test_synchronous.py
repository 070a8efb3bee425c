"""`remove` takes a node out of `synchronous_standby_names` without lowering the guarantee."""

import pytest

from failoverd.config.daemon_section import Daemon
from failoverd.config.models import Cluster
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.steps.synchronous import (
    possible_receivers,
    refuse_if_commits_would_hang,
    refuse_if_strict_would_hang,
    setting_without,
)
from tests.support.inspected_hosts import pair

KEEPER = "failoverd_keeper_0123abcd"


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("pg2, PG3", 'FIRST 1 ("pg2")'),
        ('any 2 (pg2, pg3, "a b")', 'ANY 2 ("pg2", "a b")'),
        ("FIRST 2 (pg3, *)", "FIRST 2 (*)"),
        ("ANY 2 (pg2, pg3)", None),
        ("pg3", None),
        ("pg2", None),
        ("", None),
    ],
)
def test_name_is_removed_from_the_setting_unless_too_few_standbys_would_remain(setting, expected):
    assert setting_without(setting, ["pg3"]) == expected


@pytest.mark.parametrize("setting", ["pg2", "*", "ANY 1 (pg2, not_streaming)"])
def test_last_streaming_synchronous_standby_is_not_removed(setting):
    primary, _ = pair(primary={"synchronous": setting})
    with pytest.raises(SetupError, match="would hang without it"):
        refuse_if_commits_would_hang(primary, "pg2", ["pg2"], ["192.0.2.12"])
    refuse_if_commits_would_hang(primary, "pg3", ["pg3"], ["192.0.2.13"])


def strict(**keys):
    nodes = {"pg1": {"host": "192.0.2.11"}, "pg2": {"host": "192.0.2.12"}}
    return Cluster.model_validate({"nodes": nodes, "synchronous": "strict", **keys})


def remove(cluster, *keepers, address="192.0.2.12", site=None, **sql):
    primary, _ = pair({"keepers": keepers, **sql})
    usable = possible_receivers(cluster, Daemon(site=site), primary)
    refuse_if_strict_would_hang(cluster, primary, "pg2", [address], usable)


def test_keeper_does_not_replace_the_last_standby_with_remote_apply():
    with pytest.raises(SetupError, match="failoverd set synchronous_commit=on"):
        remove(strict(keeper={}), KEEPER, synchronous_commit="remote_apply")


def test_receiver_in_the_primarys_site_does_not_replace_one_in_another():
    nodes = {f"pg{n}": {"host": f"192.0.2.1{n}", "site": s} for n, s in enumerate("abab", 1)}
    cluster = strict(nodes=nodes, keeper={}, synchronous_from="other_site")
    standbys = [{"name": name, "address": nodes[name]["host"]} for name in ("pg2", "pg3")]
    with pytest.raises(SetupError, match="too few other receivers are streaming"):
        remove(cluster, KEEPER, site="a", standbys=standbys)
    remove(cluster, KEEPER, site="c", standbys=standbys)


def test_last_standby_of_a_strict_cluster_is_removed_only_with_a_streaming_keeper():
    with pytest.raises(SetupError, match=r"wait for ever without pg2.\n.*setup --keeper"):
        remove(strict())
    with pytest.raises(SetupError, match="too few other receivers are streaming"):
        remove(strict(keeper={}))
    remove(strict(keeper={}), KEEPER)
    remove(strict(keeper={}), address="192.0.2.99")
    remove(strict(synchronous="managed"))


def test_streaming_keeper_counts_while_the_daemon_is_paused():
    primary, _ = pair({"synchronous": f"ANY 1 (pg2, {KEEPER})", "keepers": [KEEPER]})
    refuse_if_commits_would_hang(primary, "pg2", ["pg2"], ["192.0.2.12"])
