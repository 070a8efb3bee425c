"""The dead-man switch with a real standby, on every installed major version."""

import shutil
import time
from pathlib import Path

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.servers import host_client
from tests.support.waiting import in_vain

LIMIT_S = 60


@pytest.fixture(params=servers.each_major())
def pair(request, installations, work_dir, running):
    installation = installations(request.param)
    primary = running(servers.start_primary(installation, work_dir))
    return primary, running(servers.start_standby(installation, work_dir, primary))


async def arm(client, **more):
    facts = await client.facts()
    sent = str(int(facts.uptime_s * 100))
    standbys = "it's another\npg2"
    times = {"ttl": "100", "hold": "400"}
    answer = await client.act("dead_man_arm", sent=sent, standbys=standbys, **times, **more)
    assert answer.done, answer.run.output
    assert "dead_man_watch" not in answer.run.command
    assert int(answer.field("armed_postmaster_pid")) == facts.postmaster_pid
    return answer


async def final_verdict(client):
    """Wait until the watcher process exits and return its verdict."""
    deadline = time.monotonic() + LIMIT_S
    while (answer := await client.call("dead_man_status")).field("watching") == "yes":
        if time.monotonic() > deadline:
            raise in_vain(LIMIT_S, "it has ended", answer.run.output)
        assert answer.done
    return answer.field("verdict")


def remove_state(name):
    for folder in Path("/dev/shm").glob(f"failoverd-dead-man.*/{name}"):
        shutil.rmtree(folder)


@pytest.fixture
async def client(pair):
    """Provide a client for the primary's host, and remove the switch's state at teardown."""
    anonymous = host_client(pair[0])
    identifier = (await anonymous.facts()).system_identifier
    yield servers.HostClient(
        anonymous.host, {**anonymous.arguments, "system_identifier": identifier}
    )
    remove_state(f"{identifier}.{pair[0].port}")


@pytest.mark.long
async def test_switch_fires_only_if_the_standby_is_gone(pair, client):
    primary, standby = pair
    await arm(client)
    assert await final_verdict(client) == "disarmed"
    assert postgres.sql(primary, "select pg_is_in_recovery();") == "f"
    postgres.stop(standby)
    await arm(client)
    assert await final_verdict(client) == "fired"
    assert postgres.processes(primary) == ()
    assert (primary.data_dir / "standby.signal").exists()
    assert (primary.data_dir / "failoverd.guard").exists()


async def test_switch_verbs_refuse_expired_or_invalid_requests(client):
    for verb in ("dead_man_arm", "dead_man_renew", "dead_man_disarm"):
        more = {"sent": "1", "ttl": "100", "hold": "400", "standbys": "pg2"}
        late = await client.act(verb, **more, expires="1")
        assert (late.exit_status, late.field("verdict")) == (15, "expired")
        booted = await client.act(verb, **more, boot_id="00000000-0000-0000-0000-000000000000")
        assert booted.exit_status == 15
    wrong = await client.act("dead_man_arm", **more, system_identifier="1234567890123456789")
    assert (wrong.exit_status, wrong.field("verdict")) == (10, "wrong_cluster")
    no_standbys = await client.act("dead_man_arm", **{**more, "standbys": ""})
    assert no_standbys.exit_status == 16
    assert (await client.call("dead_man_status")).field("verdict") == "not_armed"


@pytest.mark.long
async def test_running_watcher_whose_state_directory_is_gone_is_not_reported_as_disarmed(
    pair, client
):
    await arm(client)
    remove_state(f"{client.arguments['system_identifier']}.{pair[0].port}")
    refused = await client.act("dead_man_disarm")
    assert (refused.exit_status, refused.field("verdict")) == (11, "not_disarmed")
    assert "lost its state directory" in refused.field("reason")
    assert (await client.call("dead_man_status")).field("verdict") == "lost"
    assert await final_verdict(client) == "not_armed"
    assert (await client.act("dead_man_disarm")).field("verdict") == "disarmed"
