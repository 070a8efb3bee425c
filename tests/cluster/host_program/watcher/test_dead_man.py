"""The primary's lease and its watcher, with real servers (rule 21)."""

import asyncio
import contextlib
import fcntl
import os
import signal
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.dead_man import Arming, Phase
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.values import Epoch
from failoverd.core.state.effects import ArmDeadMan, Fence, StopMode
from failoverd.demo import postgres
from failoverd.effects import dead_man, lease_session
from failoverd.effects.attempt import Attempt
from failoverd.effects.dead_man_proof import dead_man_expired
from failoverd.keeper import lease
from failoverd.keeper.connection import connect
from failoverd.keeper.control import Order
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.keeper import running_keeper, source_of
from tests.cluster.harness.lease import (
    DAEMON_ROLE,
    EPOCH,
    GRANT_CS,
    LIMIT_S,
    gated_primary,
    markers,
    renew_over_sql,
    session_of,
    uptime_cs,
)
from tests.cluster.harness.servers import host_client, wait_until
from tests.support.builders import PG1, PG2, streaming
from tests.support.waiting import until

pytestmark = pytest.mark.long

VIEWS = "select count(*) from pg_class where relname like 'failoverd\\_armed\\_%';"


@pytest.fixture(params=servers.each_major())
async def pair(request, installations, work_dir, running):
    """Provide a gated primary and its standby, of each installed major version."""
    installation = installations(request.param)
    primary = running(servers.start_primary(installation, work_dir))
    standby = running(servers.start_standby(installation, work_dir, primary))
    async with gated_primary(primary) as gated:
        yield gated, standby


async def test_witness_gets_the_marker_and_the_daemon_renews_and_releases_over_sql(pair):
    gated, standby = pair
    answer = await gated.arm(standby, ttl="1000")
    name = answer.field("arming")
    assert "dead_man_watch" not in answer.run.command
    assert int(answer.field("armed_postmaster_pid")) == postgres.postmaster_pid(gated.server)
    assert (answer.fields["witness"], markers(standby)) == (("pg2",), [name])
    assert postgres.sql(standby, "select restart_lsn is null from pg_replication_slots;") == "t"
    async with session_of(gated.server, DAEMON_ROLE) as session:
        report = await renew_over_sql(session)
        assert report.name == name
        assert report.uptime_cs <= uptime_cs()
        await until(lambda: gated.watcher().renewed == report.uptime_cs, "the lease is renewed")
        assert gated.watcher().deadline == report.uptime_cs + 1200
        await lease_session.request_release(session, EPOCH, report, LIMIT_S)
        gated.wait_for_phase("released")
    wait_until(lambda: markers(standby) == [], "the marker is dropped")
    assert await gated.switch_state() == "disarmed"


@pytest.mark.campaign
async def test_other_role_and_older_epoch_can_neither_renew_nor_release(gated, standby):
    name = (await gated.arm(standby)).field("arming")
    renewed = gated.watcher().renewed
    async with (
        session_of(gated.server, "application") as other,
        session_of(gated.server, DAEMON_ROLE) as daemon,
    ):
        report = await renew_over_sql(other)
        await renew_over_sql(daemon, Epoch(EPOCH - 1))
        gated.wait_for_beat(uptime_cs() + 200)
        await lease_session.request_release(other, EPOCH, report, LIMIT_S)
        await lease_session.request_release(daemon, Epoch(EPOCH - 1), report, LIMIT_S)
        gated.wait_for_beat(uptime_cs() + 200)
        assert (gated.watcher().phase, gated.watcher().renewed) == ("armed", renewed)
        await other.run("set application_name = 'failoverd_watcher forged 1'", timeout_s=LIMIT_S)
        assert (await lease_session.read_watcher(daemon, LIMIT_S))[1].name == name


