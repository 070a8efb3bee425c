"""The facts (survey) of a pair that passes every readiness check, and ways to modify them."""

import itertools
from dataclasses import replace

from failoverd.core.diagnosis.memory import Calibration
from failoverd.core.facts.cluster import Installation, Outcome, Sender, Slot
from failoverd.core.facts.unreplicated import Inventory
from failoverd.core.facts.values import NodeName, TargetName, WallTime
from failoverd.core.policy import DeadManPolicy, TargetPolicy
from failoverd.core.readiness.checks import run_checks
from failoverd.core.readiness.comparison.compare import compare
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.end_to_end import EndToEndFindings, Reach, Verification
from failoverd.core.readiness.neighbors import Needrestart, Neighbors, Responder, ResponderReply
from failoverd.core.readiness.recovery_time import Backlog, FailoverTiming, RungTiming, objectives
from failoverd.core.readiness.rehearsal_results import (
    LoginOutcome,
    LoginPurpose,
    LoginTrial,
    NodeRehearsal,
    RoleFacts,
)
from failoverd.core.readiness.server_checks import PRIVILEGES
from failoverd.core.readiness.survey import (
    DaemonHostReadiness,
    Findings,
    GateStatus,
    HostReadiness,
    Login,
    OwnCertificate,
    RungTrial,
    ServerReadiness,
    Survey,
)
from failoverd.core.state.jobs import TargetReport
from tests.support.descriptions import pair_with
from tests.support.scripted_failover import ADDRESSES, PG1, PG2, POLICY, WALL, Story, look, well

PG3 = NodeName("pg3")
DAY = 86400.0
GB = 1 << 30
TOOLS = ("pg_ctl", "pg_controldata", "pg_isready", "psql", "pg_waldump", "pg_rewind")
SETTINGS = {
    "wal_log_hints": "on",
    "data_checksums": "off",
    "full_page_writes": "on",
    "max_wal_senders": "10",
    "max_replication_slots": "10",
    "hot_standby": "on",
    "recovery_target_timeline": "latest",
    "synchronous_standby_names": "",
    "synchronous_commit": "on",
    "fsync": "on",
    "allow_alter_system": "on",
    "wal_keep_size": "1024",
    "archive_mode": "on",
    "track_activities": "on",
    "wal_level": "replica",
}


def server(node) -> ServerReadiness:
    other = "pg2" if node == PG1 else "pg1"
    return ServerReadiness(
        version=160004,
        settings={**SETTINGS, "synchronized_standby_slots": other},
        privileges=frozenset(PRIVILEGES),
        role="failoverd",
        started_us=1699990000000001 if node == PG1 else 1699990000000002,
        server_address=ADDRESSES[node],
        server_port=5432,
        databases_bytes=GB if node == PG1 else None,
        own_name=str(node),
        restore_command="cp /archive/%f %p",
        certificate_ends_at=WallTime(WALL + 300 * DAY),
    )


def certificate(days_left, *, is_needed=True) -> OwnCertificate:
    return OwnCertificate("/etc/etcd.crt", WallTime(WALL + days_left * DAY), is_needed)


def host() -> HostReadiness:
    return HostReadiness(
        user="postgres",
        owns_data=True,
        major=16,
        tools={tool: f"{tool} (PostgreSQL) 16.4" for tool in (*TOOLS, "pg_basebackup")},
        data_free_bytes=50 * GB,
        wal_free_bytes=50 * GB,
        unit="postgresql-16",
        restart="no",
        sudo=True,
        start_gate=GateStatus("closed", is_attached=True),
        neighbors=Neighbors(Needrestart.SPARES, responder=Responder("", 8008)),
        login_s=0.03,
        inventory=Inventory(),
        inspected_databases=2,
        database_count=2,
    )


def rehearsal(node, *others) -> NodeRehearsal:
    """Return a node's results for a rehearsal in which every trial worked. PG1 is the primary."""
    own = [
        (LoginPurpose.RECONNECT if other == PG1 else LoginPurpose.FOLLOW, other)
        for other in (() if node == PG1 else others)
    ]
    of_role = itertools.product((LoginPurpose.STREAM_AS_ROLE, LoginPurpose.REWIND), others)
    logins = tuple(
        LoginTrial(purpose, other, LoginOutcome.OK, "replicator", "postgres")
        for purpose, other in (*own, *of_role)
    )
    role = RoleFacts({}, () if node == PG1 else ("standby.signal",))
    return NodeRehearsal("/data", node != PG1, logins=logins, role=role)


