"""Conditions caused by the network, none of which is the primary's fault.

If the database hosts can still reach each other, or the primary's Unix socket responds over SSH,
the diagnosis is `partitioned`.
"""

from tests.lab.detection.again import Again, Pause
from tests.lab.detection.condition import Condition, nothing
from tests.lab.detection.names import BY_NAME, forget_names, known_by_name, lose_name_server
from tests.lab.detection.pooler import BEHIND_POOLER, install_pooler, kill_pooler, restart_pooler
from tests.lab.detection.slow_link import SlowLink
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import PORT, SOCKET_DIR

SSH = 22
FENCING = '"state": "fencing"'
MOVED_TO = 5433
ANY_BUT_HEALTHY = frozenset(
    {"partitioned", "unclear", "half_hung", "hung", "blind", "busy", "unwritable"}
)


def heal(cluster: QuickCluster) -> None:
    cluster.lab.heal()


# An idle cluster


def be_idle(cluster: QuickCluster, silent_s: float) -> None:
    """Cut the application off, and wait until the standby has received nothing for `silent_s`."""
    cluster.lab.part(cluster.lab.app, cluster.pg1)
    cluster.pg2.wait_for_sql(
        f"select clock_timestamp() - last_msg_receipt_time > interval '{silent_s} s'"
        " from pg_stat_wal_receiver",
        "t",
        timeout_s=30,
    )


def be_idle_and_cut_off(cluster: QuickCluster) -> None:
    be_idle(cluster, 3)
    cluster.lab.part(cluster.monitor, cluster.pg1)


# The port


def reject(answer: str, *ports: int):
    def begin(cluster: QuickCluster) -> None:
        for port in ports:
            cluster.lab.network.reject(cluster.monitor, cluster.pg1, port, answer)

    return begin


def drop_port_and_remove_socket(cluster: QuickCluster) -> None:
    """Block the TCP port and delete the Unix socket, as a cleanup job might."""
    cluster.pg1.run(["rm", f"{SOCKET_DIR}/.s.PGSQL.{PORT}"])
    cluster.lab.drop(cluster.monitor, cluster.pg1, PORT)


def drop_new_connections(cluster: QuickCluster) -> None:
    """Drop only new connections, as a stateful firewall does after its rule is removed."""
    cluster.lab.network.drop_new(cluster.monitor, cluster.pg1, PORT)


def refuse_ssh_everywhere(cluster: QuickCluster) -> None:
    for server in cluster.lab.servers:
        cluster.lab.network.reject(cluster.monitor, server, SSH)


def move_port(cluster: QuickCluster, port: int) -> None:
    cluster.pg1.configure({"port": str(port)})
    cluster.pg1.pg_ctl("restart", "-m", "fast", "-w", "-s")


# Sessions and packets


def cut_sessions(cluster: QuickCluster, pause: Pause) -> None:
    cluster.lab.network.cut_sessions(cluster.monitor, cluster.pg1, PORT)
    pause(0.3)


CUT_SESSIONS = Again(cut_sessions)


def lose_packets(cluster: QuickCluster) -> None:
    cluster.lab.drop(cluster.monitor, cluster.pg1, percent=30)
    cluster.lab.drop(cluster.pg1, cluster.monitor, percent=30)


def go_on_for_half_a_minute_and_heal(cluster: QuickCluster) -> None:
    """Let the condition last for about 20 s more, measured in commits, then end it."""
    begun = cluster.daemon.log_text.count(FENCING)
    cluster.ledger.wait_for(50 * 21, 60)
    assert cluster.daemon.log_text.count(FENCING) == begun
    heal(cluster)


# A primary that responds intermittently


def freeze_for(stopped_s: float, running_s: float) -> Again:
    def freeze(cluster: QuickCluster, pause: Pause) -> None:
        cluster.pg1.sigstop_all()
        pause(stopped_s)
        cluster.pg1.sigcont_all()
        pause(running_s)

    return Again(freeze)


def drop_for(lost_s: float, through_s: float) -> Again:
    def drop(cluster: QuickCluster, pause: Pause) -> None:
        cluster.lab.drop(cluster.monitor, cluster.pg1)
        pause(lost_s)
        cluster.lab.heal()
        pause(through_s)

    return Again(drop)


EVERY_OTHER_POLL = freeze_for(1.5, 1.5)
ALMOST_TOO_LONG = freeze_for(2.5, 1)
EVERY_OTHER_PACKET = drop_for(1.5, 1.5)

SLOW = SlowLink(there_s=0.1)
TOO_SLOW = SlowLink(there_s=0.3)

