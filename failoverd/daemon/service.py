"""The daemon process: signals, systemd integration, the HTTP servers and clean shutdown."""

import asyncio
import contextlib
import gc
import os
import signal
import socket
import sys
from collections.abc import Coroutine
from pathlib import Path

from aiohttp import web

from failoverd import clock
from failoverd.api.commands import serve_control, tcp_application
from failoverd.api.page import MANY_CLUSTERS
from failoverd.api.server import limited, listen, runner_of
from failoverd.config.accepted_secrets import ACCEPTED, accepted_file
from failoverd.config.daemon_section import Daemon
from failoverd.config.document import ConfigurationErrors
from failoverd.config.files import server_tls
from failoverd.config.load import load
from failoverd.config.models import Configuration
from failoverd.core.reporting.sentences import state_sentence
from failoverd.core.state.events import OperatorFailover, OperatorPause, OperatorResume, Trigger
from failoverd.core.state.states import StateName, name_of
from failoverd.daemon.cluster_tasks import end_when_out_of_memory
from failoverd.daemon.clusters import Clusters
from failoverd.daemon.poll_schedule import sleep_until_beat
from failoverd.daemon.requests import Requests
from failoverd.daemon.single_instance import WatchedAlready
from failoverd.journal.errors import JournalError
from failoverd.journal.inherited import note_inherited
from failoverd.journal.pruning import Bounds
from failoverd.journal.store import Journal
from failoverd.observability import log
from failoverd.resolver import RESOLVER
from failoverd.transport.addresses import ResolvingLoop
from failoverd.transport.local import FAILED_OUTPUTS

EX_CONFIG = 78
LISTEN_AGAIN_S = 5.0
STATUS_EVERY_S = 1.0

COLLECT_AFTER = 20_000
"""The number of allocations between two runs of Python's garbage collector.

With the default of 700, each second's probe results reach the oldest generation and trigger a full
collection every few seconds. With 200 clusters that is a tenth of the CPU time, in pauses of 0.1 s.
"""


