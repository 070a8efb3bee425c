"""PgBouncer as a redirect target: rewrite its database entries, then PAUSE, RELOAD and RESUME.

RESUME is attempted whatever fails in between. A paused database does not count as redirected, so
the redirect is retried until it is resumed. Source: PgBouncer, "Admin console".
"""

import asyncio
import base64
import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from failoverd.config import redirect_section as section
from failoverd.config.files import reveal
from failoverd.core.facts.addresses import canonical_address
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.effects.context import RedirectAttempt, RedirectFailed, RedirectTarget, TargetDown
from failoverd.text import listed, span, visible
from failoverd.transport.addresses import fallback_address, last_address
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
    console: Console, name: str, attempt: RedirectAttempt, limit_s: float
) -> bool:
    """Pause one database. Return False if a transaction is still running at the timeout."""
    try:
        await _run(console, f'PAUSE "{name}"', attempt, limit_s, ("no such database", *ALL_PAUSED))
    except TimeoutError:
        return False
    return True


REPLACED_PAUSE_S = 0.03
"""How long PAUSE may take for a server that is no longer the primary, and so cannot commit."""

LOGIN_RETRY_S, LOGIN_WITHIN_S, POLL_S = 0.05, 0.25, 0.01
"""The `server_login_retry` during a redirect, and how long and how often to look for a login.

After a login has failed or was cut short by PAUSE, PgBouncer rejects clients for that long, even if
the database has moved since. Source: PgBouncer, src/objects.c, check_fast_fail.
"""

AROUND_PAUSE_S = 0.4
"""The part of an action's time limit that is kept for the commands before and after PAUSE."""

NAMED_TRANSACTIONS = 3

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
    console.send(command)
    return await _receive(console, command, attempt, limit_s, ignore)


async def _receive(
    console: Console,
    command: str,
    attempt: RedirectAttempt,
    limit_s: float | None = None,
    ignore: Sequence[str] = (),
) -> ConsoleAnswer:
    began = attempt.context.monotonic()
    try:
        answer = await console.receive(limit_s)
    except TimeoutError:
        attempt.note(command, "timed out", began)
        raise
    shown = "\n".join(" ".join(f"{k}={v}" for k, v in row.items()) for row in answer.rows)
    attempt.note(command, answer.error or shown or "done", began)
    if answer.error and not any(text in answer.error for text in ignore):
        raise RedirectFailed(f"{command}: {answer.error}")
    return answer


async def _settings(console: Console) -> dict[str, str]:
    rows = (await console.run("SHOW CONFIG")).rows
    return {row.get("key", ""): row.get("value", "") for row in rows}


