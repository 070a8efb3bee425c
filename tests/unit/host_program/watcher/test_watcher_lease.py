"""The watcher lets a primary run for no longer than the daemon's fence proof assumes (rule 21)."""

import pytest

from failoverd.core.facts import dead_man
from failoverd.host_program.program import shell_text
from tests.support.watcher_script import run_in_watcher, seconds

WITNESS_GRANT_CS = round(dead_man.WITNESS_GRANT_S * 100)
MARGIN_CS = round(dead_man.EXPIRY_MARGIN_S * 100)
DEADLINE_CS = 10_000
ASKED_CS = DEADLINE_CS - 60

ARMED = f"""
    ID=this EPOCH=7 PHASE=armed MODE=gated GRANT=700 HOLD=6000 SPARED=no STOPPING=no IN_UNIT=no
    NOW={DEADLINE_CS - 10} DEADLINE={DEADLINE_CS} RENEWED={DEADLINE_CS - 700} HANDLED=$NOW
    RETAINED=0 BASE_LSN=0 LAST_LSN=0 COVERED=0 QUESTION=0 ASKED=$NOW VERIFIED=$NOW WITHDRAWN=$NOW
    SAMPLED=0 OVERDUE_AT=$((RENEWED + 250)) MISSED_AT=$((RENEWED + 250)) IS_PAUSED=no
    IS_LONG=no
    keep_session() {{ :; }}
    ask_witnesses() {{ :; }}
    keep_down() {{ echo killed; }}
"""
"""A lease that ends in 0.1 s, in a watcher that can reach neither its server nor a witness."""


def deadline_after(event: str, phase: str = "armed") -> int:
    script = f"""
        PHASE={phase}
        set -- {event}
        event=$1 first=$2 second=$3 third=$4 fourth=$5
        handle_event
        echo "$DEADLINE"
    """
    return int(run_in_watcher(ARMED + script))


@pytest.mark.parametrize("name", ["WITNESS_GRANT", "RENEWAL_SLACK", "ASK_EVERY"])
def test_script_has_the_time_that_the_daemon_assumes(name):
    where = f"Change {name}_S in core/facts/dead_man.py, and keep the script's placeholder."
    assert seconds(name) == getattr(dead_man, f"{name}_S"), where


def test_witness_grant_fits_between_a_question_and_the_shortest_renewal():
    shortest_renewal_s = dead_man.SHORTEST_TTL_S + dead_man.RENEWAL_SLACK_S
    question_s = dead_man.ASK_EVERY_S + seconds("OVERSLEPT_GRACE")
    assert question_s < dead_man.WITNESS_GRANT_S, (
        f"WITNESS_GRANT_S must exceed ASK_EVERY_S plus OVERSLEPT_GRACE ({question_s:g} s), or the"
        " witnesses cannot keep the lease of a watcher that runs late."
    )
    assert shortest_renewal_s >= dead_man.WITNESS_GRANT_S, (
        f"WITNESS_GRANT_S must not exceed the shortest renewal ({shortest_renewal_s:g} s), or"
        " FIRES_WITHIN_S no longer holds."
    )


def test_witness_grant_counts_from_the_question():
    assert deadline_after(f"vouched this {ASKED_CS} pg2 0") == ASKED_CS + WITNESS_GRANT_CS


@pytest.mark.parametrize(("lease", "phase"), [("another", "armed"), ("this", "expired")])
def test_witness_extends_neither_another_lease_nor_an_expired_one(lease, phase):
    assert deadline_after(f"vouched {lease} {ASKED_CS} pg2 0", phase) == DEADLINE_CS


def test_renewal_counts_from_its_timestamp():
    assert deadline_after(f"renews 7 {ASKED_CS}") == ASKED_CS + 700


@pytest.mark.parametrize(
    ("epoch", "sent_cs"), [(6, ASKED_CS), (7, DEADLINE_CS)], ids=["older epoch", "future"]
)
def test_invalid_renewal_grants_nothing(epoch, sent_cs):
    assert deadline_after(f"renews {epoch} {sent_cs}") == DEADLINE_CS


def test_server_is_killed_at_the_deadline():
    assert run_in_watcher(f"{ARMED}NOW={DEADLINE_CS - 1}; keep_lease") == ""
    assert run_in_watcher(f"{ARMED}NOW={DEADLINE_CS}; keep_lease") == "killed"


def test_late_watcher_spares_the_server_once_and_within_the_daemons_margin():
    stalled = f"HANDLED={DEADLINE_CS - 500}; keep_lease\n"
    spared_until_cs = int(run_in_watcher(f"{ARMED}{stalled}echo $DEADLINE"))
    assert DEADLINE_CS < spared_until_cs < DEADLINE_CS + MARGIN_CS
    again = f"{ARMED}{stalled}NOW={DEADLINE_CS + MARGIN_CS}\n{stalled}"
    assert run_in_watcher(again) == "killed"