NETWORK: tuple[Condition, ...] = (
    Condition(
        "the cluster is idle: the standby's last message is old",
        "healthy",
        lambda cluster: be_idle(cluster, 5),
        heal,
        serves=False,
        is_slow=True,
    ),
    Condition(
        "the cluster is idle, and only the monitor is cut off from the primary",
        "partitioned",
        be_idle_and_cut_off,
        heal,
        serves=False,
        note="an idle stream proves nothing, so the standby's host probes the primary",
        is_slow=True,
    ),
    Condition(
        "a firewall drops packets to the PostgreSQL port",
        "partitioned",
        lambda cluster: cluster.lab.drop(cluster.monitor, cluster.pg1, PORT),
        heal,
    ),
    Condition(
        "a firewall drops packets to the PostgreSQL port, and the Unix socket was removed",
        "partitioned",
        drop_port_and_remove_socket,
        own=True,
        note="a missing socket is not a hang: the standby still reaches the primary",
    ),
    Condition(
        "a firewall resets connections to the PostgreSQL port",
        "partitioned",
        reject("tcp reset", PORT),
        heal,
    ),
    Condition(
        "a firewall answers that the PostgreSQL port is unreachable",
        "partitioned",
        reject("icmp type port-unreachable", PORT),
        heal,
    ),
    Condition(
        "a firewall answers that the host is prohibited",
        "partitioned",
        reject("icmp type host-prohibited", PORT, SSH),
        heal,
    ),
    Condition(
        "a firewall drops only new connections to the PostgreSQL port",
        "partitioned",
        drop_new_connections,
        heal,
        note="the Unix socket accepts new connections, so it is not half hung",
    ),
    Condition(
        "a firewall drops only new connections, and policy fails over a half-hung primary",
        "partitioned",
        drop_new_connections,
        heal,
        sections={
            "detection": {"half_hung_after": "3s"},
            "failover": {"on_half_hung": "failover"},
        },
        note="with `on_half_hung: failover`",
    ),
    Condition(
        "the server was restarted on another port",
        "unclear",
        lambda cluster: move_port(cluster, MOVED_TO),
        lambda cluster: move_port(cluster, PORT),
        also=frozenset({"stopped"}),
        serves=False,
        note="its processes run, but nothing listens on the configured port",
        stops_primary=True,
    ),
    Condition(
        "the monitor is cut off from the primary",
        "partitioned",
        lambda cluster: cluster.lab.part(cluster.monitor, cluster.pg1),
        heal,
    ),
    Condition(
        "packets from the monitor to the primary are lost",
        "partitioned",
        lambda cluster: cluster.lab.drop(cluster.monitor, cluster.pg1),
        heal,
    ),
    Condition(
        "packets from the primary to the monitor are lost",
        "partitioned",
        lambda cluster: cluster.lab.drop(cluster.pg1, cluster.monitor),
        heal,
    ),
    Condition(
        "the monitor is cut off from the standby",
        "healthy",
        lambda cluster: cluster.lab.part(cluster.monitor, cluster.pg2),
        heal,
    ),
    Condition(
        "the primary is cut off from the standby",
        "healthy",
        lambda cluster: cluster.lab.part(cluster.pg1, cluster.pg2),
        heal,
    ),
    Condition(
        "the monitor is cut off from both database hosts",
        "blind",
        lambda cluster: (
            cluster.lab.part(cluster.monitor, cluster.pg1),
            cluster.lab.part(cluster.monitor, cluster.pg2),
        ),
        heal,
    ),
    Condition(
        "SSH to every host is refused",
        "healthy",
        refuse_ssh_everywhere,
        heal,
    ),
    Condition(
        "the names of the nodes no longer resolve",
        "healthy",
        forget_names,
        sections=BY_NAME,
        prepare=known_by_name,
    ),
    Condition(
        "the name server does not answer",
        "healthy",
        lose_name_server,
        sections=BY_NAME,
        prepare=known_by_name,
    ),
    Condition(
        "the network resets the daemon's sessions repeatedly",
        "healthy",
        CUT_SESSIONS.begin,
        CUT_SESSIONS.end,
        also=frozenset({"partitioned", "unwritable"}),  # A reset can also hit the test write.
        note="`partitioned` if both probes of one poll are hit",
    ),
    Condition(
        "a pooler closes the daemon's sessions repeatedly",
        "healthy",
        nothing,
        sections=BEHIND_POOLER,
        prepare=install_pooler,
        note="each session lasts half a second at most",
    ),
    Condition(
        "a pooler in front of the primary is killed and restarted",
        "healthy",
        restart_pooler.begin,
        restart_pooler.end,
        also=frozenset({"partitioned", "unclear"}),
        sections=BEHIND_POOLER,
        prepare=install_pooler,
    ),
    Condition(
        "a pooler in front of the primary is killed and stays down",
        "partitioned",
        lambda cluster: kill_pooler(cluster.pg1),
        also=frozenset({"unclear"}),
        sections=BEHIND_POOLER,
        prepare=install_pooler,
        note="PostgreSQL runs, but nothing listens on the configured port",
    ),
    Condition(
        "the postmaster behind a pooler is killed",
        "busy",
        lambda cluster: cluster.pg1.kill9_postmaster(),
        also=frozenset({"partitioned", "unclear"}),
        sections=BEHIND_POOLER,
        prepare=install_pooler,
        serves=False,
        note="the pooler still responds: configure PostgreSQL's port, not the pooler's",
        stops_primary=True,
    ),
    Condition(
        "a link loses 30 % of all packets both ways",
        "healthy",
        lose_packets,
        go_on_for_half_a_minute_and_heal,
        also=ANY_BUT_HEALTHY,
        is_slow=True,
    ),
    Condition(
        "the primary repeatedly stalls for 1.5 s",
        "healthy",
        EVERY_OTHER_POLL.begin,
        EVERY_OTHER_POLL.end,
        also=ANY_BUT_HEALTHY,
    ),
    Condition(
        "the primary repeatedly stalls for just under the threshold",
        "healthy",
        ALMOST_TOO_LONG.begin,
        ALMOST_TOO_LONG.end,
        also=ANY_BUT_HEALTHY,
    ),
    Condition(
        "the link to the primary repeatedly fails for 1.5 s",
        "healthy",
        EVERY_OTHER_PACKET.begin,
        EVERY_OTHER_PACKET.end,
        also=ANY_BUT_HEALTHY,
    ),
    Condition(
        "latency to the primary is 0.1 s each way",
        "healthy",
        SLOW.begin,
        SLOW.end,
    ),
    Condition(
        "latency to the primary is 0.3 s each way",
        "partitioned",
        TOO_SLOW.begin,
        TOO_SLOW.end,
        also=ANY_BUT_HEALTHY,
        note="a login takes longer than `detection.timeout`, so raise that",
    ),
)
