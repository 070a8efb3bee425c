"""Look up host names, and remember the last addresses of those that a failover needs (rule 2).

A name service may drop a machine's name together with the machine, or be down itself. A name that
resolves always wins. Otherwise its last known addresses are used, until one is seen to belong to
another machine. Only the address is substituted, so host keys and certificates are still checked
against the name.

getaddrinfo(3) cannot be cancelled. Each name therefore has at most one lookup at a time, in a
thread that belongs to no pool and does not delay the exit of the process.
"""

import collections
import contextlib
import json
import math
import socket
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from pathlib import Path

from failoverd.clock import monotonic
from failoverd.core.facts.addresses import canonical_address, is_name
from failoverd.durable_file import write_file

PATIENCE_S = 0.1
"""How long a caller waits for a lookup if it has an address to fall back on."""

OVERDUE_S = 0.5
"""The age at which an unanswered lookup counts as failing."""

REUSE_S = 0.25
"""How long an answer is reused, because one connection asks several times."""

REFRESH_S = 10.0
"""The age at which an answer is renewed in the background, although no connection needs it."""

MOST_THREADS = 64
TIMED_OUT = "the lookup timed out"


@dataclass(slots=True)
class _Name:
    addresses: tuple[str, ...] = ()
    is_remembered: bool = False
    """Whether the addresses outlive a failed lookup."""
    taken: set[str] = field(default_factory=set)
    """The addresses that were seen to belong to another machine since the name last resolved."""
    error: OSError | None = None
    """Why the latest lookup failed."""
    lookup: Future[None] | None = None
    began_at: float = -math.inf
    ended_at: float = -math.inf
    was_slow: bool = False

    @property
    def usable(self) -> tuple[str, ...]:
        return tuple(address for address in self.addresses if address not in self.taken)

    @property
    def problem(self) -> str:
        if self.error is not None:
            return self.error.strerror or str(self.error)
        is_overdue = self.lookup is not None and monotonic() - self.began_at >= OVERDUE_S
        return TIMED_OUT if is_overdue else ""


