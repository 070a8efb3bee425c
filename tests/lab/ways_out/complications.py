"""Faults of a surviving node, which begin just before the primary ends."""

import contextlib
from collections.abc import Callable

from failoverd.core.reporting.next_steps import Action
from tests.lab.harness.hosts.powered import PoweredServer
from tests.lab.harness.hosts.server import MONITOR_ROLE, quoted
from tests.lab.harness.operators.safeguards import SSH_PORT
from tests.lab.harness.services.backups import ARCHIVE_SETTINGS, Archive
from tests.lab.ways_out.world import Repair, World

Complication = Callable[[World, PoweredServer], None]

CONFIGURATION = "/etc/postgresql/15/main"


def _reload(server: PoweredServer) -> None:
    """Reload the configuration, if the server runs."""
    if server.is_on:
        server.run(["pg_ctlcluster", "15", "main", "reload"], check=False)


def _cut_sessions(world: World, server: PoweredServer, port: int) -> None:
    if server.is_on:
        world.cluster.lab.network.cut_sessions(world.cluster.monitor, server, port)


def broken_login(world: World, survivor: PoweredServer) -> None:
    hba = survivor.path(f"{CONFIGURATION}/pg_hba.conf")
    rules = hba.read_text()

    def write_rules(text: str) -> None:
        hba.write_text(text)
        _reload(survivor)

    write_rules(f"host all {MONITOR_ROLE} all reject\n{rules}")
    _cut_sessions(world, survivor, survivor.port)
    world.repairs.append(Repair(survivor.name, (Action.REPAIR_ACCESS,), lambda: write_rules(rules)))


def broken_ssh(world: World, survivor: PoweredServer) -> None:
    file = survivor.home / ".ssh/authorized_keys"
    keys = file.read_text()
    file.write_text("")
    _cut_sessions(world, survivor, SSH_PORT)
    repair = Repair(survivor.name, (Action.REPAIR_ACCESS,), lambda: file.write_text(keys))
    world.repairs.append(repair)


def _use_archive(world: World, survivor: PoweredServer) -> Archive:
    archive = Archive(world.cluster.lab)
    # A planned procedure may just have stopped the primary. The archive is then empty for good.
    with contextlib.suppress(AssertionError):
        archive.pgbackrest(world.cluster.primary, "stanza-create")
    with survivor.path(f"{CONFIGURATION}/postgresql.conf").open("a") as settings:
        settings.write(f"restore_command = {quoted(ARCHIVE_SETTINGS['restore_command'])}\n")
    _reload(survivor)
    actions = (Action.REPAIR_SERVER, Action.REPAIR_ACCESS)
    world.repairs.append(Repair(survivor.name, actions, archive.repair))
    return archive


def failing_archive(world: World, survivor: PoweredServer) -> None:
    _use_archive(world, survivor).disconnect()


def hanging_archive(world: World, survivor: PoweredServer) -> None:
    _use_archive(world, survivor).slow_down(3600)


COMPLICATIONS: dict[str, Complication] = {
    complication.__name__: complication
    for complication in (broken_login, broken_ssh, failing_archive, hanging_archive)
}