@pytest.mark.campaign
async def test_keeper_extends_only_its_own_lease_while_no_daemon_runs(gated, standby, work_dir):
    primary = gated.server
    name = (await gated.arm(standby, ttl="3000")).field("arming")
    armed = gated.watcher()
    postgres.sql(primary, f"create role {DAEMON_ROLE} login in role pg_monitor;")
    login = source_of(primary, user=DAEMON_ROLE, database="postgres")
    order = Order("", 0, str(work_dir), lease=name)
    async with running_keeper(work_dir / "wal", work_dir) as keeper:
        await keeper.follow(primary)
        with (
            contextlib.closing(connect(login, "unchanged", lease._wait, {})) as session,
            (work_dir / "lock").open("w") as daemon,
        ):

            def extends(order):
                lease.extend_lease(session, order)
                return session.row("show application_name", 1) != ("unchanged",)

            assert not extends(order), "the keeper acknowledges no commits"
            postgres.sql(primary, "alter system set synchronous_standby_names = 'ANY 1 (*)'")
            postgres.sql(primary, "select pg_reload_conf()")
            wait_until(lambda: session.row(lease.READ_LEASE, 3)[2] == "t", "the keeper is named")
            assert not extends(replace(order, lease="another"))
            fcntl.flock(daemon, fcntl.LOCK_EX)
            assert not extends(order), "a daemon has locked the journal"
            fcntl.flock(daemon, fcntl.LOCK_UN)
            session.row(f"set application_name = 'failoverd_retains another {uptime_cs()}'", 0)
            gated.wait_for_beat(uptime_cs() + 200)
            assert gated.watcher().deadline == armed.deadline

            lease.extend_lease(session, order)
            latest = uptime_cs() + 3200
            wait_until(lambda: gated.watcher().deadline > armed.deadline, "the lease is extended")
            assert gated.watcher().deadline <= latest
            assert gated.watcher().renewed == armed.renewed


@pytest.mark.campaign
async def test_renewal_over_ssh_counts_from_its_timestamp(gated, standby):
    await gated.arm(standby, ttl="1000")
    sent = uptime_cs()
    for timestamp in (sent + 100_000, sent):  # A time that the host has not reached is ignored.
        assert (await gated.host.act("dead_man_renew", sent=str(timestamp))).done
    wait_until(lambda: gated.watcher().renewed == sent, "the lease is renewed")
    assert gated.watcher().deadline == sent + 1200
    for verb in ("dead_man_renew", "dead_man_disarm"):
        stale = await gated.host.act(verb, sent=str(uptime_cs()), epoch="6")
        assert stale.field("verdict") == "stale_epoch"
    assert (await gated.host.act("dead_man_disarm")).done
    assert (await gated.host.act("dead_man_renew", sent=str(sent))).field("verdict") == "not_armed"


@pytest.mark.campaign
async def test_lease_that_is_ended_early_ignores_earlier_grants(gated, standby):
    name = (await gated.arm(standby, ttl="3000")).field("arming")
    before = uptime_cs()
    gated.wait_for_beat(before)
    renewed = gated.send_renewal()
    wait_until(lambda: gated.watcher().renewed == renewed, "the lease is renewed")
    for outdated in ({"sent": str(before)}, {"arming": "other"}, {"epoch": "6"}):
        arguments = {"arming": name, "sent": str(uptime_cs()), **outdated}
        assert not (await gated.host.act("dead_man_expire", **arguments)).done
        assert gated.watcher().phase == "armed"

    assert (await host_client(standby).act("freeze")).done
    sent = uptime_cs()
    assert (await gated.host.act("dead_man_expire", arming=name, sent=str(sent))).done
    gated.wait_until_down()
    gated.send_event(f"renews {EPOCH} {sent}")
    gated.send_event(f"vouched {name} {sent} pg2 0")
    gated.wait_for_beat(uptime_cs() + 50)
    assert (gated.watcher().phase, markers(standby)) == ("expired", [name])


def _titled(server, word):
    for pid in postgres.processes(server):
        with contextlib.suppress(OSError):
            if word in Path(f"/proc/{pid}/cmdline").read_text():
                return pid
    return None


