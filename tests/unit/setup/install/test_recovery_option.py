"""`setup` writes a setting for recovery only if an option tells it to."""

import pytest

from failoverd.config.policy import to_policy
from failoverd.core.policy import DeadManPolicy
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.own_host import final_steps
from failoverd.setup.install.recovery_option import (
    with_accepted_absence_of_gate,
    with_recovery_option,
)

PAIR = "clusters:\n  main:  # ours\n    nodes: {pg1: {host: a}, pg2: {host: b}}\n"
AGENT = "{agent: {path: /bin/fence}}"


@pytest.fixture
def draft_of(tmp_path):
    def draft_of(text=PAIR, *, exists=True):
        (file := tmp_path / "config.yaml").write_text(text)
        return Draft(file, text, "main", load_text(text).clusters["main"], exists)

    return draft_of


def policy_of(draft):
    assert draft.cluster == load_text(draft.text).clusters["main"]
    return to_policy(draft.cluster)


@pytest.mark.parametrize("is_wanted", [None, True])
def test_file_with_the_defaults_is_left_alone(draft_of, is_wanted):
    draft = draft_of()
    assert with_recovery_option(draft, is_wanted=is_wanted) == draft


@pytest.mark.parametrize(
    "own", ["", "    failover: {cooldown: 1h}\n", "    rebuild:\n      max_rate: 1MB\n"]
)
@pytest.mark.long
def test_no_auto_recovery_leaves_faults_to_an_operator_until_auto_recovery_undoes_it(draft_of, own):
    attended = with_recovery_option(draft_of(PAIR + own), is_wanted=False)
    policy = policy_of(attended)
    assert (policy.dead_man, policy.max_commit_stall_s) == (None, None)
    assert (policy.restart_without_standbys, policy.rebuilds_automatically) == (False, False)
    assert policy.cooldown_mode == "strict"
    assert with_recovery_option(draft_of(attended.text), is_wanted=False).text == attended.text
    assert with_recovery_option(draft_of(attended.text), is_wanted=True).text == PAIR + own


@pytest.mark.parametrize("is_wanted", [False, True])
def test_written_values_stay(draft_of, is_wanted):
    text = f"{PAIR}    failover: {{max_commit_stall: 1min, restart_without_standbys: false}}\n"
    policy = policy_of(with_recovery_option(draft_of(text), is_wanted=is_wanted))
    assert (policy.max_commit_stall_s, policy.restart_without_standbys) == (60, False)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"{PAIR}    fencing: {{ladder: [stop, {AGENT}]}}\n", ["stop", "agent", "dead_man"]),
        (f"{PAIR}    fencing: {{ladder: [{AGENT}]}}\n", ["agent"]),
    ],
)
def test_auto_recovery_adds_the_switch_to_a_written_ladder_that_allows_it(draft_of, text, expected):
    cluster = with_recovery_option(draft_of(text), is_wanted=True).cluster
    assert [rung.section.name for rung in cluster.fencing.ladder] == expected


@pytest.mark.parametrize(("exists", "switch"), [(False, DeadManPolicy(5.0)), (True, None)])
def test_no_start_gate_gives_only_a_new_cluster_the_switch(draft_of, exists, switch):
    text = f"{PAIR}    accept_differences: [work_mem]\n"
    draft = with_accepted_absence_of_gate(draft_of(text, exists=exists))
    assert draft.cluster.accept_differences == ["work_mem", "warning:start_gate"]
    assert policy_of(draft).dead_man == switch
    assert with_accepted_absence_of_gate(draft) == draft


def test_section_shared_with_another_cluster_must_be_edited_by_hand(draft_of):
    other = "  other:\n    nodes: {pg3: {host: c}, pg4: {host: d}}\n    failover: *shared\n"
    draft = draft_of(f"{PAIR}    failover: &shared {{mode: manual}}\n{other}")
    with pytest.raises(SetupError, match=r"set failover\.max_commit_stall to null"):
        with_recovery_option(draft, is_wanted=False)


def test_edit_keeps_the_mode_of_the_file_and_can_be_undone(draft_of):
    draft, local = with_recovery_option(draft_of(), is_wanted=False), Shell("")
    draft.file.chmod(0o640)
    (step,) = final_steps(draft, local, [], starts=False)
    assert "set fencing.ladder to [stop]" in step.title
    assert local.run(step.act).status == 0
    assert (draft.file.read_text(), draft.file.stat().st_mode & 0o777) == (draft.text, 0o640)
    assert local.run(step.take_back).status == 0
    assert draft.file.read_text() == PAIR
    draft.file.write_text(f"{PAIR}# edited meanwhile\n")
    assert local.run(step.act).status == 1
    assert "edited meanwhile" in draft.file.read_text()
