"""The fence proof holds while a daemon and a host's watcher are of different releases (rule 21h).

A host keeps the scripts of an earlier release until `setup` replaces them, and does not report how
long its grants are.
"""

from failoverd.core.facts.dead_man import (
    RENEWAL_SLACK_S,
    TTL_S,
    WITNESS_GRANT_S,
    Arming,
    Phase,
    expires_at,
)
from failoverd.core.facts.values import Epoch, Instant, NodeName

# The longest times of any release. Never lower them.
RELEASED_WITNESS_GRANT_S = 3.0
RELEASED_RENEWAL_SLACK_S = 2.0
RELEASED_MARGIN_S = 2.0
"""How long after its last grant a late watcher may still let the server run."""

WITNESS = NodeName("pg2")
LEASE = Arming(NodeName("pg1"), frozenset({WITNESS}), TTL_S, Epoch(1), Phase.ARMED, 1, lease=True)
NOW, LONG_AGO = Instant(0.0), Instant(-1000.0)
TOO_SHORT = (
    "The proof would end while an installed watcher still lets the old primary accept writes."
    " `expires_at` must go on waiting for the released grant, even if new watchers grant less."
    " For a witness, that is LONGEST_WITNESS_GRANT_S."
)


def test_proof_outlasts_a_witness_grant_of_an_installed_watcher():
    proved_at = expires_at(LEASE, LONG_AGO, {WITNESS: NOW})
    assert proved_at >= RELEASED_WITNESS_GRANT_S + RELEASED_MARGIN_S, TOO_SHORT


def test_proof_outlasts_a_renewal_of_an_installed_watcher():
    proved_at = expires_at(LEASE, NOW, {WITNESS: LONG_AGO})
    assert proved_at >= TTL_S + RELEASED_RENEWAL_SLACK_S + RELEASED_MARGIN_S, TOO_SHORT


def test_new_watcher_grants_no_more_than_a_released_daemon_waits_for():
    too_long = (
        "An older daemon's proof would end while a new watcher still lets the old primary accept"
        " writes. Say in docs/upgrade.md and CHANGELOG.md that every daemon must be upgraded before"
        " `setup` is run, and then raise the released time in this file and, for a witness, in"
        " LONGEST_WITNESS_GRANT_S."
    )
    assert WITNESS_GRANT_S <= RELEASED_WITNESS_GRANT_S, too_long
    assert RENEWAL_SLACK_S <= RELEASED_RENEWAL_SLACK_S, too_long