@pytest.mark.campaign
async def test_expiry_stops_a_crash_recovery_that_began_before_the_guard(gated, standby):
    server = gated.server
    postgres.sql(server, "create table to_replay as select generate_series(1, 2000000);")
    name = (await gated.arm(standby, ttl="3000")).field("arming")
    os.kill(_titled(server, "background writer"), signal.SIGKILL)
    wait_until(lambda: "redo starts" in server.log.read_text(), "the recovery begins")
    os.kill(_titled(server, "startup"), signal.SIGSTOP)
    assert (await gated.host.act("guard")).done
    assert (await host_client(standby).act("freeze")).done
    assert (await gated.host.act("dead_man_expire", arming=name, sent=str(uptime_cs()))).done
    gated.wait_until_down()


@pytest.mark.sampled(2)
async def test_witness_keeps_the_primary_running_until_it_is_frozen(pair):
    gated, standby = pair
    gated.restart_through_gate()
    postmaster = postgres.postmaster_pid(gated.server)
    name = (await gated.arm(standby)).field("arming")
    gated.wait_for_beat(gated.watcher().renewed + GRANT_CS + 100)
    assert gated.watcher().phase == "armed"
    assert postgres.postmaster_pid(gated.server) == postmaster
    assert (await host_client(standby).act("freeze")).done
    frozen_at = uptime_cs()
    gated.wait_until_down()
    gated.wait_for_phase("expired")  # The watcher kills before it writes its state.
    assert gated.watcher().deadline <= frozen_at + 300
    assert (await gated.switch_state(), markers(standby)) == ("fired", [name])
    assert not (gated.server.data_dir / "standby.signal").exists()
    assert not (gated.server.data_dir / "failoverd.guard").exists()


@pytest.mark.campaign
async def test_witness_vouches_although_its_login_takes_longer_than_a_grant(gated, standby):
    gated.restart_through_gate()
    postmaster = postgres.postmaster_pid(gated.server)
    await gated.arm(standby, ttl="600")
    postgres.sql(standby, "alter system set pre_auth_delay = 3; select pg_reload_conf();")
    gated.wait_for_beat(gated.watcher().renewed + 1100)
    assert gated.watcher().phase == "armed"
    assert postgres.postmaster_pid(gated.server) == postmaster


@pytest.mark.campaign
async def test_witness_vouches_in_an_open_session_until_it_is_frozen(gated, standby):
    gated.restart_through_gate()
    postmaster = postgres.postmaster_pid(gated.server)
    await gated.arm(standby)
    gated.wait_for_beat(gated.watcher().renewed + GRANT_CS)
    os.kill(postgres.postmaster_pid(standby), signal.SIGSTOP)  # No login can succeed.
    try:
        gated.wait_for_beat(uptime_cs() + 500)
    finally:
        os.kill(postgres.postmaster_pid(standby), signal.SIGCONT)
    assert (gated.watcher().phase, postgres.postmaster_pid(gated.server)) == ("armed", postmaster)
    postgres.sql(
        standby,
        "alter system set primary_slot_name = 'failoverd_frozen_1'; select pg_reload_conf();",
    )
    gated.wait_until_down()


@pytest.mark.campaign
async def test_primary_that_the_switch_stopped_starts_when_its_peer_returns(gated, standby):
    gated.restart_through_gate()
    await gated.arm(standby)
    postgres.stop(standby)
    gated.wait_until_down()
    servers.start(standby)
    gated.wait_until_writable()
    gated.wait_for_beat(uptime_cs() + 500)
    assert await gated.switch_state() != "fired"


async def test_witness_does_not_revive_an_expired_lease(gated, standby, installation, work_dir):
    gated.restart_through_gate()
    absent = installation.server("pg3", work_dir)
    answer = await gated.arm(standby, absent)
    assert answer.fields["witness"] == ("pg2",)
    assert answer.field("refused").startswith("pg3 does not answer")
    postgres.stop(standby)
    gated.wait_until_down()
    deadline = gated.watcher().deadline
    servers.start(standby)
    with contextlib.suppress(postgres.PostgresFailed):
        servers.start(gated.server)  # This bypasses the gate.
    gated.wait_for_beat(uptime_cs() + 200)
    gated.wait_until_down()
    assert (gated.watcher().phase, gated.watcher().deadline) == ("expired", deadline)


