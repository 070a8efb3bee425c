"""PgBouncer as a redirect target: rewrite its database entries, then PAUSE, RELOAD and RESUME.

RESUME is attempted whatever fails in between. A paused database does not count as redirected, so
the redirect is retried until it is resumed. Source: PgBouncer, "Admin console".
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import functools
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass

from failoverd.config import redirect_section as section
from failoverd.config.files import reveal
from failoverd.core.facts.addresses import canonical_address
from failoverd.core.facts.cluster import NodeName, Outcome
from failoverd.core.state.effects import Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget
from failoverd.transport.error_outcomes import os_error_text
from failoverd.transport.host import Host, HostAnswer
from failoverd.transport.pgbouncer import Console, ConsoleAnswer, connect
from failoverd.transport.postgres import SqlAddress

MARK = "; written by failoverd: its databases are led to the primary (docs/redirect.md)"


async def _databases(console: Console, attempt: RedirectAttempt) -> dict[str, dict[str, str]]:
    """Return the rows of SHOW DATABASES, by database name.

    SHOW DATABASES does not show that PgBouncer as a whole is paused. In that case, this function
    marks every row as paused.
    """
    rows = (await _run(console, "SHOW DATABASES", attempt)).rows
    state = await console.run("SHOW STATE")  # an error before PgBouncer 1.19
    paused = any(
        row.get("key") in ("paused", "suspended") and row.get("value") == "yes"
        for row in state.rows
    )
    override = {"paused": "1"} if paused else {}
    return {row.get("name", ""): {**row, **override} for row in rows}


_PER_PROCESS_SETTINGS = ("unix_socket_dir", "pidfile", "logfile", "peer_id")
"""Settings that distinguish processes sharing one port. Source: PgBouncer, so_reuseport."""

TRIES = 6
"""How many console connections to open for each PgBouncer process that may share the port.

The kernel assigns connections to processes at random. With this many, about one probe in a thousand
misses a process.
"""


async def _pause_database(
    console: Console, name: str, attempt: RedirectAttempt, limit_s: float, *, kill: bool
) -> bool:
    """Pause one database. Return False if a transaction is still running at the timeout."""
    command, ignored = f'PAUSE "{name}"', ("no such database", *ALL_PAUSED)
    try:
        answer = await _run(console, command, attempt, limit_s, ignored)
        if kill and any(text in answer.error for text in ALL_PAUSED):
            await _run(console, "RESUME", attempt, ignore=("not paused",))
            await _run(console, command, attempt, limit_s, ignored)
    except TimeoutError:
        return False
    return True


ALL_PAUSED = ("already suspended/paused", "already paused")
"""PgBouncer's error when it is paused as a whole, before and since version 1.26.

Single databases cannot be resumed then.
"""

RELOAD_FAILED = "RELOAD failed"
"""The error of PgBouncer 1.25 and later if any part of a reload fails, such as that of TLS.