def facts(report):
    host_facts = well(report.name, 9, report.began_at).host.facts
    assert host_facts is not None
    return host_facts


def healthy() -> Survey:
    """Return a survey of a healthy pair to which every check applies."""
    story = Story().all_well()
    sees = story.machine.view
    primary, standby = sees.report(PG1), sees.report(PG2)
    limits = (("max_connections", 100),)
    assert primary.server is not None and standby.server is not None
    senders = (Sender("pg2", ADDRESSES[PG2], "streaming", "async", None),)
    slots = (Slot("pg2", active=True, wal_status="reserved", retained_bytes=0),)
    primary = replace(
        primary, server=replace(primary.server, limits=limits, senders=senders, slots=slots)
    )
    standby = replace(
        standby,
        server=replace(
            standby.server, limits=limits, primary_slot_name="pg2", upstream_host=ADDRESSES[PG1],
        ),
    )  # fmt: skip
    hosts = {node: replace(r.host, facts=facts(r)) for node, r in ((PG1, primary), (PG2, standby))}
    primary, standby = replace(primary, host=hosts[PG1]), replace(standby, host=hosts[PG2])
    target = TargetName("haproxy")
    policy = replace(
        POLICY,
        can_rejoin=True,
        targets={target: TargetPolicy()},
        dead_man=DeadManPolicy(5.0),
        max_commit_stall_s=20.0,
    )
    calibration = Calibration("b", "postgres", "1:2", 4, "1699990000")
    memory = replace(
        story.machine.memory,
        required=limits,
        calibrations={PG1: calibration, PG2: calibration},
        installations={PG1: FOUND},
    )
    agent = RungTiming("agent", 2.0, "/usr/sbin/fence_ipmilan")
    means = FailoverTiming((RungTiming("stop"), agent), rto_s=60.0)
    fine = look(Outcome.OK, story.at)
    reached = Verification(Reach.VERIFIED, "a connection reaches pg1")
    return Survey(
        at=WallTime(WALL),
        view=replace(sees, nodes={PG1: primary, PG2: standby}),
        memory=memory,
        policy=policy,
        end_to_end=EndToEndFindings({target: reached}, {target: ()}, reached, {PG1: "", PG2: ""}),
        found=Findings(
            server_looks={PG1: fine, PG2: fine},
            servers={PG1: server(PG1), PG2: server(PG2)},
            host_looks={PG1: fine, PG2: fine},
            hosts={PG1: host(), PG2: host()},
            rehearsals={PG1: rehearsal(PG1, PG2), PG2: rehearsal(PG2, PG1)},
            rungs=dict.fromkeys((PG1, PG2), (RungTrial("agent", True, "it says on"),)),
            comparisons={PG2: Comparison(PG1)},
            responder_replies=dict.fromkeys((PG1, PG2), ResponderReply.ANSWERED),
            own=DaemonHostReadiness(
                state_dir="/var/lib/failoverd",
                state_free_bytes=GB,
                certificates=(certificate(300),),
            ),
        ),
        targets={target: TargetReport(target, fine, frozenset({PG1}), "leads to pg1")},
        dead_man="",
        means=means,
        objectives=tuple(
            objective
            for objective in objectives(policy, means, Backlog())
            if objective.worst_s is not None
        ),
    )


def finds(**changed):
    return lambda s: replace(s, found=replace(s.found, **changed))


def of_server(node, **changed):
    def change(s):
        servers = s.found.servers
        return finds(servers={**servers, node: replace(servers[node], **changed)})(s)

    return change


def setting(node, name, value):
    return lambda s: of_server(node, settings={**s.found.servers[node].settings, name: value})(s)


def differs(name, on_primary, on_standby):
    """Return a modifier that gives a setting different running values on pg1 and pg2."""
    return finds(comparisons={PG2: compare(pair_with(name, on_primary, on_standby))})


def of_host(node, **changed):
    def change(s):
        hosts = s.found.hosts
        return finds(hosts={**hosts, node: replace(hosts[node], **changed)})(s)

    return change