@pytest.mark.campaign
async def test_lease_without_renewals_is_released_after_its_marker_is_dropped(gated, standby):
    postmaster = postgres.postmaster_pid(gated.server)
    await gated.arm(standby, hold="400")
    gated.wait_for_phase("released")
    assert markers(standby) == []
    postgres.stop(standby)
    gated.wait_for_beat(gated.watcher().deadline)
    assert postgres.postmaster_pid(gated.server) == postmaster


@pytest.mark.campaign
@pytest.mark.parametrize("by", ["event", "successor"])
async def test_lease_that_is_loaded_before_its_first_renewal_is_kept(gated, standby, by):
    """A concurrent `record`, or a new watcher, reads the lease while `arm` is still syncing it."""
    first = (await gated.arm(standby, hold="2000")).field("arming")
    (armed,) = (gated.server.directory / "host-state/lease").rglob("armed")
    second = armed.with_name("armed.second")
    second.write_text(armed.read_text().replace(first, "second"))
    armed.unlink()
    armed.symlink_to(second.name)
    if by == "event":
        gated.send_event("load 0")
    with gated.watcher_as_unit() if by == "successor" else contextlib.nullcontext():
        wait_until(lambda: gated.watcher().renewed == 0, "the watcher has the second lease")
        gated.wait_for_beat(uptime_cs() + 200)
        assert gated.watcher().phase == "armed"


async def test_arming_waits_for_a_watcher_state_that_cannot_be_read_at_once(gated, standby):
    await gated.start_watcher()
    watcher, witness = gated.watcher().pid, postgres.postmaster_pid(standby)
    os.kill(witness, signal.SIGSTOP)
    arming = asyncio.create_task(gated.request_arming(standby, ttl="1000"))
    await until(lambda: is_asked(standby), "the request has got past the watcher")
    os.kill(watcher, signal.SIGSTOP)
    gated.blank_watcher_state()
    os.kill(witness, signal.SIGCONT)
    await until(lambda: markers(standby), "the request has its witness")
    await asyncio.wait([arming], timeout=0.3)
    os.kill(watcher, signal.SIGCONT)
    gated.send_event("tick")
    assert (await arming).done


def is_asked(standby):
    sockets = Path("/proc/net/tcp").read_text().splitlines()
    return any(row.split()[2:4] == [f"0100007F:{standby.port:04X}", "01"] for row in sockets)


def commit_until_released(gated):
    def is_released():
        postgres.sql(gated.server, "select pg_logical_emit_message(true, '', '');")
        return gated.watcher().phase == "released"

    wait_until(is_released, "the lease is released", timeout_s=40)


@pytest.mark.campaign
async def test_lease_is_released_if_its_witness_lags_while_the_daemon_is_away(gated, standby):
    postmaster = postgres.postmaster_pid(gated.server)
    await gated.arm(standby)
    receiver = postgres.sql(standby, "select pid from pg_stat_wal_receiver;")
    os.kill(int(receiver), signal.SIGSTOP)
    postgres.sql(gated.server, "create table unseen as select 1;")
    gated.wait_for_beat(uptime_cs() + GRANT_CS + 100)
    assert gated.watcher().phase == "armed", "time without a commit adds nothing to the loss"
    commit_until_released(gated)
    assert (postgres.postmaster_pid(gated.server), markers(standby)) == (postmaster, [])


@pytest.mark.campaign
async def test_lease_is_kept_if_its_witness_lacks_only_commits_that_still_wait(gated, standby):
    waits = "alter system set synchronous_standby_names = '*'; select pg_reload_conf();"
    postgres.sql(gated.server, waits)
    await gated.arm(standby)
    os.kill(int(postgres.sql(standby, "select pid from pg_stat_wal_receiver;")), signal.SIGSTOP)
    postgres.sql(gated.server, "select pg_logical_emit_message(false, '', ''), pg_switch_wal();")
    gated.wait_for_beat(uptime_cs() + GRANT_CS + 100)
    assert gated.watcher().phase == "armed"
    postgres.sql(gated.server, waits.replace("*", ""))
    commit_until_released(gated)


