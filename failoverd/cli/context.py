"""Helpers for all commands: daemon requests, cluster selection, questions and exit statuses."""

import contextlib
import functools
import os
import sys
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, NoReturn, cast

import click

from failoverd import changes
from failoverd.text import listed
lazy from failoverd.cli.client import (
    DEFAULT_CONFIG,
    OtherDaemon,
    Remote,
    TimedOut,
    Unreachable,
    ask,
    config_path,
    is_loaded_file,
    socket_path,
)
lazy from failoverd.config.document import ConfigurationErrors
lazy from failoverd.config.load import load
lazy from failoverd.config.models import Configuration
lazy from failoverd.observability.documents import OfferedCommand, Status

EXIT_REFUSED, EXIT_USAGE, EXIT_UNREACHABLE, EXIT_TIMED_OUT, EXIT_CONFIG = 1, 2, 3, 4, 78
HTTP_FAILED = 500
HTTP_REFUSED = range(400, 500)
NO_ACTS = (404, 405)
QUERIES = ("check", "diff", "rehearsal", "restart-plan")
"""The POST routes that change nothing."""
IDENTIFY_S, BRIEFLY_S = 10.0, 3.0
"""How long the daemon may take to name its file, if the command cannot or can go on without it."""


class Context:
    """The global options, and the connection to the daemon."""

    def __init__(
        self,
        config: str | None,
        socket: str | None,
        cluster: str | None,
        there: Remote | None = None,
        *,
        reads_file: bool = False,
        reports_on_file: bool = False,
    ) -> None:
        self.config = config_path(config)
        self._socket, self._remote = socket, there
        self._is_about_file = reads_file or bool(config or os.environ.get("FAILOVERD_CONFIG"))
        self._needs_same_file = reads_file or reports_on_file
        self._is_default = there is None and not (socket or os.environ.get("FAILOVERD_SOCKET"))
        self.wanted = cluster
        self.yes, self.wait, self.timeout_s = False, True, 0.0

    def address_for(self, text: str | None = None) -> str | Remote:
        """Return where the daemon listens, whichever file it runs with. `text` is the file's."""
        return self._remote or socket_path(self.config, self._socket, text)

    @functools.cached_property
    def daemon(self) -> str | Remote | OtherDaemon:
        """The daemon to ask.

        For a command that is about the file, a daemon that runs with another file counts as none,
        because its answers would pass for results about that file. Any other command uses the file
        only to find the daemon.
        """
        address = self.address_for()
        if isinstance(address, Remote) or not self._is_about_file:
            return address
        needs_answer = self._needs_same_file and self.config != DEFAULT_CONFIG
        timeout_s = IDENTIFY_S if needs_answer else BRIEFLY_S
        try:
            status, loaded = ask(address, "GET", "/api/v1/configuration", None, timeout_s)
        except Unreachable:
            return address
        except TimedOut as error:
            return OtherDaemon(self.config, timeout=str(error)) if needs_answer else address
        if status != 200 or "file" not in loaded:
            return address
        if is_loaded_file(self.config, loaded):
            return address
        fact = f"daemon on {address} runs with {loaded['file']}"
        if not self._needs_same_file:
            click.echo(f"WARNING: the {fact}, not {self.config}", err=True)
            return address
        click.echo(f"The {fact}, so it is not used.", err=True)
        return OtherDaemon(self.config)

    def ask(
        self,
        method: str,
        where: str,
        body: dict[str, Any] | None = None,
        timeout_s: float = 10.0,
    ) -> tuple[int, Any]:
        """Send a request to the daemon. Exit with status 3 or 4 if it does not respond."""
        is_command = method == "POST" and where.rpartition("/")[2] not in QUERIES
        if is_command:
            changes.begin_change()
        try:
            status, answer = ask(self.daemon, method, where, body, timeout_s)
        except Unreachable as error:
            fail(self.why_unreachable(error), EXIT_UNREACHABLE)
        except TimedOut as error:
            fail(str(error), EXIT_TIMED_OUT)
        if is_command and status in HTTP_REFUSED:
            changes.retract_change()
        if method == "POST" and isinstance(self.daemon, Remote) and status in NO_ACTS:
            reason = "the daemon does not accept remote commands, or does not know this command"
            fail(
                f"refused by {self.daemon.url}: {reason}; see daemon.token_file, which must be set"
                " in the daemon's configuration to allow remote commands"
            )
        if status >= HTTP_FAILED:
            fail(f"the daemon failed to handle the request (HTTP {status}); see its log")
        return status, answer

    def why_unreachable(self, error: Unreachable) -> str:
        """Return the message to print when the daemon cannot be reached.

        If the default configuration file does not exist, the message suggests `failoverd setup`.
        """
        try:
            Path(self.config).stat()
        except FileNotFoundError:
            if self._is_default and not isinstance(self.daemon, OtherDaemon):
                return (
                    f"failoverd is not set up yet: there is no {self.config}.\n"
                    "To set it up: failoverd setup HOST..."
                )
        except OSError:
            pass  # The file may exist in a directory that this user cannot read.
        return str(error)

    def statuses(self) -> list[Status]:
        """Return the status of the selected cluster, or of all clusters if none is selected.

        Exit with status 1 if the selected cluster does not exist.
        """
        _, body = self.ask("GET", "/api/v1/clusters")
        statuses: list[Status] = body["clusters"]
        names = self.selected([status["cluster"] for status in statuses])
        return [status for status in statuses if status["cluster"] in names]

    def selected(self, clusters: Collection[str]) -> list[str]:
        """Return those of the clusters that --cluster selects. Exit with 1 if it names another."""
        if self.wanted not in (None, *clusters):
            fail(f"unknown cluster {self.wanted}; the clusters are {', '.join(clusters)}")
        return [name for name in clusters if self.wanted in (None, name)]

    @functools.cached_property
    def cluster(self) -> str:
        """The name of the cluster given with --cluster, or of the daemon's only cluster."""
        return only_cluster([status["cluster"] for status in self.statuses()])

    def poll(self) -> Status | str:
        """Return the cluster's status, or the reason why the daemon did not give it."""
        try:
            code, status = ask(self.daemon, "GET", f"/api/v1/clusters/{self.cluster}")
        except (Unreachable, TimedOut) as error:
            return str(error)
        return cast("Status", status) if code == 200 else f"the daemon answered with HTTP {code}"

    def status(self) -> Status:
        return cast("Status", self.ask("GET", f"/api/v1/clusters/{self.cluster}")[1])

    def with_primary(self) -> tuple[Status, str]:
        """Return the status and the primary's name. Exit with 1 if the primary is not known."""
        status = self.status()
        if status["primary"] is None:
            fail(f"refused: the primary is not known yet. {status['sentence']}")
        return status, status["primary"]

    def act(
        self,
        verb: str,
        body: dict[str, Any],
        accepted: str = "",
        *,
        why_needless: Callable[[Status], str] = lambda _: "",
    ) -> bool:
        """Send a command to the daemon, and print the message `accepted` if it is accepted.

        Exit if the daemon refuses it, unless `why_needless` finds that the cluster is already in
        the wanted state. In that case, print its reason and return False.
        """
        http_status, answer = self.ask("POST", f"/api/v1/clusters/{self.cluster}/{verb}", body)
        if not answer["ok"]:
            status = self.poll()
            is_known = http_status == 409 and not isinstance(status, str) and is_leader(status)
            reason = why_needless(cast("Status", status)) if is_known else ""
            offer = offer_of(status, verb, body)
            if not reason or (offer and offer["needless_because"]):
                exit_refused(status, verb, body, answer["message"])
            say_unchanged(reason)
        elif accepted:
            click.echo(accepted)
        return bool(answer["ok"])

    def begin_dry_run(self) -> bool:
        """With --json, go on as with --yes, but only up to the first change. Else return False."""
        if is_reported := changes.begin_dry_run():
            self.yes = True
        return is_reported

    def announce(self, what: str) -> str:
        """Ask whether to do `what`, and return the text to print once the daemon has accepted it.

        With --yes, nothing is printed yet, so that a refused command announces nothing.
        """
        if self.yes:
            return f"{what}\n"
        self.confirm(what)
        return ""

    def confirm(self, what: str, *, err: bool = False) -> None:
        """Print what is about to happen and ask for confirmation, unless --yes was given."""
        click.echo(what, err=err)
        if self.yes:
            return
        require_terminal()
        if not click.confirm("Continue?", err=err):
            fail("Nothing was done.")

    def confirm_on_terminal(self, *warnings: str | None) -> None:
        """Print any warnings. On a terminal, then ask for confirmation, unless --yes was given."""
        if text := "\n".join(f"{warning}." for warning in warnings if warning):
            click.echo(text)
            if not self.yes and sys.stdin.isatty() and not click.confirm("Continue?"):
                fail("Nothing was done.")

    def confirm_resuming(self, status: Status) -> None:
        """Warn if ending the pause may start a failover right away, or makes commits wait."""
        synchronous, hang = status["synchronous"], None
        if status["paused_by"] and not synchronous["relaxed_by"]:
            hang = synchronous["strict_warning"]
        self.confirm_on_terminal(status["resume_warning"], hang)

    def configuration(self, *, check_files: bool = True) -> Configuration:
        """Load the configuration file. If it is invalid, print every error and exit with 78."""
        try:
            return load(Path(self.config), check_files=check_files)
        except ConfigurationErrors as errors:
            fail(str(errors), EXIT_CONFIG)

    def local_configuration(self) -> Configuration | None:
        """Return the configuration, or None if it cannot be loaded or the daemon is remote."""
        if not isinstance(self.daemon, Remote):
            with contextlib.suppress(ConfigurationErrors):
                return load(Path(self.config), check_files=False)
        return None