def _unreachable(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "PgBouncer's admin console timed out"
    return f"cannot connect to PgBouncer's admin console: {os_error_text(error)}"


@contextlib.asynccontextmanager
async def _console_errors() -> AsyncIterator[None]:
    try:
        yield
    except OSError as error:
        kind = TargetDown if isinstance(error, ConnectionRefusedError) else RedirectFailed
        raise kind(_unreachable(error)) from None


def _has_server(pool: Mapping[str, str], states: Sequence[str]) -> bool:
    """Return whether a row of SHOW POOLS counts a server connection in one of these states."""
    return any(pool.get(f"sv_{state}", "0") != "0" for state in states)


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
    allows_clear_text: bool = field(default=False, kw_only=True)
    """Whether the admin console gets the password itself, if it asks for that."""

    @property
    def databases(self) -> Mapping[str, str]:
        return self.config.databases

    @property
    def admin(self) -> SqlAddress:
        config, secret = self.config, self.config.password
        revealed = functools.partial(reveal, secret) if secret is not None else lambda: None
        return SqlAddress(
            config.host, config.port, config.user, "pgbouncer", revealed, config.sslmode,
            allows_clear_text=self.allows_clear_text,
        )  # fmt: skip

    async def look(self, attempt: RedirectAttempt) -> TargetReport:
        """Report where PgBouncer's databases point, and whether any are paused or disabled.

        Raises RedirectFailed if PgBouncer is unreachable or its databases file is not writable. The
        file is checked here so that a problem is noticed before a failover has to rewrite it.
        """
        began = attempt.context.monotonic()
        async with _console_errors(), self._processes(attempt) as processes:
            shown = [await _databases(console, attempt) for (console,) in processes]
        read = await self._read_file(attempt)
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
        points_at = {self._node_of(row) for _, row in rows}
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

    def _node_of(self, database: Mapping[str, str]) -> NodeName | None:
        """Return the node at which a row of SHOW DATABASES points, if any."""
        nodes = {
            (address, str(port)): node
            for node, (host, port) in self.addresses.items()
            for address in filter(None, (last_address(host), canonical_address(host)))
        }
        return nodes.get((canonical_address(database.get("host", "")), database.get("port", "")))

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
            settings = await _settings(console)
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
        async with (
            _console_errors(),
            self._resuming_on_failure(attempt),
            self._processes(attempt, len(self.databases) + 1) as processes,
        ):
            # Once the file is written, another cluster's RELOAD would hide which databases move.
            before = [(p, await _databases(p[-1], attempt)) for p in processes]
            address = await self._fallback_address(effect.primary, processes[0][-1])
            await self._update_file(effect, attempt, address)
            await asyncio.gather(*(self._move(*pair, effect.primary, attempt) for pair in before))
        return ""

    async def _fallback_address(self, primary: NodeName, console: Console) -> str:
        """Return the address to write instead of a name that does not resolve, or "".

        PgBouncer could not verify a certificate by an address, so it then keeps the name.
        """
        address = fallback_address(self.addresses[primary][0])
        if address and (await _settings(console)).get("server_tls_sslmode") == "verify-full":
            return ""
        return address

    async def clean_up(self, attempt: RedirectAttempt) -> None:
        """Restore a `server_login_retry` that is still lowered, from PgBouncer's own files."""
        async with _console_errors(), self._processes(attempt) as processes:
            for (console,) in processes:
                if (await _settings(console)).get("server_login_retry") == str(LOGIN_RETRY_S):
                    await _run(console, "RELOAD", attempt, ignore=(RELOAD_FAILED,))

    async def _move(
        self,
        consoles: list[Console],
        shown: Mapping[str, Mapping[str, str]],
        primary: NodeName,
        attempt: RedirectAttempt,
    ) -> None:
        """Make one process use the new file. Transactions on the primary itself continue."""
        console = consoles[-1]
        nodes = {name: self._node_of(shown[name]) for name in self.databases if name in shown}
        moving = [name for name, node in nodes.items() if node != primary]
        # An unknown address may be another name of the primary.
        limit_s = self.config.pause_timeout if None in nodes.values() else REPLACED_PAUSE_S
        await _run(console, "RESUME", attempt, ignore=("not paused",))
        busy = await self._pause(consoles, moving, limit_s, attempt)
        # A client that logged in between two of these commands would cause a failed server login.
        commands = [
            *sorted({f'KILL "{pool["database"]}"' for pool in busy}),
            "RELOAD",
            *(f'RESUME "{name}"' for name in self.databases),
        ]
        console.send(*commands)
        for command in commands:
            await _receive(console, command, attempt, ignore=(RELOAD_FAILED, "not paused"))
        await self._hasten_logins(console, attempt)

    async def _hasten_logins(self, console: Console, attempt: RedirectAttempt) -> None:
        """Lower `server_login_retry` until each pool has begun to connect to the primary."""
        configured = (await _settings(console)).get("server_login_retry", "0")
        if configured in ("0", str(LOGIN_RETRY_S)):  # Another cluster's redirect will restore it.
            return
        states = ("login", "active", "idle", "used", "tested")
        try:
            await _run(console, f"SET server_login_retry = '{LOGIN_RETRY_S}'", attempt)
            await self._wait_for_pools(console, attempt, lambda pool: _has_server(pool, states))
        finally:
            await _run(console, f"SET server_login_retry = '{configured}'", attempt)

    async def _wait_for_pools(
        self,
        console: Console,
        attempt: RedirectAttempt,
        is_done: Callable[[Mapping[str, str]], bool],
    ) -> None:
        """Wait briefly until every pool of the databases meets a condition."""
        deadline = attempt.context.monotonic() + LOGIN_WITHIN_S
        while attempt.context.monotonic() < deadline:
            pools = (await console.run("SHOW POOLS")).rows
            if all(is_done(pool) for pool in pools if pool.get("database") in self.databases):
                return
            await asyncio.sleep(POLL_S)

    async def close(self, effect: CloseTarget, attempt: RedirectAttempt) -> str:
        """Pause the databases. Clients stay connected, and running transactions continue.

        Unless the pause is forced, fail if a transaction outlasts `pause_timeout`, or if the file
        cannot be written, which would leave the clients with the stopped primary.
        """
        wait_s = self.config.pause_timeout
        if effect.limit_s is not None:
            wait_s = min(wait_s, effect.limit_s - AROUND_PAUSE_S)
        async with (
            _console_errors(),
            self._processes(attempt, len(self.databases) + 1) as processes,
            # With a limit, a redirect follows anyway, and a hung console must not delay it.
            contextlib.nullcontext() if effect.limit_s else self._resuming_on_failure(attempt),
        ):
            if not effect.force:
                await self._write_file(effect, await self._read_file(attempt), attempt)
            results = await asyncio.gather(*(self._drain(p, wait_s, attempt) for p in processes))
            transactions = [text for result in results for text in result]
            named = transactions[:NAMED_TRANSACTIONS]
            if more := len(transactions) - len(named):
                named.append(f"{more} more")
            still_open = f"still open after {span(wait_s)}: {listed(named)}"
            if transactions and not effect.force:
                raise RedirectFailed(still_open)
        paused = f"{' and '.join(self.databases)}: paused, so clients wait"
        return f"{paused}; {still_open}" if transactions else paused

    async def _drain(
        self, consoles: list[Console], wait_s: float, attempt: RedirectAttempt
    ) -> list[str]:
        """Pause one process, and describe each transaction that outlasts `wait_s`.

        Session pools and replication connections are left out, because they never release a server.
        """
        console = consoles[-1]
        await self._wait_for_pools(console, attempt, lambda pool: not _has_server(pool, ["login"]))
        busy = await self._pause(consoles, self.databases, wait_s, attempt)
        pools = {(p["database"], p.get("user")) for p in busy if p.get("pool_mode") != "session"}
        servers = (await _run(console, "SHOW SERVERS", attempt)).rows if pools else ()
        return [
            visible(
                f"the transaction of {row.get('user')} in {row['database']}"
                f" (server process {row.get('remote_pid')})"
            )
            for row in servers
            if (row.get("database"), row.get("user")) in pools
            and row.get("replication", "none") == "none"
        ]

    async def _pause(
        self,
        consoles: list[Console],
        names: Collection[str],
        limit_s: float,
        attempt: RedirectAttempt,
    ) -> list[Mapping[str, str]]:
        """Pause databases of one process. Return the pools that still use a server at the limit.

        PAUSE blocks until no transaction is running, so each database needs its own console
        session. The last session is kept free for other commands.
        """
        waiting = (
            _pause_database(console, name, attempt, limit_s)
            for name, console in zip(names, consoles, strict=False)
        )
        if all(await asyncio.gather(*waiting)):
            return []
        return [
            pool
            for pool in (await _run(consoles[-1], "SHOW POOLS", attempt)).rows
            if pool.get("database") in names and _has_server(pool, ("active", "tested"))
        ]

    @contextlib.asynccontextmanager
    async def _resuming_on_failure(self, attempt: RedirectAttempt) -> AsyncIterator[None]:
        try:
            yield
        except BaseException:
            await self._resume(attempt)
            raise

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
        await self._update_file(effect, attempt, "")

    async def _update_file(self, effect: Redirect, attempt: RedirectAttempt, address: str) -> None:
        read = await self._read_file(attempt)
        if _content(read) != self.lines(effect.primary, address):
            await self._write_file(effect, read, attempt, address)

    async def _read_file(self, attempt: RedirectAttempt) -> HostAnswer:
        if (read := attempt.recent_probe(self.config.host)) is None:
            attempt.probed_at = attempt.context.monotonic()
            read = attempt.probes[self.config.host] = await self._call(attempt, mode="read")
        return read

    async def _write_file(
        self,
        effect: Redirect | CloseTarget,
        read: HostAnswer,
        attempt: RedirectAttempt,
        address: str = "",
    ) -> None:
        if not read.done:
            raise RedirectFailed(self._not_written(read))
        action = attempt.of_an_act(effect.epoch, read)
        lines = self.lines(effect.primary, address)
        await self._call_or_fail(attempt, mode="write", lines=lines, **action)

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

    def lines(self, primary: NodeName, address: str = "") -> str:
        """Return the content of the databases file for the given primary."""
        host, port = self.addresses[primary]
        rows = [
            f"{name} = host={address or host} port={port} {options.strip()}".rstrip()
            for name, options in sorted(self.databases.items())
        ]
        return "\n".join([MARK, "[databases]", *rows, ""])
