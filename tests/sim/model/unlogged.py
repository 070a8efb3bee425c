"""What the host program reports of one unlogged table (inventory.sh and unlogged_files.sh)."""

import json

from tests.sim.model.host_request import DONE, NOT_DONE, SILENT, Act, Answer
from tests.sim.model.postgres import Host, Server
from tests.sim.model.world import World


def files_of(server: Server) -> dict[str, object]:
    return {"unlogged_files": "base/5/16384" if server.has_unlogged_rows else ""}


def inspect(world: World, host: Host, act: Act) -> Answer:
    """List the table if it has rows, or if a new primary is asked for what it has emptied."""
    if not host.server.lets_in(world.now):
        return Answer(NOT_DONE, SILENT)
    is_listed = world.has_unlogged_table if act.mode == "emptied" else host.server.has_unlogged_rows
    fields: dict[str, object] = {
        "inventory": json.dumps({"databases": ["app"], "objects": []}),
        "unlogged": json.dumps(["app", ["public.staging"] * is_listed, int(is_listed), []]),
    }
    return Answer(DONE, fields=fields)