class Resolver:
    """The names that one process has looked up. Every method may be called from any thread."""

    def __init__(self) -> None:
        self._lock, self._saving = threading.RLock(), threading.Lock()
        self._names: dict[str, _Name] = collections.defaultdict(_Name)
        self._waiting: collections.deque[tuple[str, _Name]] = collections.deque()
        self._threads = 0
        self._file: Path | None = None
        self._is_saved = True
        self._warn: Callable[[str], object] = lambda _: None

    def keep_in(self, file: Path, warn: Callable[[str], object]) -> None:
        """Load the addresses that an earlier process stored in `file`, and store changes there."""
        with self._lock:
            self._file, self._warn = file, warn
            for name, addresses in _read_addresses(file).items():
                self._names[name] = _Name(addresses, is_remembered=True)

    def remember(self, hosts: Iterable[str]) -> None:
        """Remember exactly these hosts from now on, and look them up in the background.

        IP addresses count too, because a new host may have taken the address of a lost one.
        """
        wanted = {host for host in hosts if host and not host.startswith("/")}
        with self._lock:
            for host, name in self._names.items():
                if name.is_remembered and host not in wanted:
                    name.is_remembered = self._is_saved = False
            for host in wanted:
                if not self._names[host].is_remembered:
                    self._names[host] = _Name(is_remembered=True)
            for host in sorted(wanted):
                self._begin(host)

    def look_up(
        self, host: str, *, has_fallback: bool = False
    ) -> tuple[Future[None], float | None]:
        """Begin or join a lookup. Return it, and how long to wait for it before `answer`.

        That is None if there is no address to fall back on.
        """
        with self._lock:
            name = self._names[host]
            is_fresh = monotonic() - name.ended_at < REUSE_S and not name.taken
            if name.lookup is None and name.error is None and is_fresh:
                return _finished(), 0.0
            if not name.is_remembered and monotonic() - name.ended_at >= REFRESH_S:
                name.addresses = ()
            lookup = self._begin(host)
            if not (has_fallback or (name.is_remembered and name.usable)):
                return lookup, None
            left_s = name.began_at + PATIENCE_S - monotonic()
            return lookup, 0.0 if name.was_slow else max(0.0, left_s)

    def answer(self, host: str) -> tuple[str, ...]:
        """Return the host's current or last known addresses. Raises OSError if it has none."""
        with self._lock:
            name = self._names[host]
            if name.usable:
                return name.usable
            if name.error is None:
                raise TimeoutError(TIMED_OUT)
            raise type(name.error)(*name.error.args)

    def resolve(self, host: str, timeout_s: float, fallback: Iterable[str] = ()) -> tuple[str, ...]:
        """Block until the host is resolved, or return `fallback`. Raises OSError without either."""
        if not is_name(host):
            return (host,)
        addresses = tuple(fallback)
        lookup, patience_s = self.look_up(host, has_fallback=bool(addresses))
        with contextlib.suppress(TimeoutError):
            lookup.result(timeout_s if patience_s is None else patience_s)
        try:
            return self.answer(host)
        except OSError:
            if not addresses:
                raise
            return addresses

    def last_known(self, host: str) -> tuple[str, ...]:
        """Return the latest addresses of a remembered name, without waiting."""
        with self._lock:
            name = self._names.get(host)
            if name is None or not name.is_remembered or not is_name(host):
                return ()
            if monotonic() - name.ended_at >= REFRESH_S:
                self._begin(host)
            return name.usable

    def problem(self, host: str) -> str:
        """Return why a name does not resolve now, or "" if it does or was never looked up."""
        with self._lock:
            return self._names[host].problem if host in self._names else ""

    def fallback(self, host: str) -> tuple[str, ...]:
        """Return the last known addresses of a name if they are being used in its place."""
        return self.last_known(host) if self.problem(host) else ()

    def disown(self, host: str, address: str) -> None:
        """Stop using a last known address, because another machine has answered there."""
        with self._lock:
            self._names[host].taken.add(canonical_address(address))
            self._is_saved = False
            self._begin(host)
        self._warn(f"{address} is no longer used for {host}, because it has another SSH host key")

    def _begin(self, host: str) -> Future[None]:
        name = self._names[host]
        if name.lookup is None:
            if self._threads < MOST_THREADS:
                try:
                    threading.Thread(target=self._work, name="resolver", daemon=True).start()
                except RuntimeError:
                    name.error = OSError("no thread could be started for the lookup")
                    return _finished()
                self._threads += 1
            name.lookup, name.began_at = Future(), monotonic()
            name.lookup.set_running_or_notify_cancel()  # A caller that gives up cannot cancel it.
            self._waiting.append((host, name))
        return name.lookup

    def _work(self) -> None:
        while True:
            self._save()
            with self._lock:
                if not self._waiting:
                    self._threads -= 1
                    return
                host, name = self._waiting.popleft()
            result = _ask_name_service(host)
            with self._lock:
                warning = self._record(host, name, result)
                lookup, name.lookup = name.lookup, None
            if lookup is not None:
                lookup.set_result(None)
            if warning:
                self._warn(warning)

    def _record(self, host: str, name: _Name, result: tuple[str, ...] | OSError) -> str:
        """Store the result of a lookup, and return a warning if the name has stopped resolving."""
        name.ended_at = monotonic()
        name.was_slow = name.ended_at - name.began_at > PATIENCE_S
        if isinstance(result, OSError):
            is_news, name.error = name.error is None, result
            if not name.is_remembered:
                name.addresses = ()
            if not (is_news and name.usable):
                return ""
            return (
                f"{host} does not resolve ({name.problem}), so its last known address"
                f" {name.usable[0]} is used"
            )
        if name.is_remembered and set(result) != set(name.usable):
            self._is_saved = False
            self._take(set(result) - set(name.addresses), name)
        name.addresses, name.taken, name.error = result, set(), None
        return ""

    def _take(self, addresses: set[str], owner: _Name) -> None:
        """Withhold a host's new addresses from every other name until that name resolves again.

        Two nodes at one address would count as two, although only one of them answers.
        """
        for host, name in self._names.items():
            shared = addresses.intersection(name.addresses)
            if shared and name is not owner and name.is_remembered and is_name(host):
                name.taken |= shared
                self._begin(host)

    def _save(self) -> None:
        """Write the file if it is outdated. A failed write is repeated with the next lookup."""
        if self._is_saved or self._file is None or not self._saving.acquire(blocking=False):
            return
        try:
            while not self._is_saved:
                with self._lock:
                    self._is_saved, names = True, sorted(self._names.items())
                    known = {h: n.usable for h, n in names if n.is_remembered and n.usable}
                write_file(self._file, json.dumps(known))
        except OSError:
            self._is_saved = False
        finally:
            self._saving.release()


def _finished() -> Future[None]:
    lookup: Future[None] = Future()
    lookup.set_result(None)
    return lookup


def _ask_name_service(host: str) -> tuple[str, ...] | OSError:
    if not is_name(host):
        return (canonical_address(host),)
    try:
        results = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        return error.with_traceback(None)
    except ValueError:  # Python's idna codec raises UnicodeError.
        return socket.gaierror(socket.EAI_NONAME, f"{host} is not a valid host name")
    # A link-local IPv6 address is usable only with its scope, which is the fourth field.
    texts = (f"{a[0]}%{a[-1]}" if len(a) == 4 and a[-1] else str(a[0]) for *_, a in results)
    return tuple(dict.fromkeys(map(canonical_address, texts)))


def _read_addresses(file: Path) -> dict[str, tuple[str, ...]]:
    """Return the stored addresses, or none if the file is missing or damaged."""
    try:
        stored = {host: tuple(ips) for host, ips in json.loads(file.read_bytes()).items()}
        return {host: ips for host, ips in stored.items() if not any(map(is_name, ips))}
    except OSError, ValueError, TypeError, AttributeError:
        return {}


RESOLVER = Resolver()
"""The resolver of this process."""