@pytest.mark.campaign
async def test_lease_is_kept_while_the_daemon_asks_for_that_through_the_witness(gated, standby):
    name, host = (await gated.arm(standby, hold="600")).field("arming"), host_client(standby)
    identity = {"system_identifier": (await host.facts()).system_identifier}
    while gated.watcher().beat < gated.watcher().renewed + 900:
        assert (await host.call("dead_man_hold", arming=name, **identity)).done
        assert gated.watcher().phase == "armed"
        gated.wait_for_beat(uptime_cs())
    gated.wait_for_phase("released")
    assert (await host.call("dead_man_hold", arming=name, **identity)).done
    assert markers(standby) == []


async def test_arming_again_replaces_the_outdated_marker(gated, standby):
    first = await gated.arm(standby)
    second = await gated.arm(standby, slots=f"failoverd_armed_{first.field('arming')}")
    assert markers(standby) == [second.field("arming")]
    assert second.field("watcher_pid") == first.field("watcher_pid")


async def test_arming_that_took_too_long_releases_the_lease_it_has_unmarked(gated, standby):
    marker = f"failoverd_armed_{(await gated.arm(standby)).field('arming')}"
    late = await gated.request_arming(standby, slots=marker, sent="1")
    assert "took too long" in late.field("reason")
    assert await gated.switch_state() == "disarmed"


@pytest.mark.campaign
async def test_request_that_outlasts_the_ttl_arms_unless_a_later_one_has_disarmed(gated, standby):
    assert (await gated.try_to_arm(standby, sent="1")).done
    assert (await gated.host.act("dead_man_disarm")).done
    overtaken = await gated.try_to_arm(standby, sent="1")
    assert "a later request has disarmed" in overtaken.field("reason")
    assert await gated.switch_state() == "disarmed"
    await gated.arm(standby)


async def test_frozen_or_promoted_standby_is_refused_as_a_witness(gated, standby):
    assert (await host_client(standby).act("freeze")).done
    frozen = await gated.try_to_arm(standby)
    assert (frozen.done, frozen.field("refused")) == (False, "pg2 is disconnected for a failover")
    postgres.sql(standby, "select pg_promote();")
    promoted = await gated.try_to_arm(standby)
    assert (promoted.done, promoted.field("refused")) == (False, "pg2 is a primary")
    assert (await gated.switch_state(), markers(standby)) == ("disarmed", [])


async def test_switch_verbs_refuse_expired_or_invalid_requests(gated):
    more = {"sent": "1", "ttl": "100", "hold": "400", "witnesses": "pg2"}
    for verb in ("dead_man_arm", "dead_man_renew", "dead_man_disarm"):
        late = await gated.host.act(verb, **more, expires="1")
        assert (late.exit_status, late.field("verdict")) == (15, "expired")
        booted = await gated.host.act(verb, **more, boot_id="00000000-0000-0000-0000-000000000000")
        assert booted.exit_status == 15
    wrong = await gated.host.act("dead_man_arm", **more, system_identifier="1234567890123456789")
    assert (wrong.exit_status, wrong.field("verdict")) == (10, "wrong_cluster")
    no_witness = await gated.host.act("dead_man_arm", **{**more, "witnesses": ""})
    assert no_witness.field("verdict") == "not_armed"
    assert await gated.switch_state() == "disarmed"


@pytest.mark.campaign
async def test_watcher_recreates_its_removed_state_and_can_still_be_disarmed(gated, standby):
    await gated.arm(standby)
    pid = gated.watcher().pid
    gated.remove_run_directory()
    gated.wait_for_phase("armed")
    assert (await gated.host.act("dead_man_disarm")).done
    assert (gated.watcher().pid, gated.watcher().phase) == (pid, "released")


@pytest.mark.campaign
async def test_switch_is_not_called_disarmed_while_its_state_is_missing(gated, standby):
    await gated.arm(standby, ttl="3000")
    pid = gated.watcher().pid
    os.kill(pid, signal.SIGSTOP)
    gated.remove_run_directory()
    assert (await gated.host.act("dead_man_disarm")).field("verdict") == "not_disarmed"

    disarming = asyncio.create_task(gated.host.act("dead_man_disarm"))
    await asyncio.wait([disarming], timeout=0.5)
    os.kill(pid, signal.SIGCONT)
    assert (await disarming).done
    assert gated.watcher().phase == "released"


