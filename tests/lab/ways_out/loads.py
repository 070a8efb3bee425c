"""The load of a drawn case: how much the clients write, and what other traffic runs beside them."""

import random
import time
from dataclasses import dataclass
from typing import Any, Self

from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.booted import CLIENT_SETTINGS
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.host import Host
from tests.lab.harness.hosts.server import APPLICATION_ROLE
from tests.lab.ways_out.resources import NoEffectError
from tests.lab.ways_out.world import World

IDLE, LIGHT, BULK = "idle", "light", "bulk"
IDLE_BEFORE_S, IDLE_AFTER_S = 5, 12
"""An idle application writes nothing for this long around the first event."""
KEEPER_MB = 128
"""The keeper's size under a bulk load. No lab could write the default size in time."""
BULK_MB = 3 * KEEPER_MB // 2
"""The least that a bulk load writes after the first event."""
PREPARED = "prepared"
_INSERT = "insert into ledger values ({id})"
TRAFFIC: dict[str, dict[str, Any]] = {
    "notify": {"statements": ["notify jobs, '{id}'"]},
    "unlogged": {"statements": ["insert into scratch values ({id})"]},
    PREPARED: {
        "statements": [f"begin; {_INSERT}; prepare transaction '{{id}}'", "commit prepared '{id}'"]
    },
    "asynchronous": {"session_settings": {"synchronous_commit": "off"}},
}
"""The settings of each kind of client. Only prepared transactions are promised to survive."""
_BULK_CLIENT = {
    # Like one long import, it waits for no receiver. Each write is a megabyte of WAL.
    "statements": ["select pg_logical_emit_message(true, 'load', repeat('x', 1048576)::bytea)"],
    "session_settings": {"synchronous_commit": "local"},
    "rate": 8,
}
_PATIENT_CLIENT = {"write_timeout_s": 300}
"""The other clients soon give up, so only this one is told of a commit that has waited for long."""


@dataclass(frozen=True, slots=True)
class Load:
    size: str = LIGHT
    beside: tuple[str, ...] = ()

    @classmethod
    def draw(cls, rng: random.Random) -> Self:
        size = rng.choices((IDLE, LIGHT, BULK), (1, 2, 2))[0]
        count = 0 if size == IDLE else rng.choice((0, 1, 1, 2))
        return cls(size, tuple(sorted(rng.sample(list(TRAFFIC), count))))

    @property
    def may_lose_rows(self) -> bool:
        """Whether a client writes rows that are not promised to survive a failover."""
        return not {"unlogged", "asynchronous"}.isdisjoint(self.beside)

    def __str__(self) -> str:
        return "+".join((self.size, *self.beside))


class RunningLoad:
    """A load on a cluster. The first event must follow at once."""

    def __init__(self, load: Load, world: World) -> None:
        self._load, self._cluster = load, world.cluster
        if "unlogged" in load.beside:
            grant = f"grant insert on scratch to {APPLICATION_ROLE}"
            self._cluster.primary.sql(f"create unlogged table scratch (id bigint); {grant}")
        if load.size == BULK and isinstance(self._cluster, InstalledCluster):
            self._shrink_keeper()
        near, far = (client.host for client in self._cluster.clients)
        self._writers = [*self._cluster.clients, self._start("patient", far, _PATIENT_CLIENT)]
        self._traffic = {name: self._start(name, near, TRAFFIC[name]) for name in load.beside}
        self._bulk = self._start(BULK, near, _BULK_CLIENT) if load.size == BULK else None
        self._is_idle = load.size == IDLE
        if self._is_idle:
            for client in self._writers:
                client.pause()
            time.sleep(IDLE_BEFORE_S)
        self._began_at = time.time()

    def _shrink_keeper(self) -> None:
        cluster = self._cluster
        cluster.reconfigure({"keeper": {"max_size": f"{KEEPER_MB}MB"}})

        def is_small() -> bool:
            keeper = cluster.status()["keeper"]
            return keeper["state"] == "streaming" and keeper["room_bytes"] <= KEEPER_MB * 2**20

        cluster.wait_until(is_small, 30, "the keeper has its new size")
        cluster.wait_until_protected()

    def _start(self, name: str, host: Host, settings: dict[str, Any]) -> Ledger:
        cluster = self._cluster
        nodes = {server.name: server.address for server in cluster.servers}
        options = CLIENT_SETTINGS | {"rate": 2, "write_timeout_s": 10} | settings
        client = cluster.lab.keep(Ledger(host, nodes, **options))
        try:
            client.wait_for(2, 60)
        except AssertionError as error:
            raise NoEffectError(f"the {name} client does not write: {error}") from None
        return client

    @property
    def durable_clients(self) -> list[Ledger]:
        """The clients whose acknowledged commits must survive."""
        prepared = [client for name, client in self._traffic.items() if name == PREPARED]
        return [*self._writers, *prepared]

    @property
    def is_complete(self) -> bool:
        """Whether the idle time is over, or the bulk load has gone beyond the keeper's size."""
        return not self._is_idle and (self._bulk is None or self._bulk_mb >= BULK_MB)

    @property
    def _bulk_mb(self) -> int:
        return len(self._bulk.commits_since(self._began_at))

    def advance(self) -> None:
        """End the idle time once it is due."""
        if self._is_idle and time.time() >= self._began_at + IDLE_AFTER_S:
            self._is_idle = False
            commits = [c for client in self._writers for c in client.commits[-1:]]
            for client in self._writers:
                client.resume()
            if any(commit.sent_at > self._began_at for commit in commits):
                raise NoEffectError("a client wrote while it should have been idle")

    def stop_bulk(self) -> None:
        """Stop a complete bulk load, because the hosts keep their disks in memory."""
        if self._bulk and self.is_complete:
            self._bulk.stop()

    def verify(self) -> None:
        """Raise NoEffectError unless the whole load has run. Writes must be working again."""
        if not self.is_complete:
            raise NoEffectError(f"the bulk load wrote {self._bulk_mb} MB instead of {BULK_MB}")
        for name, client in self._traffic.items():
            try:
                client.wait_for(1, 30)
            except AssertionError:
                raise NoEffectError(f"the {name} client has stopped writing") from None