def notify(message: str) -> None:
    """Send systemd a notification as one datagram to $NOTIFY_SOCKET. Source: sd_notify(3)."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as s:
        s.connect(address)
        s.sendall(message.encode())


def status_lines(clusters: Clusters) -> list[str]:
    """Return one status line per cluster, for display by `systemctl status`.

    If there are many clusters, those under normal monitoring are left out.
    """
    few = len(clusters.monitored) <= MANY_CLUSTERS
    lines = [
        f"{name}: {state_sentence(cluster.supervisor.machine)}"
        for name, cluster in clusters.monitored.items()
        if few or name_of(cluster.supervisor.machine.state) is not StateName.WATCHING
    ]
    return lines if few else [f"{len(clusters.monitored)} clusters", *lines[:MANY_CLUSTERS]]


def _open_journal(configuration: Configuration) -> Journal:
    """Open the journal, which migrates that of an earlier release. Raises JournalError."""
    own = configuration.daemon
    note_inherited(own.state_dir, configuration.clusters, is_shared=own.leadership.kind != "none")
    bounds = Bounds(own.journal_size, own.journal_age)
    return Journal(own.state_dir, bounds, alert=log.logger().error)


def run(path: Path) -> int:
    """Run the daemon until it is stopped. Return the exit status: 78 for a configuration error."""
    try:
        configuration = load(path)
    except ConfigurationErrors as errors:
        print(errors, file=sys.stderr)  # noqa: T201 - there is no log yet
        return EX_CONFIG
    log_settings = configuration.daemon.log
    interactive = sys.stdout.isatty() and "format" not in log_settings.model_fields_set
    log_format = "console" if interactive else log_settings.format
    log.start_logging(log_settings.level, log_format, monotonic=clock.monotonic)
    try:
        journal = _open_journal(configuration)
    except JournalError as error:
        log.logger().error(str(error))
        log.stop_logging()
        return 1
    leave_to_owner(journal.directory)
    for file in journal.older_files():
        log.logger().info(f"an old journal is kept in {file}; delete it when no longer needed")
    RESOLVER.keep_in(journal.directory / "addresses.json", log.logger().warning)
    FAILED_OUTPUTS.keep_in(journal.directory / "output", journal.in_background)
    ACCEPTED.keep_in(accepted_file(configuration.daemon.control_socket), log.logger().warning)
    try:
        clusters = Clusters(configuration, path, journal)
        gc.freeze()  # Objects created at startup are permanent, so collections can skip them.
        gc.set_threshold(COLLECT_AFTER)
        gc.enable()
        with asyncio.Runner(loop_factory=ResolvingLoop) as runner:
            runner.run(end_when_out_of_memory(Service(clusters, configuration.daemon).run()))
    except (JournalError, ControlSocketFailed) as error:
        log.logger().error(str(error))
        return 1
    except BaseExceptionGroup as errors:
        conflict = leaf_of(errors, WatchedAlready)
        if conflict is None:
            raise
        log.logger().error(str(conflict))
        return EX_CONFIG
    finally:
        journal.close()
        leave_to_owner(journal.directory)
        log.stop_logging()
    return 0


def leaf_of(errors: BaseExceptionGroup, kind: type[Exception]) -> BaseException | None:
    """Return the first exception of type `kind` in a group or its subgroups, or None."""
    error: BaseException | None = errors.subgroup(kind)
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def leave_to_owner(directory: Path) -> None:
    """If running as root, chown every file in a directory to the directory's owner.

    The service runs as that owner.
    """
    owner = directory.stat()
    if os.geteuid() == 0 != owner.st_uid:
        for file in directory.rglob("*"):
            os.chown(file, owner.st_uid, owner.st_gid, follow_symlinks=False)


class ControlSocketFailed(Exception):  # noqa: N818  # The name states what happened.
    """The control socket could not be created, so no command could reach this daemon."""


class Service:
    """Runs the clusters together with the signal handlers, HTTP servers and systemd updates."""

    def __init__(self, clusters: Clusters, settings: Daemon) -> None:
        self._clusters = clusters
        self._requests = Requests(clusters)
        self._settings = settings
        self._control_socket = settings.control_socket
        self._port: asyncio.Server | None = None
        self._stop_signals = 0
        self._main: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        self._main = asyncio.current_task()
        loop = asyncio.get_running_loop()
        handlers = {
            signal.SIGTERM: self._stop,
            # Under systemd this is the unit's RestartKillSignal, and elsewhere it is Ctrl-C.
            signal.SIGINT: lambda: self._stop(is_restart="NOTIFY_SOCKET" in os.environ),
            signal.SIGHUP: lambda: self._begin(self._reload()),
            signal.SIGUSR1: lambda: self._begin(self._fail_over()),
            signal.SIGUSR2: lambda: self._begin(self._pause_or_resume()),
        }
        for number, handler in handlers.items():
            loop.add_signal_handler(number, handler)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, handlers.keys())
        runners = [await self._serve_control()]
        try:
            async with asyncio.TaskGroup() as group:
                background = [
                    group.create_task(self._serve(runners)),
                    group.create_task(self._notify_systemd()),
                ]
                log.logger().info(
                    "failoverd is running",
                    control_socket=str(self._control_socket),
                    state_dir=str(self._settings.state_dir),
                )
                notify("READY=1\nSTATUS=starting")
                await self._clusters.run()
                for task in background:
                    task.cancel()
        except asyncio.CancelledError:
            log.logger().warning(
                "a second signal stopped failoverd immediately: the next start resumes the failover"
            )
        finally:
            notify("STOPPING=1")
            if self._port is not None:
                self._port.close()
            for runner in runners:
                await runner.cleanup()
            with contextlib.suppress(FileNotFoundError):
                self._control_socket.unlink()
        log.logger().info("failoverd has stopped")

    async def _serve_control(self) -> web.AppRunner:
        try:
            return await serve_control(self._requests, self._control_socket)
        except OSError as error:
            raise ControlSocketFailed(
                f"cannot create the control socket {self._control_socket}: {error.strerror};"
                " set daemon.control_socket to a path in a directory that this user can write to"
            ) from error

    async def _serve(self, runners: list[web.AppRunner]) -> None:
        """Listen on the TCP port. If that fails, log it and retry; monitoring continues."""
        where, tls = self._settings.listen, self._settings.tls
        host, _, port = where.rpartition(":")
        limit = limited(clock.monotonic)
        runner = runner_of(tcp_application(self._requests, self._settings, limit))
        await runner.setup()
        runners.append(runner)
        while True:
            try:
                context = None if tls is None else server_tls(tls)
                self._port = await listen(runner, host.strip("[]"), int(port), context)
            except OSError as error:
                log.logger().error(f"cannot listen on {where}: {error}; trying again")
                await asyncio.sleep(LISTEN_AGAIN_S)
            else:
                scheme = "http" if tls is None else "https"
                log.logger().info(f"listening on {scheme}://{where}")
                return

    async def _notify_systemd(self) -> None:
        """Report the status to systemd regularly.

        Watchdog pings are sent only while the monitoring of every cluster is making progress.
        """
        microseconds = int(os.environ.get("WATCHDOG_USEC", "0") or "0")
        pause = min(STATUS_EVERY_S, microseconds / 2e6) if microseconds else STATUS_EVERY_S
        reported: list[str] = []
        while True:
            if microseconds and self._clusters.alive():
                notify("WATCHDOG=1")
            lines = status_lines(self._clusters)
            if self._stop_signals and self._clusters.in_procedure:
                lines = [*lines, "finishing the failover before stopping"]
                notify("EXTEND_TIMEOUT_USEC=30000000")
            if lines != reported:
                notify(f"STATUS={'; '.join(lines)}".replace("\n", " "))
                reported = lines
            await sleep_until_beat(pause)

    def _begin(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _stop(self, *, is_restart: bool = False) -> None:
        self._stop_signals += 1
        if self._stop_signals > 1:
            if self._main is not None:
                self._main.cancel()
            return
        if self._clusters.in_procedure:
            log.logger().warning(
                "waiting for the failover in progress to finish before shutting down; a second"
                " signal stops failoverd immediately"
            )
        self._clusters.request_stop(is_restart=is_restart)

    async def _reload(self) -> None:
        microseconds = int(clock.monotonic() * 1e6)
        notify(f"RELOADING=1\nMONOTONIC_USEC={microseconds}")
        refused = await self._clusters.reload("SIGHUP")
        if refused is None:
            log.logger().info("the configuration was reloaded")
        else:
            log.logger().error(f"the configuration was not reloaded, nothing changed: {refused}")
        notify("READY=1")

    async def _fail_over(self) -> None:
        names = self._requests.clusters()
        if len(names) != 1:
            why = "it cannot say which one to fail over; run: failoverd failover --cluster NAME"
            log.logger().error(f"SIGUSR1 is ignored with several clusters, because {why}")
            for name in names:
                self._requests.note_signal(
                    name, "SIGUSR1", f"there are several clusters, and {why}"
                )
            return
        command = OperatorFailover(Trigger.SIGNAL, "SIGUSR1")
        self._note_result(names[0], "SIGUSR1", await self._requests.submit(names[0], command))

    async def _pause_or_resume(self) -> None:
        for name, cluster in tuple(self._clusters.monitored.items()):
            paused = cluster.supervisor.machine.paused_by is not None
            command = OperatorResume("SIGUSR2") if paused else OperatorPause("SIGUSR2")
            self._note_result(name, "SIGUSR2", await self._requests.submit(name, command))

    def _note_result(self, cluster: str, signal_name: str, refused: str | None) -> None:
        self._requests.note_signal(cluster, signal_name, refused)
        if refused is not None:
            log.logger().warning(f"{signal_name} was refused: {refused}")