The databases may have been loaded nevertheless, so only SHOW DATABASES decides.
"""


async def _run(
    console: Console,
    command: str,
    attempt: RedirectAttempt,
    limit_s: float | None = None,
    ignore: Sequence[str] = (),
) -> ConsoleAnswer:
    began = attempt.context.monotonic()
    try:
        answer = await console.run(command, limit_s)
    except TimeoutError:
        attempt.note(command, "timed out", began)
        raise
    shown = "\n".join(" ".join(f"{k}={v}" for k, v in row.items()) for row in answer.rows)
    attempt.note(command, answer.error or shown or "done", began)
    if answer.error and not any(text in answer.error for text in ignore):
        raise RedirectFailed(f"{command}: {answer.error}")
    return answer


def _unreachable(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "PgBouncer's admin console timed out"
    return f"cannot connect to PgBouncer's admin console: {os_error_text(error)}"


def _content(read: HostAnswer) -> str:
    try:
        return base64.b64decode(read.field("content_b64")).decode(errors="replace")
    except ValueError:
        raise RedirectFailed(
            "the file content returned by PgBouncer's host could not be decoded"
        ) from None


@dataclass(frozen=True, slots=True)
class PgBouncer(RedirectTarget):
    """A PgBouncer whose databases are defined in a file that failoverd writes.

    Its admin console is used to make clients wait during the change.
    """

    config: section.PgBouncer
    addresses: Mapping[NodeName, tuple[str, int]]
    host: Host
    """The host that the databases file is on."""

    @property
    def databases(self) -> Mapping[str, str]:
        return self.config.databases

    @property
    def admin(self) -> SqlAddress:
        config, secret = self.config, self.config.password
        revealed = functools.partial(reveal, secret) if secret is not None else lambda: None
        return SqlAddress(
            config.host, config.port, config.user, "pgbouncer", revealed, config.sslmode
        )

    async def look(self, attempt: RedirectAttempt) -> TargetReport:
        """Report where PgBouncer's databases point, and whether any are paused or disabled.

        Raises RedirectFailed if PgBouncer is unreachable or its databases file is not writable. The
        file is checked here so that a problem is noticed before a failover has to rewrite it.
        """
        began = attempt.context.monotonic()
        try:
            async with self._processes(attempt) as processes:
                shown = [await _databases(console, attempt) for (console,) in processes]
        except OSError as error:
            raise RedirectFailed(_unreachable(error)) from None
        read = await self._call(attempt, mode="read")
        if read.outcome is Outcome.OK and not read.done:
            raise RedirectFailed(self._not_written(read))
        missing = [
            name for name in self.databases if any(name not in databases for databases in shown)
        ]
        if missing:
            sentence = (
                f"PgBouncer has no database {' and '.join(missing)}: does it include"
                f" {self.config.file}?"
            )
            return attempt.seen(began, frozenset(), sentence)
        rows = [(name, databases[name]) for databases in shown for name in self.databases]
        endpoints = dict.fromkeys(
            (name, row.get("host", ""), row.get("port", "")) for name, row in rows
        )
        nodes = {
            (canonical_address(host), str(port)): node
            for node, (host, port) in self.addresses.items()
        }
        points_at = {nodes.get((canonical_address(host), port)) for _, host, port in endpoints}
        where = frozenset(node for node in points_at if node is not None)
        sentence = ", ".join(f"{name} at {host}:{port}" for name, host, port in endpoints)
        marked = {
            mark: sorted({name for name, row in rows if row.get(mark) == "1"})
            for mark in ("paused", "disabled")
        }
        flags = "".join(
            f"; {mark}: {' and '.join(names)}" for mark, names in marked.items() if names
        )
        has_unknown_host = None in points_at
        return attempt.seen(
            began,
            frozenset() if has_unknown_host else where,
            f"{sentence}{flags}",
            paused=bool(marked["paused"]),
        )

    @contextlib.asynccontextmanager
    async def _processes(
        self, attempt: RedirectAttempt, sessions: int = 1
    ) -> AsyncIterator[list[list[Console]]]:
        """Open the given number of admin console sessions to each PgBouncer process on the port.

        With so_reuseport, several processes share a port and the kernel picks one per connection,
        so we keep connecting until no new process appears. The next poll finds any that was missed.
        Raises OSError.
        """
        began = attempt.context.monotonic()
        opened: list[Console] = []
        by_process: dict[str, list[Console]] = {}

        async def open_one() -> bool:
            console = await connect(self.admin, self.timeout_s)
            opened.append(console)
            rows = (await console.run("SHOW CONFIG")).rows
            settings = {row.get("key", ""): row.get("value", "") for row in rows}
            consoles = by_process.setdefault(
                " ".join(settings.get(key, "") for key in _PER_PROCESS_SETTINGS), []
            )
            if len(consoles) < sessions:
                consoles.append(console)
            else:
                console.close()
            return settings.get("so_reuseport") == "1"

        try:
            async with asyncio.timeout(self.timeout_s):
                shared, process_count = await open_one(), 0
                while len(by_process) > process_count or any(
                    len(consoles) < sessions for consoles in by_process.values()
                ):
                    process_count = len(by_process)
                    extra = TRIES * (process_count + 1) if shared else sessions - 1
                    results = await asyncio.gather(
                        *(open_one() for _ in range(extra)), return_exceptions=True
                    )
                    for result in results:
                        if isinstance(result, BaseException):
                            raise result
            if len(by_process) > 1:
                attempt.note(
                    "SHOW CONFIG", f"{len(by_process)} processes share PgBouncer's port", began
                )
            yield list(by_process.values())
        finally:
            for console in opened:
                console.close()

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        """Point PgBouncer at the primary: rewrite its databases file, then reload it.

        The file is written first, so that the change also applies if PgBouncer restarts.
        """
        try:
            await self.prepare(effect, attempt)
        except RedirectFailed:
            await self._resume(attempt)
            raise
        try:
            async with self._processes(attempt, len(self.databases) + 1) as processes:
                await self._pause(attempt, processes, kill=True)
                for *_, console in processes:
                    await _run(console, "RELOAD", attempt, ignore=(RELOAD_FAILED,))
        except OSError as error:
            raise RedirectFailed(_unreachable(error)) from None
        finally:
            await self._resume(attempt)
        return ""

    async def close(self, _primary: NodeName, attempt: RedirectAttempt) -> str:
        """Pause the databases. Clients stay connected, and running transactions continue."""
        try:
            async with self._processes(attempt, len(self.databases) + 1) as processes:
                await self._pause(attempt, processes, kill=False)
        except BaseException as error:
            await self._resume(attempt)
            if isinstance(error, OSError):
                raise RedirectFailed(_unreachable(error)) from None
            raise
        return f"{' and '.join(self.databases)}: paused, so clients wait"

    async def _pause(
        self, attempt: RedirectAttempt, processes: list[list[Console]], *, kill: bool
    ) -> None:
        """Pause all PgBouncer databases at once, and wait for their transactions to end.

        If some are still running at the timeout, end their sessions if `kill` is true, and
        otherwise raise RedirectFailed.

        PAUSE blocks until no transaction is running, so each database needs its own console
        session. The last session is kept free for other commands.
        """
        waiting = [
            _pause_database(console, name, attempt, self.config.pause_timeout, kill=kill)
            for consoles in processes
            for name, console in zip(self.databases, consoles, strict=False)
        ]
        paused = await asyncio.gather(*waiting)
        if all(paused):
            return
        for *_, console in processes:
            pools = (await _run(console, "SHOW POOLS", attempt)).rows
            busy = {row.get("database", "") for row in pools if row.get("sv_active", "0") != "0"}
            late = [name for name in self.databases if name in busy]
            if late and not kill:
                raise RedirectFailed(f"timed out waiting for transactions in {' and '.join(late)}")
            for name in late:  # KILL also pauses the database
                await _run(console, f'KILL "{name}"', attempt)

    async def _resume(self, attempt: RedirectAttempt) -> None:
        """Resume all databases, paused or not. Raises RedirectFailed if any may stay paused."""
        try:
            async with self._processes(attempt) as processes:
                for (console,) in processes:
                    for name in self.databases:
                        await _run(console, f'RESUME "{name}"', attempt, ignore=("not paused",))
        except OSError as error:
            raise RedirectFailed(f"{_unreachable(error)}: PgBouncer may still be paused") from None

    async def disconnect(self) -> None:
        await self.host.close()

    async def prepare(self, effect: Redirect, attempt: RedirectAttempt) -> None:
        """Write only the databases file, which PgBouncer reads when it starts."""
        wanted = self.lines(effect.primary)
        read = await self._call_or_fail(attempt, mode="read")
        if _content(read) != wanted:
            action = attempt.of_an_act(effect.epoch, read)
            await self._call_or_fail(attempt, mode="write", lines=wanted, **action)

    async def _call(self, attempt: RedirectAttempt, **extra: str) -> HostAnswer:
        return await attempt.call(self.host, "databases", {"file": str(self.config.file), **extra})

    async def _call_or_fail(self, attempt: RedirectAttempt, **extra: str) -> HostAnswer:
        answer = await self._call(attempt, **extra)
        if not answer.done:
            raise RedirectFailed(self._not_written(answer))
        return answer

    def _not_written(self, answer: HostAnswer) -> str:
        why = answer.field("reason") or f"PgBouncer's host did not respond ({answer.outcome.words})"
        return f"{self.config.file} cannot be written: {why}"

    def lines(self, primary: NodeName) -> str:
        """Return the content of the databases file for the given primary."""
        host, port = self.addresses[primary]
        rows = [
            f"{name} = host={host} port={port} {options.strip()}".rstrip()
            for name, options in sorted(self.databases.items())
        ]
        return "\n".join([MARK, "[databases]", *rows, ""])