@pytest.mark.campaign
async def test_switch_is_not_marked_while_the_gate_is_open(gated, standby):
    gated.restart_through_gate()
    await gated.host.act("gate", mode="open")
    assert (await gated.arm(standby)).field("marked") == ""
    assert postgres.sql(gated.server, VIEWS) == "0"


@pytest.mark.campaign
async def test_killed_watcher_takes_its_view_off_the_standby_and_refuses_renewals(gated, standby):
    gated.restart_through_gate()
    answer = await gated.arm(standby)
    assert (answer.field("marked"), answer.field("supervised")) == ("1", "")
    wait_until(lambda: postgres.sql(standby, VIEWS) == "1", "the view is replicated")
    os.kill(int(answer.field("watcher_pid")), signal.SIGKILL)
    wait_until(lambda: postgres.sql(standby, VIEWS) == "0", "the view is dropped")
    renewal = await gated.host.act("dead_man_renew", sent=str(uptime_cs()))
    assert renewal.field("verdict") == "not_watching"


@pytest.mark.campaign
async def test_frozen_standby_shows_the_view_of_a_primary_that_was_lost(gated, standby):
    gated.restart_through_gate()
    name, host = (await gated.arm(standby)).field("arming"), host_client(standby)
    wait_until(lambda: postgres.sql(standby, VIEWS) == "1", "the view is replicated")
    identity = {"system_identifier": (await host.facts()).system_identifier}
    assert (await host.call("dead_man_marker", arming=name, **identity)).field(
        "replayed"
    ) == "false"
    postgres.signal_all(gated.server, signal.SIGSTOP)
    postgres.kill(gated.server)
    assert (await host.act("freeze")).done
    waiting = "select wait_event from pg_stat_activity where backend_type = 'startup';"
    wait_until(lambda: "Retry" in postgres.sql(standby, waiting), "all WAL is replayed")
    for arming, marked in ((name, "1"), ("another", "0")):
        shown = await host.call("dead_man_marker", arming=arming, **identity)
        assert (shown.field("replayed"), shown.field("marked")) == ("true", marked)


async def test_override_releases_the_lease_and_drops_its_marker(gated, standby):
    await gated.arm(standby)
    postgres.stop(gated.server, "immediate")
    assert gated.gate.run("--override") == 0
    assert (gated.watcher().phase, markers(standby)) == ("released", [])
    postgres.stop(standby)
    subprocess.run([gated.gate.start_script], check=True)  # noqa: ASYNC221
    assert not servers.in_recovery(gated.server)


@pytest.mark.parametrize(
    "fence",
    [Fence(PG1, StopMode.FAST, EPOCH), Fence(PG1, StopMode.IMMEDIATE, EPOCH, is_forced=True)],
    ids=["expiry", "early expiry"],
)
async def test_daemon_arms_and_its_proof_ends_after_the_server_has_stopped(gated, standby, fence):
    context = replace(
        effect_context(gated.server, standby),
        view=ClusterView({PG2: streaming()(PG2, 0.0)}),
        boottime=clock.boottime,
    )
    witnesses = frozenset({PG2})
    await gated.start_watcher()
    armed = await dead_man.arm(ArmDeadMan(PG1, EPOCH, witnesses, 3.0, 1), context)
    assert (armed.witnesses, markers(standby)) == (witnesses, [armed.name])
    arming = Arming(PG1, witnesses, 3.0, EPOCH, Phase.ARMED, 1, name=armed.name, lease=True)
    arming = replace(arming, reading=armed.reading, supervised=True)
    assert (await host_client(standby).act("freeze")).done
    attempt = Attempt(replace(context, arming=arming), PG1, "no_proof", EPOCH)
    # The proof would leave a host that answers to the method `stop`, unless that has failed.
    attempt.runs.answered.add((PG1, "stop"))
    proof = await dead_man_expired(fence, attempt)
    assert (proof.kind, postgres.processes(gated.server)) == (ProofKind.DEAD_MAN_EXPIRED, ())
