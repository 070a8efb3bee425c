"""The connection through which `setup`, `add` and `remove` use the daemon and wait for it."""

import contextlib
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, cast

import click

from failoverd.cli.accept import offer_host_key
from failoverd.cli.check import CHECK_S, check_lines, verdict_of
from failoverd.cli.client import TimedOut, Unreachable, ask, process_id
from failoverd.cli.context import EXIT_TIMED_OUT, EXIT_UNREACHABLE, HTTP_REFUSED, Context, fail
from failoverd.cli.copy_progress import follow_copy
from failoverd.cli.rebuild import follow_rebuild, start_rebuild
from failoverd.cli.waiting import QUIET_S, polls, wait_until
from failoverd.core.facts.cluster import Outcome
from failoverd.observability.documents import Readiness, Status
from failoverd.text import span, visible

WAIT_S = 60.0
"""How long `add` and `remove` wait for the daemon to apply a change, other than a base backup."""

SETTLE_S = 10.0
"""How long a verdict waits for the dead-man switch to be armed for a new set of nodes."""

EVERY_S = 0.1
LONG_QUIET_S = 10.0
"""How long a command without --verbose waits before it says what for."""

AGAIN = "Then run the same command again. It continues where it stopped."

_UNDER_WAY = ("rejoining", "ok")
"""The jobs of a node whose automatic rejoin has begun before the request for it arrived."""


