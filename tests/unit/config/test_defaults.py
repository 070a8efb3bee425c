"""The defaults recover without an operator, and permit no loss that the earlier ones did not."""

from dataclasses import replace

import pytest

from failoverd.config.models import Replication
from failoverd.config.policy import to_policy
from failoverd.config.replication import with_existing_role
from failoverd.core.facts.cluster import GateState
from failoverd.core.failover.crash_restart_safety import why_not_restart
from failoverd.core.policy import Policy
from failoverd.core.reconcile.dead_man_status import why_not_armed
from failoverd.core.state.effects import ArmDeadMan, WriteRecord
from failoverd.setup.editing.config_edit import load_text
from tests.support.builders import PAIR, PG1, TRIO, gone
from tests.support.unattended import Cluster, down_primary, healthy_cluster, primary, standby

NODES = "clusters:\n  main:\n    nodes: {pg1: {host: a}, pg2: {host: b}}\n"
UNMANAGED = "synchronous: unmanaged"
EARLIER = (
    "detection: {fresh_interval: 1s}",
    "failover: {max_commit_stall: null, cooldown_mode: strict, restart_without_standbys: false,"
    " on_split_brain: alert}",
    "fencing: {ladder: [stop]}",
    "logical_slots: report",
    "rebuild: {automatic: false}",
    'replication: {user: ""}',
)
"""The lines that the changelog gives for restoring the defaults of 0.5.0."""


def policy_of(*lines, nodes=NODES):
    text = nodes + "".join(f"    {line}\n" for line in lines)
    return to_policy(load_text(text).clusters["main"])


def test_lines_from_the_changelog_restore_the_earlier_policy():
    """The defaults of `Policy` are those of older journals, which also lack `quick_rejoin`."""
    policy = policy_of(UNMANAGED, *EARLIER)
    assert policy == Policy(policy.nodes, quick_rejoin=True)


def test_asynchronous_cluster_keeps_its_loss_limits():
    policy = policy_of(UNMANAGED)
    assert (policy.max_data_loss_bytes, policy.max_unseen_writes_s) == (16 << 20, None)


@pytest.mark.parametrize(
    ("failover", "expected"),
    [
        ("{}", 20),
        ("{on_unwritable: failover}", 20),
        ("{on_unwritable: wait}", None),
        ("{on_half_hung: wait, on_unwritable: failover}", None),
        ("{on_half_hung: wait, max_commit_stall: 20s}", 20),
    ],
)
def test_default_limit_on_a_commit_stall_does_not_override_a_written_wait(failover, expected):
    assert policy_of(f"failover: {failover}").max_commit_stall_s == expected


@pytest.mark.parametrize(
    ("keys", "user", "file"),
    [
        ("sslmode: require", "failoverd_replication", "/etc/failoverd/replication"),
        ("password_file: /other", "failoverd_replication", "/other"),
        ("password: {env: SECRET}", "failoverd_replication", "None"),
        ("user: copier", "copier", "None"),
    ],
)
def test_default_password_file_belongs_only_to_the_default_role(keys, user, file):
    role = load_text(f"{NODES}    replication: {{{keys}}}\n").clusters["main"].replication
    assert (role.user, str(role.password_file)) == (user, file)


def with_default_role(folder):
    """Return a cluster whose default files are in this folder, and its daemon's section."""
    text = f"daemon: {{state_dir: {folder}}}\n{NODES}    ssh: {{known_hosts: {folder}/hosts}}\n"
    configuration = load_text(text)
    cluster = configuration.clusters["main"]
    vars(cluster)["replication"] = Replication.model_construct(
        set(), password_file=folder / "replication"
    )
    return cluster, configuration.daemon


def test_default_role_is_used_only_once_its_password_file_exists(tmp_path):
    cluster, daemon = with_default_role(tmp_path)
    without_role = with_existing_role("main", cluster, daemon)
    assert not to_policy(without_role).can_rejoin
    assert without_role.model_dump(exclude_unset=True) == cluster.model_dump(exclude_unset=True)
    (tmp_path / "replication").touch()
    assert to_policy(with_existing_role("main", cluster, daemon)).can_rejoin


def test_inherited_cluster_gets_no_other_clusters_password_before_its_conversion(tmp_path):
    cluster, daemon = with_default_role(tmp_path)
    for name in ("replication", "main.inherited"):
        (tmp_path / name).touch()
    assert with_existing_role("main", cluster, daemon).replication.password_file is None
    (tmp_path / "main.encrypted").touch()
    assert to_policy(with_existing_role("main", cluster, daemon)).can_rejoin


def test_default_ladder_is_valid_without_a_standby_to_promote():
    assert policy_of(nodes=NODES.replace("b}", "b, priority: never}")).dead_man is not None


def test_default_switch_touches_no_host_until_it_has_the_start_gate():
    policy = replace(PAIR, dead_man=policy_of().dead_man)
    cluster = Cluster(policy)
    for _ in range(4):
        cluster.sees(primary(GateState.NONE), standby(GateState.NONE))
        assert (cluster.asked(ArmDeadMan), cluster.asked(WriteRecord)) == ([], [])
    assert why_not_armed(cluster.machine, cluster.now, policy) == "pg1 has no start gate"
    for _ in range(3):
        cluster.sees(primary(), standby()).set_gates()
    assert cluster.asked(ArmDeadMan)


def test_written_switch_is_armed_without_the_start_gate():
    switch = policy_of("fencing: {ladder: [stop, {dead_man: {}}]}").dead_man
    cluster = healthy_cluster(replace(PAIR, dead_man=switch), GateState.NONE)
    assert cluster.machine.dead_man.can_prove


def carrying(setting):
    def build(name, at):
        report = standby()(name, at)
        return replace(report, server=replace(report.server, synchronous_standby_names=setting))

    return build


@pytest.mark.parametrize(
    ("nodes", "is_managed", "setting", "lost", "is_restarted"),
    [
        (PAIR, True, 'ANY 1 ("pg1")', 1, True),
        (PAIR, True, "", 1, False),
        (PAIR, False, 'ANY 1 ("pg1")', 1, False),
        (TRIO, True, 'ANY 1 ("pg1")', 1, True),
        (TRIO, True, 'ANY 1 ("pg1")', 2, False),
    ],
)
def test_primary_is_restarted_only_without_standbys_that_could_not_commit(
    nodes, is_managed, setting, lost, is_restarted
):
    default = policy_of().restart_without_standbys
    policy = replace(nodes, restart_without_standbys=default, synchronous_managed=is_managed)
    standbys = [carrying(setting)] * (len(nodes.nodes) - 1)
    cluster = Cluster(policy)
    for _ in range(3):
        cluster.sees(primary(), *standbys).set_gates()
    standbys[:lost] = [gone()] * lost
    cluster.sees(primary(), *standbys).sees(down_primary(), *standbys)
    why = why_not_restart(cluster.machine, PG1, policy)
    assert why == "" if is_restarted else why.endswith("unreachable and may have been promoted")
