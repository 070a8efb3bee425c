"""The keys that refer to sites must agree with each other."""

import pytest

from failoverd.config.load import ConfigurationErrors, load
from failoverd.config.policy import to_policy
from tests.support.config_files import write

TEXT = """
clusters:
  main:
    nodes:
      pg1: {{host: 192.0.2.11, site: east}}
      pg2: {{host: 192.0.2.12, {site}}}
    replication: {{user: replicator}}
    {more}
"""
ADDRESS = "virtual_ip: {address: 192.0.2.100/24, interface: eth0}"
OTHER_SITE = "synchronous: strict\n    synchronous_from: other_site"


def loaded(tmp_path, site, more):
    return load(write(tmp_path, TEXT.format(site=site, more=more)), check_files=False)


@pytest.mark.parametrize(
    ("site", "more", "problem"),
    [
        ("", "", "this node has no site"),
        ("site: west", f"redirect: [{{site: wets, {ADDRESS}}}]", "write east or west"),
        ("site: west", OTHER_SITE.replace("strict", "unmanaged"), "write synchronous: managed"),
        ("site: east", OTHER_SITE, "too few standbys outside site east"),
        ("site: west", "synchronous: strict\n    keeper: {}", "site: in the daemon section"),
    ],
)
def test_contradiction_is_refused_with_its_fix(tmp_path, site, more, problem):
    with pytest.raises(ConfigurationErrors, match=problem):
        loaded(tmp_path, site, more)


def test_keeper_in_another_site_is_enough_for_other_site(tmp_path):
    more = f"{OTHER_SITE}\n    keeper: {{}}\n    redirect: [{{site: east, {ADDRESS}}}]"
    configuration = loaded(tmp_path, "site: east", f"{more}\ndaemon: {{site: north}}")
    policy = to_policy(configuration.clusters["main"], configuration.daemon)
    assert (policy.own_site, policy.leaves_site) == ("north", False)
    assert policy.targets["virtual_ip"].stays_in_site