@pytest.mark.parametrize(
    ("answer", "vouches"),
    [
        ("42 1 0/0 on pg2_slot", True),
        ("42 1 0/0 on failoverd_frozen_7", False),
        ("42 1 0/0 off", False),
        ("42 2 0/0 on", False),
        ("43 1 0/0 on", False),
    ],
    ids=["standby", "frozen", "primary", "later timeline", "another cluster"],
)
def test_only_an_attached_standby_of_this_primary_vouches(answer, vouches):
    script = f"""
        FD_system_identifier=42 FD_timeline=1
        read_position() {{ BYTES=0; }}
        if judge_peer pg2 {answer}; then echo True; else echo False; fi
    """
    assert run_in_watcher(script) == str(vouches)


def test_lease_is_given_up_before_unseen_commits_can_exceed_the_daemons_estimate():
    ttl_s, still_granted_s = dead_man.TTL_S, dead_man.ASK_EVERY_S + dead_man.WITNESS_GRANT_S
    latest_cs = round((ttl_s + dead_man.FIRES_WITHIN_S - still_granted_s) * 100)
    script = f"""
        GRANT={round((ttl_s + dead_man.RENEWAL_SLACK_S) * 100)}
        is_serving() {{ :; }}
        for COVERED in $((NOW - {latest_cs})) $((NOW - {latest_cs + 1})); do
            if should_release; then echo released; else echo kept; fi
        done
    """
    assert run_in_watcher(ARMED + script).split() == ["kept", "released"]


@pytest.mark.parametrize(
    ("renewal", "result"),
    [("renews 7 $NOW 99", ""), ("renews_for 7 $NOW 350 99", ""), ("tick", "killed")],
    ids=["full", "sized", "none"],
)
def test_watcher_that_cannot_fork_kills_only_without_a_renewal(tmp_path, renewal, result):
    script = f"""
        DATA={tmp_path} PSQL='' SUSPENDED_PIDS=''
        mkfifo $DATA/events && exec 6<>$DATA/events
        read_now() {{ NOW=$((NOW + 1)); }}
        has_ended() {{ emit "{renewal}"; }}
        scan_without_forking() {{ :; }}
        kill_processes() {{ echo killed; }}
        last_resort
    """
    assert run_in_watcher(ARMED + script) == result


@pytest.mark.parametrize(
    ("silent_s", "acknowledged_lsn", "is_alone"),
    [(120, 4096, False), (150, 4096, True), (150, 0, False)],
    ids=["sender may be stale", "standby still streams", "standby is cut off"],
)
def test_idle_primary_that_cannot_ask_a_streaming_standby_is_alone(
    silent_s, acknowledged_lsn, is_alone
):
    script = f"""
        IS_SIZED=yes NOW=100000 ASKED=99000 ADVANCED=1 LAST_LSN={acknowledged_lsn}
        VOUCHED=$((ASKED - {silent_s * 100}))
        if is_alone; then echo True; else echo False; fi
    """
    assert run_in_watcher(ARMED + script) == str(is_alone)


@pytest.mark.parametrize(
    ("acknowledged_lsn", "advanced_s_ago", "results"),
    [(0, 5, "asked"), (4096, 50, "asked"), (4096, 1, "alone")],
    ids=["standby reconnects", "standby catches up", "standby has streamed all along"],
)
def test_standby_that_returns_from_a_cut_is_asked_before_the_primary_is_alone(
    acknowledged_lsn, advanced_s_ago, results
):
    script = f"""
        IS_SIZED=yes NOW=100000 ASKED=99000 VOUCHED=93000 LAST_LSN={acknowledged_lsn} LATE_TICK=0
        ADVANCED=$((NOW - {advanced_s_ago * 100})) HANDLED=$NOW VERIFIED=$NOW
        DEADLINE=$((NOW + 300)) OVERDUE_AT=$((NOW + 100)) MISSED_AT=$((NOW + 170))
        is_starved() {{ false; }}
        is_throttled() {{ false; }}
        ask_witnesses() {{ ASKED=$NOW && echo asked; }}
        note_sample $NOW 8192 99
        keep_lease
        ! is_alone || echo alone
    """
    assert run_in_watcher(ARMED + script) == results


@pytest.mark.parametrize(("ttl_cs", "limits"), [(300, "300 2.5"), (2000, "1200 10.5")])
def test_sized_arming_is_at_least_as_patient_as_a_full_one(ttl_cs, limits):
    script = f"""
        FD_sent=1 FD_ttl={ttl_cs} FD_hold=6000 FD_nonce=this FD_witnesses=pg2 FD_mode=sized
        need() {{ :; }}
        is_number() {{ :; }}
        may_act() {{ echo "$patience $ASK_SECONDS" && exit; }}
        verb_dead_man_arm
    """
    assert run_in_watcher(shell_text("dead_man") + script) == limits
