"""The watcher of a slow host leaves its CPU time to the daemon's renewals, and to the server."""

import pytest

from tests.support.watcher_script import run_in_watcher

MISSED = """
    ID=this EPOCH=7 PHASE=armed GRANT=700 IN_UNIT=yes STOPPING=no IS_SIZED=yes IS_LONG=no
    NOW=100000 RENEWED=$((NOW - 200)) DEADLINE=$((NOW + 150)) SPARED=short MISSED_AT=$NOW
    SENT=$NOW SAMPLED=$NOW LATE_SAMPLE=0 LATE_TICK=0 DELAYED_TICK=0 STALLED=0 RELEASED=0
    FD_peers='pg2 host=pg2' WITNESSES=pg2 OVERDUE_AT=0 COVERED=$NOW
    LINE_END='
'
    SUSPENDED_PIDS='' HAS_ANSWERED=no LOGGED_IN=0 HOLD=6000 HELD=$NOW
    is_serving() { :; }
    is_starved() { [ "$((NOW - LATE_TICK))" -lt 1000 ]; }
    read_backend() { STATE=$BACKEND_STATE; }
    ask_in_session() { false; }
    in_background() { echo "$1"; }
"""
"""A short lease whose renewal has just been missed."""
UNANSWERED = "SENT=$((NOW - 50)) SAMPLED=$((NOW - 150))"
SUSPENDED = "SUSPENDED_PIDS=1 SUSPENDED=$((NOW - 200))"
TWO_PEERS = "FD_peers='pg2 host=pg2\npg3 host=pg3'"


@pytest.mark.parametrize(
    ("state", "logs_in"),
    [
        ("", True),
        ("LATE_SAMPLE=$NOW", False),
        ("LATE_TICK=$NOW", False),
        (f"{UNANSWERED} BACKEND_STATE=R", False),
        (f"{UNANSWERED} BACKEND_STATE=D", True),
        ("LATE_SAMPLE=$NOW IS_SIZED=no", True),
        ("LATE_SAMPLE=$NOW STOPPING=yes", True),
        ("LATE_SAMPLE=$NOW SPARED=no", True),
        ("LATE_SAMPLE=$NOW SPARED=no DEADLINE=$((NOW + 400))", False),
        (f"LATE_SAMPLE=$NOW {SUSPENDED}", True),
        (f"LATE_TICK=$NOW {SUSPENDED}", False),
        (f"LATE_TICK=$NOW {SUSPENDED} RENEWED=$((NOW - 1500))", True),
        (f"LATE_TICK=$NOW {TWO_PEERS}", True),
        (f"LATE_TICK=$NOW {TWO_PEERS} {SUSPENDED}", True),
    ],
)
def test_login_waits_for_a_late_renewal_only_while_that_risks_no_kill(state, logs_in):
    assert run_in_watcher(f"{MISSED}{state}\nask_witnesses") == "ask_witness" * logs_in


@pytest.mark.parametrize(("age_cs", "verdict"), [(500, "keeps"), (1500, "releases")])
def test_suspension_gives_up_a_sized_lease_only_without_the_daemon(age_cs, verdict):
    script = f"""{SUSPENDED} RENEWED=$((NOW - {age_cs}))
        if should_release; then echo releases; else echo keeps; fi"""
    assert run_in_watcher(MISSED + script) == verdict


@pytest.mark.parametrize(("left_cs", "output"), [(1200, ""), (600, "suspended")])
def test_stall_suspends_the_server_only_near_the_end_of_a_long_lease(left_cs, output):
    script = f"""IS_LONG=yes SPARED=no LATE_TICK=$NOW STALLED=$NOW DEADLINE=$((NOW + {left_cs}))
        is_recent() {{ [ "$1" = "$NOW" ]; }}
        is_not_stopped() {{ :; }}
        report() {{ :; }}
        begin_suspension() {{ echo suspended; }}
        suspend_if_overloaded"""
    assert run_in_watcher(MISSED + script) == output


@pytest.mark.parametrize(
    ("length_cs", "renewals", "heartbeats"), [(700, 12, 12), (2200, 12, 4), (2200, 1, 5)]
)
def test_long_lease_needs_fewer_heartbeats_until_a_renewal_is_missed(
    length_cs, renewals, heartbeats
):
    script = f"""
        has_ended() {{ false; }}
        send_heartbeat() {{ SENT=$NOW SAMPLED=$NOW && echo sent; }}
        for second in $(seq 12); do
            [ "$second" -gt {renewals} ] || renew 7 "$NOW" {length_cs}
            NOW=$((NOW + 100))
            keep_session
        done"""
    assert len(run_in_watcher(MISSED + script).split()) == heartbeats