def fail(text: str, status: int = EXIT_REFUSED) -> NoReturn:
    click.echo(text, err=True)
    sys.exit(status)


def say_unchanged(reason: str) -> None:
    click.echo(f"Nothing was changed: {reason}.")


def is_leader(status: Status) -> bool:
    """Return whether the daemon takes commands. The status of any other may be out of date."""
    leadership = status.get("leadership")
    return leadership is None or leadership["leads"]


def offer_of(status: Status | str, verb: str, body: dict[str, Any]) -> OfferedCommand | None:
    """Return the daemon's record of a command, if that was recently one of the next steps."""
    offers = () if isinstance(status, str) else status["offered_commands"]
    matches = (o for o in offers if o["verb"] == verb and o["fields"].items() <= body.items())
    return next(matches, None)


def exit_refused(status: Status | str, verb: str, body: dict[str, Any], why: str) -> NoReturn:
    """Exit with status 1, or with 0 if the command is a step whose goal has been reached."""
    offer = offer_of(status, verb, body)
    if offer is None or not offer["needless_because"]:
        fail(f"refused: {why}")
    click.echo(f"This step is no longer needed: {offer['needless_because']}.")
    sys.exit(0)


def only_cluster(names: list[str]) -> str:
    if len(names) > 1:
        choices = ", ".join(names)
        fail(f"there are several clusters ({choices}): choose one with --cluster", EXIT_USAGE)
    return names[0]


def require_node(node: str, nodes: Collection[str]) -> None:
    if node not in nodes:
        fail(f"refused: unknown node {node!r}; the nodes are {listed(nodes)}")


def require_terminal() -> None:
    if not sys.stdin.isatty():
        fail(
            "refused: this command needs confirmation, but there is no terminal; pass --yes to"
            " confirm"
        )
