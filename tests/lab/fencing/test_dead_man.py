"""The conditions under which the dead-man switch on a primary's host fires, or does not fire."""

import signal
import time

import pytest

from failoverd.core.facts.dead_man import EXPIRY_MARGIN_S, WITNESS_GRANT_S
from tests.lab.harness.clients.dead_man import GRANT_S, DeadMan, is_down, is_up, uptime_s
from tests.lab.harness.hosts.host import signal_all
from tests.lab.harness.operators.rolling_restart import gaps
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

WATCHER_SESSION = "from pg_stat_activity where starts_with(application_name, 'failoverd_wa')"


@pytest.fixture
def pair(lab):
    return lab.pair(synchronous=False)


@pytest.fixture
def dead_man(lab, pair):
    return DeadMan(lab, pair[0])


def test_isolated_primary_commits_nothing_after_its_lease_and_starts_as_a_standby(
    lab, pair, dead_man
):
    host, _ = pair
    ledger = lab.start_local_ledger(host)
    dead_man.arm()
    with dead_man.renewing():
        lab.link_down(host)
        dead_man.wait_until_past(dead_man.renewed_s + GRANT_S)
    dead_man.wait_until_fired()
    expiry_s = dead_man.renewed_s + GRANT_S
    dead_man.wait_until_past(expiry_s + EXPIRY_MARGIN_S + 0.5)  # The client keeps trying.
    last_commit_s = ledger.commits[-1].at - time.time() + uptime_s()
    assert expiry_s - 1 < last_commit_s < expiry_s + EXPIRY_MARGIN_S
    assert gaps(ledger) == 0, "the client committed again after an error"
    assert dead_man.call("status").fields["dead_man"] == "fired"

    wait_until((host.data / "standby.signal").exists, 10, "the guard is written")
    host.start()  # This host has no start gate.
    dead_man.wait_until_past(uptime_s() + 1)
    assert host.in_recovery


def test_switch_fires_within_proof_delay_after_witness_is_frozen(pair, dead_man):
    host, standby = pair
    dead_man.arm()
    dead_man.wait_until_past(dead_man.renewed_s + GRANT_S + 1)
    assert is_up(host)
    standby.sql("alter system set primary_slot_name = 'failoverd_frozen_8'")
    standby.sql("select pg_reload_conf()")
    frozen_s = uptime_s()
    assert dead_man.wait_until_fired() < frozen_s + WITNESS_GRANT_S + EXPIRY_MARGIN_S


def test_disarmed_switch_does_not_fire(lab, pair, dead_man):
    host, _ = pair
    dead_man.arm()
    lab.link_down(host)
    assert dead_man.disarm().verdict == "disarmed"
    dead_man.wait_until_past(dead_man.renewed_s + GRANT_S + 1)
    assert (dead_man.disarm().verdict, dead_man.renew().verdict) == ("disarmed", "not_armed")
    assert is_up(host)


def test_switch_survives_the_end_of_its_ssh_session(lab, pair, dead_man):
    host, standby = pair
    DeadMan(lab, host, ssh=True).arm()
    first = dead_man.watcher().pid
    for number in (signal.SIGHUP, signal.SIGINT):
        dead_man.signal(number)
    signal_all(host, "sshd", signal.SIGKILL)
    wait_until(lambda: not host.processes("sshd"), 20, "no sshd is left")
    assert dead_man.watcher().pid == first
    lab.part(host, standby)
    dead_man.wait_until_fired()


def test_terminated_watcher_releases_the_lease_first(pair, dead_man):
    _, standby = pair
    dead_man.arm(ttl_s=30)
    markers = "select count(*) from pg_replication_slots where slot_name ~ '^failoverd_armed_'"
    assert standby.sql(markers) == "1"
    dead_man.signal(signal.SIGTERM)
    wait_until(lambda: dead_man.watcher() is None, 20, "the watcher has exited")
    assert (dead_man.status().verdict, standby.sql(markers)) == ("disarmed", "0")


@pytest.mark.parametrize("is_isolated", [False, True])
def test_watcher_that_was_suspended_beyond_its_lease_asks_once_more(
    lab, pair, dead_man, is_isolated
):
    host, _ = pair
    dead_man.arm()
    dead_man.signal(signal.SIGSTOP)
    if is_isolated:
        lab.link_down(host)
    assert dead_man.renew().verdict == "not_watching"
    dead_man.wait_until_past(dead_man.renewed_s + GRANT_S + 1)
    dead_man.signal(signal.SIGCONT)
    woken_s = uptime_s()
    if is_isolated:
        assert dead_man.wait_until_fired() < woken_s + 3
    else:
        dead_man.wait_until_past(woken_s + 3)
        assert (is_up(host), dead_man.status().verdict) == (True, "armed")


def test_delayed_renewals_do_not_postpone_firing(lab, pair, dead_man):
    host, _ = pair
    dead_man.arm()
    lab.link_down(host)
    sent_s = dead_man.renewed_s
    while not is_down(host):
        assert uptime_s() < sent_s + GRANT_S + WITNESS_GRANT_S + EXPIRY_MARGIN_S
        dead_man.renew(age_s=uptime_s() - sent_s)
    assert dead_man.renew(expires="1").verdict == "expired"
    assert dead_man.renew(boot_id="00000000-0000-0000-0000-000000000000").verdict == "expired"


def test_stale_epoch_cannot_arm_renew_or_disarm(pair, dead_man):
    dead_man.arm(ttl_s=30, epoch="8")
    for answer in (dead_man.try_to_arm(epoch="7"), dead_man.renew(), dead_man.disarm()):
        assert (answer.exit_status, answer.verdict) == (14, "stale_epoch")
    assert dead_man.renew(epoch="8").verdict == "renewed"
    dead_man.arm(ttl_s=30, epoch="9")
    assert dead_man.renew(epoch="8").verdict == "stale_epoch"


def test_watcher_recovers_from_the_loss_of_its_session_its_directory_and_its_process(
    pair, dead_man
):
    host, standby = pair
    dead_man.arm(ttl_s=30)
    first = host.sql(f"select pid {WATCHER_SESSION}")
    host.sql(f"select pg_terminate_backend({first})")
    host.wait_for_sql(f"select count(*) {WATCHER_SESSION} and pid <> {first}", "1")

    host.run(["sh", "-c", "rm -r /dev/shm/failoverd-lease.*"])
    wait_until(lambda: dead_man.renew().verdict == "renewed", 20, "the directory is back")

    dead_man.signal(signal.SIGKILL)
    host.wait_for_sql(f"select count(*) {WATCHER_SESSION}", "0")
    assert dead_man.renew().verdict == "not_watching"
    assert dead_man.try_to_arm(ttl_s=30).verdict == "armed"
    assert dead_man.renew().verdict == "renewed"

    refused = DeadMan(dead_man.lab, standby).try_to_arm()
    assert (refused.exit_status, refused.verdict) == (11, "not_armed")


def test_switch_kills_hung_server_on_a_read_only_disk(lab, pair, dead_man):
    host, _ = pair
    dead_man.arm()
    lab.link_down(host)  # While it reaches its witness, the watcher may release the lease.
    host.sigstop_all()
    host.data.chmod(0o500)
    dead_man.wait_until_fired()
