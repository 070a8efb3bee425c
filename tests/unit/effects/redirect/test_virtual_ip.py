"""A virtual IP is on at most one host, and ends up on the new primary's."""

from dataclasses import replace

import pytest

from failoverd.config import redirect_section
from failoverd.core.facts.values import Epoch, TargetName
from failoverd.core.state.effects import Redirect
from failoverd.core.state.results import EffectFailed, Redirected
from failoverd.effects.redirect.redirect import anticipate, look_at, redirect
from failoverd.effects.redirect.virtual_ip import VirtualIp
from tests.support.builders import PG1, PG2, gone, streaming, view
from tests.support.fake_targets import HOSTS, WAY, FakeHost, led, world

VIP = VirtualIp(redirect_section.VirtualIp(address="192.0.2.100/24", interface="eth0"))


async def test_address_is_removed_from_old_host_before_it_is_added():
    hosts = {PG1: FakeHost(PG1, has=True), PG2: FakeHost(PG2)}
    result = await led(VIP, hosts)
    assert isinstance(result, Redirected)
    assert result.evidence.sentence == "way: 192.0.2.100/24 is on pg2"
    assert [mode for mode, _ in hosts[PG1].asked] == ["look", "remove", "look"]


async def test_address_is_not_added_if_old_host_keeps_it():
    hosts = {PG1: FakeHost(PG1, has=True, keeps=True), PG2: FakeHost(PG2)}
    result = await led(VIP, hosts)
    assert isinstance(result, EffectFailed)
    assert "could not remove the virtual IP from pg1: it is still here" in result.evidence.sentence
    assert not hosts[PG2].has


async def test_new_host_sends_arp_probe_only_if_old_host_is_unreachable():
    hosts = {PG1: FakeHost(PG1, has=True, answers=False), PG2: FakeHost(PG2)}
    await led(VIP, hosts)
    assert ("add", "yes") in hosts[PG2].asked
    hosts = {PG1: FakeHost(PG1), PG2: FakeHost(PG2)}
    await led(VIP, hosts)
    assert ("add", "no") in hosts[PG2].asked


async def test_lost_host_is_awaited_briefly_and_the_network_is_still_probed():
    hosts = {PG1: FakeHost(PG1, has=True, answers=False), PG2: FakeHost(PG2)}
    context = replace(world(VIP, hosts), presumed_lost=frozenset({PG1}))
    assert isinstance(await redirect(Redirect(PG2, WAY, Epoch(3), 1), context), Redirected)
    assert 0 < hosts[PG1].waited_s < 1
    assert ("add", "yes") in hosts[PG2].asked


@pytest.mark.parametrize(
    ("results", "age_s", "lost", "probes_again"),
    [
        (["yes"], 2, {PG1}, "no"),
        (["yes"], 3, {PG1}, "yes"),
        (["yes", ""], 0, {PG1}, "yes"),
        (["yes"], 0, set(), "yes"),
    ],
)
async def test_arp_probe_in_advance_counts_only_if_fresh_and_unanswered(
    results, age_s, lost, probes_again
):
    hosts = {PG1: FakeHost(PG1, answers=False), PG2: FakeHost(PG2)}
    context = replace(world(replace(VIP), hosts), view=view(gone(), streaming()))
    for hosts[PG2].unused in results:
        await anticipate(WAY, replace(context, monotonic=lambda: 100))
    later = replace(context, monotonic=lambda: 100 + age_s, presumed_lost=lost)
    await redirect(Redirect(PG2, WAY, Epoch(3), 1), later)
    assert hosts[PG2].asked[0] == ("look", "ahead")
    assert ("add", probes_again) in hosts[PG2].asked


async def test_address_on_two_hosts_does_not_count_as_redirected():
    report = await look_at(WAY, world(VIP, {n: FakeHost(n, has=True) for n in HOSTS}))
    assert report is not None
    assert not report.leads_to(PG2)


async def test_unannounced_address_does_not_count_as_redirected():
    hosts = {PG1: FakeHost(PG1), PG2: FakeHost(PG2, has=True, announced="no")}
    report = await look_at(WAY, world(VIP, hosts))
    assert report is not None
    assert not report.leads_to(PG2)
    assert isinstance(await led(VIP, hosts), Redirected)
    assert ("add", "no") in hosts[PG2].asked


async def test_old_primary_that_returns_with_an_unannounced_address_must_release_it():
    hosts = {PG1: FakeHost(PG1, has=True, announced="no"), PG2: FakeHost(PG2, has=True)}
    assert isinstance(await led(VIP, hosts), Redirected)
    assert (hosts[PG1].has, hosts[PG2].has) == (False, True)


VIP_OF_PG1 = replace(VIP, limited_to=frozenset({PG1}))


async def test_primary_that_was_relabelled_to_another_site_releases_the_address():
    hosts = {PG1: FakeHost(PG1), PG2: FakeHost(PG2, has=True)}
    report = await look_at(WAY, world(VIP_OF_PG1, hosts))
    assert report is not None
    assert not report.leads_to(PG2)
    assert isinstance(await led(VIP_OF_PG1, hosts), Redirected)
    assert not any(host.has for host in hosts.values())


async def test_unreachable_primary_in_another_site_does_not_affect_the_address():
    result = await led(VIP_OF_PG1, {PG1: FakeHost(PG1), PG2: FakeHost(PG2, answers=False)})
    assert result.evidence.sentence == "way: no change needed: 192.0.2.100/24 is on no host"


async def test_primary_keeps_an_address_that_its_own_site_uses_too():
    hosts = {PG1: FakeHost(PG1), PG2: FakeHost(PG2, has=True)}
    targets = {WAY: VIP_OF_PG1, TargetName("west"): replace(VIP, limited_to=frozenset({PG2}))}
    report = await look_at(WAY, replace(world(VIP_OF_PG1, hosts), targets=targets))
    assert report is not None
    assert report.leads_to(PG2)