@dataclass
class Link:
    """The connection through which `setup`, `add` and `remove` use the daemon."""

    obj: Context
    source: str | None = None
    max_rate_bytes: int | None = None
    verbose: bool = False

    def select(self, cluster: str) -> None:
        self.obj.cluster = cluster

    def status(self) -> Status | None:
        """Return the cluster's status, or None if no daemon monitors it."""
        return None if isinstance(status := self.obj.poll(), str) else status

    def require(self, purpose: str) -> Status:
        """Return the cluster's status once the daemon has finished starting.

        Exit if the daemon is not running. `purpose` tells the operator why it is needed.
        """
        if self.status() is None:
            fail(
                f"The daemon must be running, because {purpose}. Start it with `systemctl start"
                f" failoverd` or `failoverd run`.\n{AGAIN}",
                EXIT_UNREACHABLE,
            )
        return self.wait(_why_starting)

    def act(self, verb: str, body: Mapping[str, Any]) -> None:
        if body.get("cancel"):
            # A refusal means that there is nothing to cancel, as during an ordinary rejoin.
            self.obj.ask("POST", f"/api/v1/clusters/{self.obj.cluster}/{verb}", dict(body))
        else:
            self.obj.act(verb, dict(body))

    def reload(self) -> None:
        _, answer = self.obj.ask("POST", "/api/v1/reload")
        if not answer["ok"]:
            fail(
                f"The daemon did not reload the configuration: {answer['message']}\n"
                f"Fix that. {AGAIN}"
            )

    def check(self) -> Readiness | None:
        """Have the daemon run its readiness checks now. Return None if it could not."""
        with contextlib.suppress(Unreachable, TimedOut):
            path = f"/api/v1/clusters/{self.obj.cluster}/check"
            http_status, document = ask(self.obj.daemon, "POST", path, timeout_s=CHECK_S)
            return cast("Readiness", document) if http_status == 200 else None
        return None

    def process_id(self) -> int:
        assert isinstance(self.obj.daemon, str)
        return process_id(self.obj.daemon)

    def wait(self, obstacle: Callable[[Status], str]) -> Status:
        """Poll the cluster's status until there is no more reason to wait, and return that status.

        The function `obstacle` returns the reason to keep waiting, or "" if there is none. A
        restart of the daemon is tolerated. The program exits after WAIT_S seconds.
        """
        quiet_s, awaited, printed = QUIET_S if self.verbose else LONG_QUIET_S, "", ""
        for status, waited_s in polls(self.status, WAIT_S, EVERY_S):
            awaited = "the daemon does not answer" if status is None else obstacle(status)
            if status is not None and not awaited:
                return status
            if quiet_s < waited_s <= WAIT_S and awaited != printed:
                printed = awaited
                click.echo(f"Waiting, because {awaited}")
        fail(
            f"Gave up waiting: {awaited}\nFor the cause, see: failoverd check\n{AGAIN}",
            EXIT_UNREACHABLE if status is None else EXIT_TIMED_OUT,
        )

    def start_copy(self, node: str, source: str | None = None) -> None:
        not_loaded = "the daemon has not loaded the new configuration yet"
        status = self.wait(lambda now: _why_starting(now) if node in now["nodes"] else not_loaded)
        if status["nodes"][node]["host"] == Outcome.MISCONFIGURED:
            self.check()  # The daemon may not have tried the host since it was given the keys.
            self.await_hosts([node])
        start_rebuild(self.obj, node, source or self.source, max_rate_bytes=self.max_rate_bytes)

    def follow_copy(self, node: str) -> None:
        click.echo(follow_rebuild(self.obj, node, verbose=self.verbose))

    def bring_back(self, node: str, verb: str | None) -> bool:
        if verb is None:
            self._await_rejoin(node)
        else:
            path = f"/api/v1/clusters/{self.obj.cluster}/{verb}"
            code, answer = self.obj.ask("POST", path, {"node": node})
            if code in HTTP_REFUSED and self.obj.status()["nodes"][node]["job"] not in _UNDER_WAY:
                click.echo(visible(f"{node} was not brought back: {answer['message']}"), err=True)
                return False
        after = follow_copy(self.obj, node, is_rebuild=verb == "rebuild", verbose=self.verbose)
        result = after["nodes"][node]
        if result["job"] != "ok":
            click.echo(visible(result["job_detail"] or f"{node} has not rejoined."), err=True)
            return False
        click.echo(f"{node} is a standby of {after['primary']} again.")
        return True

    def _await_rejoin(self, node: str) -> None:
        def remaining_s() -> float | None:
            return self.obj.status()["nodes"][node]["rejoin_in_s"]

        limit_s = remaining_s() or 0.0
        click.echo(f"\nWaiting for {node}, which rejoins by itself within {span(limit_s + 1)}.")
        wait_until(remaining_s, lambda left: [] if left is None else [node], limit_s + SETTLE_S)

    def offer_host_key(self, node: str, target: str) -> None:
        offer_host_key(self.obj, node, target)

    def await_hosts(self, nodes: Collection[str]) -> None:
        def unusable(status: Status | None) -> list[str]:
            known = status["nodes"] if status else {}
            return [n for n in nodes if n in known and known[n]["host"] == Outcome.MISCONFIGURED]

        wait_until(self.status, unusable, SETTLE_S, every_s=EVERY_S)

    def settle(self) -> Status | None:
        """Return the status once the dead-man switch is no longer changing, or after SETTLE_S."""
        return wait_until(self.status, _why_rearming, SETTLE_S, every_s=EVERY_S)

    def print_verdict(self) -> None:
        """Print the readiness checks and the verdict. Neither affects the exit status."""
        name, readiness = self.obj.cluster, self.check()
        if readiness is None or (status := self.settle()) is None:
            click.echo(f"\n{name}: No daemon has checked the result. Run: failoverd check")
            return
        verdict, forecast = verdict_of(status, readiness)
        lines = [*filter(None, [forecast]), *check_lines(name, readiness, everything=False)]
        click.echo("\n".join(["", *lines, f"{name}: {verdict}"]))


def _why_rearming(status: Status | None) -> list[str]:
    switch = status["dead_man"] if status else None
    is_rearming = switch and not switch["armed"] and (switch["phase"] or switch["arming"])
    return ["the dead-man switch is being armed"] if is_rearming else []


def _why_starting(status: Status) -> str:
    return "the daemon is starting" if status["state"] == "starting" else ""
