"""A cluster comes back by itself, however its hosts are rebooted one after another or together."""

from __future__ import annotations

import itertools
import time

import pytest

from tests.lab.harness.booted_cluster import FailoverdSite
from tests.lab.harness.powered import Shutdown
from tests.lab.unattended.scenarios import measure
from tests.lab.unattended.shutdowns import (
    assert_handed_over,
    assert_recovers,
    incidents,
    wait_until_booted,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]
with_and_without_keeper = pytest.mark.parametrize(
    "keeper", [False, True], ids=["asynchronous", "keeper"]
)

OFFSETS_S = (0, 0.4, 0, 1, 2.5, 0.2)
"""The time between two hosts' shutdowns, for each of the six orders."""


@pytest.mark.parametrize(
    "layout", [{}, {"keeper": True}, {"standbys": 2}], ids=["pair", "keeper", "two_standbys"]
)
def test_every_host_is_rebooted_in_turn_without_a_command(lab, layout):
    """Like a patching tool, go on to the next host as soon as the last one has booted."""
    site = FailoverdSite.build(lab, **layout)
    for hosts in (site.hosts, site.hosts[::-1]):
        since = time.time()
        for host in hosts:
            site.reboot(host, Shutdown.SCHEDULED_NOW)
            wait_until_booted(site, host)
        assert_recovers(site)
        print([host.name for host in hosts], measure(site, since))  # noqa: T201
        assert not site.status()["cooldown_remaining_s"]


@with_and_without_keeper
def test_new_primary_is_shut_down_before_the_old_one_has_rejoined(lab, keeper):
    site = FailoverdSite.build(lab, keeper=keeper)
    for moment in ("off", "booting", "rejoining"):
        old, (new,), since = site.primary, site.standbys, time.time()
        site.shut_down(old)
        assert_handed_over(site, old, since)
        if moment != "off":
            site.power_on(old)
        if moment == "rejoining":
            site.wait(
                lambda old=old: site.status()["nodes"][old.name]["job"] != "quarantined",
                "the rejoin has begun",
            )
        site.shut_down(new)
        site.power_on(old)
        time.sleep(10)  # The old primary is alone for long enough to be a temptation.
        site.power_on(new)
        assert_recovers(site)
        print(moment, measure(site, since))  # noqa: T201


@with_and_without_keeper
def test_all_hosts_are_shut_down_together_in_any_order(lab, keeper):
    site = FailoverdSite.build(lab, keeper=keeper)
    orders = itertools.permutations(("primary", "standby", "monitor"))
    for number, (order, offset_s) in enumerate(zip(orders, OFFSETS_S, strict=True)):
        roles = {"primary": site.primary, "standby": site.standbys[0], "monitor": site.monitor}
        hosts = [roles[role] for role in order]
        print(order, offset_s, end=": ")  # noqa: T201
        known = len(incidents(site))
        for host in hosts:
            site.begin_shutdown(host)
            time.sleep(offset_s)
        site.finish_shutdown(*hosts)
        booted_at = time.time()
        for host in hosts[::-1] if number % 2 else hosts:
            site.power_on(host)
            time.sleep(offset_s)
        assert_recovers(site)
        print(f"protected after {time.time() - booted_at:.1f} s")  # noqa: T201
        assert len(incidents(site)) > known, "the history does not show the outage"


def test_primary_that_is_lost_during_a_reboot_is_replaced_although_a_third_host_is_off(lab):
    site = FailoverdSite.build(lab, standbys=2, keeper=True)
    primary, (rebooted, off) = site.primary, site.standbys

    def named() -> str:
        return primary.sql("show synchronous_standby_names")

    site.shut_down(off)
    site.wait(lambda: off.name not in named(), "commits do not wait for the host that is off")
    site.shut_down(rebooted)
    site.assert_holds(lambda: off.name not in named(), 8, "it is not named again")
    site.power_off(primary)
    site.power_on(rebooted)
    site.wait(lambda: site.primary is rebooted, "the rebooted standby takes over")
    site.assert_nothing_lost()
    site.assert_never_two_primaries()


def test_standby_that_boots_as_its_primary_is_lost_takes_over_without_a_refusal(lab):
    site = FailoverdSite.build(lab)
    primary, (standby,) = site.primary, site.standbys
    site.power_off(site.monitor, primary, standby)
    site.power_on(standby)
    site.wait(lambda: standby.sql("select 1") == "1", "the standby has started")
    site.power_on(site.monitor)
    site.wait(lambda: site.primary is standby, "the standby takes over")
    assert "refused" not in [incident["outcome"] for incident in incidents(site)]


def test_standby_that_is_shut_down_just_after_its_primary_has_every_commit(lab):
    site = FailoverdSite.build(lab)
    site.reconfigure({"failover": {"mode": "manual"}})
    site.wait(lambda: site.status()["mode"] == "manual", "the mode is manual")
    primary, standby = site.primary, site.standbys[0]
    for host in (primary, standby):
        site.begin_shutdown(host)
    site.finish_shutdown(primary, standby)
    site.power_on(standby)
    wait_until_booted(site, standby)
    site.wait(lambda: standby.sql("select 1") == "1", "the standby has started")
    assert not site.application.lost_on(standby)
