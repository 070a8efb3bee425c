"""A daemon that is suspended during a failover does no harm if others finish it meanwhile."""

import re
import signal

import pytest

from tests.lab.harness.clusters.quick import QuickCluster, with_pg3
from tests.lab.harness.clusters.several_daemons import another
from tests.lab.harness.hosts.server import DATA_DIR

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

ONLY_ON_REQUEST = {"failures": 1000, "fast_path": False}
"""Detection settings under which the daemon fails over only on request."""


@pytest.mark.campaign
@pytest.mark.parametrize("step", ["fencing", "electing", "promoting"])
def test_resumed_daemon_follows_failover_finished_by_another_daemon(lab, step):
    """The suspended daemon would promote pg2 and the other one pg3. Only one may succeed."""

    nodes = {"pg2": {"priority": 200}}
    cluster = QuickCluster.build(
        lab, prepare=with_pg3, synchronous=False, rate=50, nodes=nodes, dead_man=False
    )
    pg3 = lab.servers[2]
    for server in lab.servers:  # The other daemon must not see this one, or it would only observe.
        server.sql("alter system set track_activities = off")
        server.reload()
    elsewhere = another(lab, 2)  # a second daemon on the same host would exit
    elsewhere.write_config(lab.servers, detection=ONLY_ON_REQUEST, nodes=nodes, dead_man=False)
    other = elsewhere.start_daemon()
    elsewhere.wait_until(
        lambda: elsewhere.status()["outlook"]["obstacles"] == [], 60, "the other is ready"
    )
    cluster.pg1.kill9_postmaster()
    cluster.stop_daemon_at(step, before="watching")

    hosts = (cluster.pg1, cluster.pg2, pg3)

    def writable() -> list[str]:
        return [host.name for host in hosts if host.postmaster and not host.in_recovery]

    command = ("failover", "--to", "pg3", "--yes", "--accept-loss", "1GB")
    elsewhere.failoverd(*command, check=False)
    # The other daemon notices the frozen standbys either before it starts or when it fails to
    # freeze them.
    refusals = (
        "by another failoverd",
        "another server accepts writes or may be taking over",
    )
    lab.monitor.wait_until(
        lambda: len(writable()) == 1 or any(text in other.log_text for text in refusals),
        60,
        "the other daemon finishes or refuses",
    )
    cluster.daemon.signal(signal.SIGCONT)

    def follows() -> bool:
        status = cluster.status()
        return status["state"] == "watching" and [status["primary"]] == writable()

    def awaits_confirmation() -> bool:
        return (
            re.search("another failoverd has .* acted on", cluster.status()["sentence"]) is not None
        )

    cluster.wait_until(
        lambda: follows() or awaits_confirmation(), 90, "the resumed daemon has noticed"
    )
    if not follows():
        # Each daemon sees that the other has changed the standbys, so neither promotes without an
        # operator's confirmation.
        assert writable() == []
        lab.monitor.failoverd(
            "confirm-fenced", "pg1", "--reason", "killed and guarded", "--yes", "--no-wait"
        )
        cluster.wait_until(follows, 90, "the resumed daemon monitors the only primary")
    assert other.exit_status is None
    if writable() != ["pg3"]:  # the application does not connect to pg3
        cluster.ledger.wait_for_node(writable()[0], 20)


@pytest.mark.campaign
def test_resumed_daemon_follows_failover_finished_by_operator(lab):
    """The suspended daemon would promote pg2, but an operator guards pg1 and promotes pg3."""

    nodes = {"pg2": {"priority": 200}}
    cluster = QuickCluster.build(lab, prepare=with_pg3, synchronous=False, rate=50, nodes=nodes)
    pg3 = lab.servers[2]
    cluster.pg1.kill9_postmaster()
    cluster.stop_daemon_at("fencing", before="promoting")
    cluster.pg1.run(["touch", f"{DATA_DIR}/standby.signal"], user="postgres")
    cluster.pg1.kill9_all()
    pg3.pg_ctl("promote", "-w")
    cluster.daemon.signal(signal.SIGCONT)

    def monitors_pg3():
        status = cluster.status()
        steps = " ".join(f"{step['command']} {step['detail']}" for step in status["next_steps"])
        if "failoverd adopt pg3" in steps:  # It may lack the last commits of pg1.
            lab.monitor.failoverd("adopt", "pg3", "--yes", "--no-wait", check=False)
        return (status["state"], status["primary"]) == ("watching", "pg3")

    cluster.wait_until(monitors_pg3, 60, "the resumed daemon monitors pg3")
    assert cluster.pg2.in_recovery
    assert cluster.pg1.postmaster is None
    assert "received promote request" not in cluster.pg2.server_log_text
