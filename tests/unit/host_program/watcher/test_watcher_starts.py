"""When the watcher restarts a crashed primary by itself (rule 19)."""

import pytest

from tests.support.watcher_script import run_in_watcher


def is_restarted(settings: str, waited_cs: int = 1000) -> bool:
    """Return whether a server that exits after 10 s of uptime is restarted that much later."""
    script = f"""
        scan_without_forking() {{ PROCESSES=; }}
        SERVER=0 PID_FILE_PID=0 CONTROL_STATE='in production' GATE_STATE=closed RESTARTS=yes
        PHASE=armed RENEWED=0 SUSPENDED=0 GONE=0 KILLED=0 CRASH_STARTS=0 IS_LONG=no
        {settings}
        SAMPLED=0 OVERDUE_AT=$((RENEWED + ${{patience:-250}})) MISSED_AT=$OVERDUE_AT
        for NOW in 1000 {1000 + waited_cs}; do notice_exit; done
        if has_crashed; then echo "$WANTS_START"; else echo no; fi
    """
    return run_in_watcher(script) == "yes"


@pytest.mark.parametrize(
    "obstacle", ["", "SERVER=", "GATE_STATE=open", "RESTARTS=no", "RENEWED=2000"]
)
def test_watcher_restarts_a_crashed_server_only_if_every_condition_holds(obstacle):
    assert is_restarted(obstacle) is not bool(obstacle)


@pytest.mark.parametrize(
    ("settings", "wait_cs"),
    [("RENEWED=700", 100), ("RENEWED=900", 500), ("PHASE=none", 250)],
    ids=["renewals were missing", "renewed until the crash", "not armed"],
)
def test_watcher_waits_only_for_a_daemon_that_may_have_seen_the_crash(settings, wait_cs):
    assert not is_restarted(settings, wait_cs - 1)
    assert is_restarted(settings, wait_cs)


@pytest.mark.parametrize(("renewed_cs", "is_left"), [(500, True), (0, False)])
def test_crash_between_the_rare_renewals_of_a_long_lease_is_left_to_the_daemon(renewed_cs, is_left):
    assert is_restarted(f"IS_LONG=yes patience=950 RENEWED={renewed_cs}", 100) is not is_left