def beside(node, **changed):
    """Return a modifier that changes the other programs on a host."""
    return lambda s: of_host(node, neighbors=replace(s.found.hosts[node].neighbors, **changed))(s)


def responder_replies(on_pg1, on_pg2):
    return finds(responder_replies={PG1: on_pg1, PG2: on_pg2})


def rehearsed(node, **changed):
    def change(s):
        rehearsals = s.found.rehearsals
        return finds(rehearsals={**rehearsals, node: replace(rehearsals[node], **changed)})(s)

    return change


def login_fails(node, *purposes, outcome=LoginOutcome.REFUSED, **changed):
    """Return a modifier that makes the node's trial logins with these purposes fail."""

    def change(s):
        logins = tuple(
            replace(login, outcome=outcome, **{"error": "wrong password", **changed})
            if login.purpose in purposes
            else login
            for login in s.found.rehearsals[node].logins
        )
        return rehearsed(node, logins=logins)(s)

    return change


def no_host(node, outcome, detail, code=""):
    def change(s):
        hosts = {n: h for n, h in s.found.hosts.items() if n != node}
        seen = replace(look(outcome, 9, detail), code=code)
        return finds(hosts=hosts, host_looks={**s.found.host_looks, node: seen})(s)

    return change


def no_server(node, outcome, detail=""):
    def change(s):
        servers = {n: h for n, h in s.found.servers.items() if n != node}
        looks = {**s.found.server_looks, node: look(outcome, 9, detail)}
        return finds(servers=servers, server_looks=looks)(s)

    return change


def sees(node, **changed):
    """Return a modifier that changes the server facts from the regular SQL probe."""

    def change(s):
        report = s.view.report(node)
        seen = replace(report, server=replace(report.server, **changed))
        return replace(s, view=replace(s.view, nodes={**s.view.nodes, node: seen}))

    return change


FOUND = Installation("/data1", "/usr/lib/postgresql/17/bin", 5432, "/var/run/postgresql")


def remembers(**changed):
    return lambda s: replace(s, memory=replace(s.memory, **changed))


def policy(**changed):
    return lambda s: replace(s, policy=replace(s.policy, **changed))


def whole(**changed):
    return lambda s: replace(s, **changed)


def wants(rto_s):
    return lambda s: replace(s, means=replace(s.means, rto_s=rto_s))


def other_directory(s):
    report = s.view.report(PG2)
    host_facts = replace(report.host.facts, system_identifier="1")
    seen = replace(report, host=replace(report.host, facts=host_facts))
    return replace(s, view=replace(s.view, nodes={**s.view.nodes, PG2: seen}))


def restoring_in_vain(s):
    """Give pg2 a restore_command whose program is missing, so the shell exits with 127."""
    return of_host(PG2, restore_command_ends=127)(of_server(PG2, restore_command="get %f %p")(s))


def same_server(s):
    return of_server(PG2, started_us=s.found.servers[PG1].started_us)(s)


def slot(**changed):
    usual = Slot("pg2", active=True, wal_status="reserved", retained_bytes=0)
    return sees(PG1, slots=(replace(usual, **changed),))


def without_slot(s):
    changed = sees(PG2, primary_slot_name="")(setting(PG1, "wal_keep_size", "0")(s))
    return of_server(PG2, restore_command="")(changed)


def target(outcome, *points_at):
    name = TargetName("haproxy")
    report = TargetReport(name, look(outcome, 9), frozenset(points_at), "it does not answer")
    return whole(targets={name: report})


def stop_alone(change):
    """Apply a change to a survey of a cluster whose only fencing method is `stop`."""
    alone = whole(means=FailoverTiming((RungTiming("stop"),)))
    return lambda s: change(finds(rungs={})(alone(s)))


def known_as(change):
    """Apply a change to a survey in which failoverd's own public key is readable."""
    login = Login("postgres", "ssh-ed25519 AAAA")
    return lambda s: finds(logins={PG1: login})(change(s))


def checks_of(survey, name):
    return [check for check in run_checks(survey) if check.name == name]


def as_client(**changes):
    """Return a function that changes a survey's end-to-end results."""
    return lambda survey: replace(survey, end_to_end=replace(survey.end_to_end, **changes))
