"""Scenarios in which followers' reports must, or must not, affect the decision."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import Plan

Planned = Callable[..., Plan]
HONEST = ("honest", "honest", "honest")
"""With working fence agents, only followers' reports keep a primary from being powered off."""
LEASED = {"daemons": 3, "lease_s": 5.0, "agents": HONEST}
ALONE = Fault(6.0, "followers alone reach it", "writer", 15.0)
GONE = Fault(6.0, "power loss", "writer", 25.0)


def follower_scenarios(plan: Planned, every: int) -> Iterator[tuple[str, Plan]]:
    yield "followers tell that a host is lost", plan(GONE, failovers=1, by=18.0, **LEASED)
    two = {**LEASED, "daemons": 2}
    yield "a follower tells that a host is lost", plan(GONE, failovers=1, by=18.0, **two)
    blind = Fault(6.0, "the leader sees nobody", "writer", 25.0)
    yield "a leader that sees nobody, and all is well", plan(blind, failovers=0, **LEASED)
    yield (
        "a leader that sees nobody, and then a host is lost",
        plan(blind, replace(GONE, at=14.0), failovers=1, by=24.0, **LEASED),
    )
    for n in range(0, 10, every):
        at = round(5.0 + n * 0.37, 2)
        for number, whom in ((0, "applications and followers"), (1, "followers alone")):
            alone = replace(ALONE, at=at, number=number)
            yield f"{whom} reach it from {at} on", plan(alone, failovers=0, seed=n, **LEASED)
            yield (
                f"{whom} reach it from {at} on, of two",
                plan(alone, failovers=0, seed=n, **two),
            )
        later = replace(GONE, at=round(at + 4.0 + n * 0.3, 2))
        yield (
            f"followers alone reach it from {at} on, and then nobody does",
            plan(
                replace(ALONE, at=at, lasts=30.0), later, failovers=1, by=later.at + 12.0, seed=n,
                **LEASED,
            ),
        )  # fmt: skip
        for kind, lasts in (("a follower is cut from etcd", 25.0), ("a follower stalls", 9.0)):
            # The follower's last report says that the primary is up, and counts until it expires.
            old = Fault(round(at - 0.6 + n * 0.1, 2), kind, "writer", lasts, n)
            gone = replace(GONE, at=at)
            yield (
                f"an old report: {kind} at {old.at}, and a host is lost at {at}",
                plan(old, gone, failovers=1, by=at + 15.0, seed=n, **LEASED),
            )
            yield (
                f"an old report of two: {kind} at {old.at}, and a host is lost at {at}",
                plan(old, gone, failovers=1, by=at + 15.0, seed=n, **two),
            )
        turns = Fault(round(at + n * 0.5, 2), "cut from etcd", "writer", 9.0, 1)
        yield (
            f"followers alone reach it from {at} on, and the leader is cut off at {turns.at}",
            plan(replace(ALONE, at=at), turns, failovers=0, seed=n, **LEASED),
        )
