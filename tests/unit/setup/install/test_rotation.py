"""Setup applies replaced secrets without locking anyone out, and revokes only its own key."""

import json
import os
from dataclasses import dataclass, replace

import pytest

from failoverd.config.accepted_secrets import sql_login
from failoverd.config.grants import verifier
from failoverd.setup.execution.installed import Installed
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install.rotation import (
    OwnDaemon,
    plan_rotation,
    refuse_foreign_roles,
    refuse_lockout,
    without_keys,
)
from failoverd.setup.planning.plan import MONITORING, REPLICATION, cluster_of, configuration_text
from failoverd.setup.record.record import Record
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from tests.support.inspected_hosts import KEY, SECRETS, pair, steps_for

EARLIER_KEY, NEIGHBORS_KEY = "ssh-ed25519 AAAAold failoverd", "ssh-ed25519 AAAAother failoverd"


@dataclass
class RunningDaemon:
    """What setup reads of a daemon, which this process stands for."""

    leadership: str = "none"

    def status(self):
        return {"leadership": {"kind": self.leadership}}

    def process_id(self):
        return os.getpid()


def own_daemon(folder, link=None, *, accepted=None):
    cluster = cluster_of(configuration_text(pair(), str(folder), "main", observe=False))
    (folder / "password").write_text(f"{SECRETS.password}\n")
    login = sql_login(cluster.nodes["pg1"].host, 5432, cluster.sql)
    file = folder / "accepted"
    file.write_text(json.dumps({login: accepted or SECRETS.password}))
    return OwnDaemon(link or RunningDaemon(), Shell(""), file, "main", cluster, is_running=True)


def with_keys(member, *keys):
    options = 'restrict,from="192.0.2.1",command="/opt/failoverd/failoverd-host"'
    facts = {"key": [f"{options} {key}" for key in keys], "watcher_passfile": ["/lease/pgpass"]}
    return Installed(member, facts)


def test_only_a_recorded_key_is_revoked_even_after_the_new_one_was_recorded(tmp_path):
    member, record = pair()[0], Record(Shell(""), str(tmp_path))
    for key in (EARLIER_KEY, KEY):
        record.add(steps.authorized_key(member, key), "pg1")
    hosts = [with_keys(member, EARLIER_KEY, NEIGHBORS_KEY, KEY)]
    rotation = plan_rotation(own_daemon(tmp_path), hosts, record, SECRETS, [])
    assert [step.arguments["key"] for step in rotation.revocations] == [EARLIER_KEY]
    (host,) = without_keys(hosts, rotation.revocations)
    assert [step.arguments["key"] for step in host.keys] == [NEIGHBORS_KEY, KEY]
    assert "pg2 keeps the earlier secrets" in "".join(rotation.notice)


def test_node_that_is_about_to_be_added_is_not_said_to_keep_the_earlier_secrets(tmp_path):
    hosts, record = [with_keys(pair()[0], KEY)], Record(Shell(""), str(tmp_path))
    daemon = own_daemon(tmp_path)
    rotation = plan_rotation(daemon, hosts, record, SECRETS, [REPLICATION], to_add=["pg2"])
    assert not list(rotation.notice)


def test_new_key_and_watcher_come_before_the_roles_and_revocation_comes_last(tmp_path):
    members, record = pair(), Record(Shell(""), str(tmp_path))
    record.add_all([(steps.authorized_key(m, EARLIER_KEY), m.name) for m in members])
    hosts = [with_keys(member, EARLIER_KEY) for member in members]
    rotation = plan_rotation(own_daemon(tmp_path), hosts, record, SECRETS, [REPLICATION])
    plan = rotation.added_to(steps_for(members))
    first_role = [step.kind for step in plan].index(Kind.ROLE)
    assert [step.kind for step in plan[:2]] == [Kind.AUTHORIZED_KEY] * 2
    assert plan[2:first_role] == [*rotation.reread, *rotation.for_watcher]
    assert plan[first_role - 1].arguments["passfile"] == "/lease/pgpass.other"
    assert SECRETS.replication_password not in plan[first_role - 1].to_paste
    assert [step.removes for step in plan[-3:]] == [False, True, True]


def test_unchanged_secrets_add_nothing_to_the_plan(tmp_path):
    members, record = pair(), Record(Shell(""), str(tmp_path))
    hosts = [with_keys(member, KEY) for member in members[:1]]
    rotation = plan_rotation(own_daemon(tmp_path), hosts, record, SECRETS, [])
    assert (rotation.added_to([]), list(rotation.notice)) == ([], [])


@pytest.mark.parametrize(
    ("leadership", "accepted", "is_refused"),
    [("none", "earlier", True), ("etcd", "earlier", False), ("etcd", None, True)],
    ids=["a daemon without etcd", "replaced here", "only outdated here"],
)
def test_password_of_another_daemon_changes_only_if_shared_and_replaced_here(
    tmp_path, monkeypatch, leadership, accepted, is_refused
):
    monkeypatch.setattr(
        "failoverd.setup.install.rotation.live_daemons", lambda *_, **__: ["192.0.2.9"]
    )
    daemon = own_daemon(tmp_path, RunningDaemon(leadership), accepted=accepted)
    if is_refused:
        with pytest.raises(SetupError, match=r"192\.0\.2\.9 is monitoring this cluster"):
            refuse_lockout(daemon, pair(), [MONITORING])
    else:
        refuse_lockout(daemon, pair(), [MONITORING])


def test_role_made_by_hand_is_left_to_the_operator(tmp_path):
    daemon, passwords = own_daemon(tmp_path, accepted="earlier"), {MONITORING: SECRETS.password}
    primary = pair({"passwords": {MONITORING: verifier("earlier")}})[0]
    with pytest.raises(SetupError, match=r"""psql -c '\\password "failoverd"'$"""):
        refuse_foreign_roles(daemon, primary, passwords)
    sql = {**primary.server.sql, "passwords": {MONITORING: verifier(SECRETS.password)}}
    refuse_foreign_roles(
        daemon, replace(primary, server=replace(primary.server, sql=sql)), passwords
    )
