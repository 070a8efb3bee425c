"""Adds the warning `secrets` to `failoverd check` while a replaced secret is not in use everywhere.

The daemon cannot tell, because it may see only systemd's copy of a file.
"""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from failoverd.config.accepted_secrets import accepted_file, replaced_secrets
from failoverd.config.files import SecretMissing, first_line
from failoverd.config.models import Configuration
from failoverd.durable_file import exists
from failoverd.observability.documents import CheckResult
from failoverd.text import listed
lazy from failoverd.setup.health.health_responder import password_sum
lazy from failoverd.setup.hosts.shell import SetupError, Shell
lazy from failoverd.setup.record.record import Record
lazy from failoverd.setup.record.record_scope import scope_of
lazy from failoverd.setup.steps.step_kinds import Kind

HEALTH_FILE_NAME = "health"
_EVERY_NODE = "every node"


def rotation_warnings(file: Path, configuration: Configuration, name: str) -> list[CheckResult]:
    """Return a warning for each replaced file. It takes root to find any."""
    cluster, places = configuration.clusters[name], defaultdict[Path, list[str]](list)
    stored_in = accepted_file(configuration.daemon.control_socket)
    for secret in replaced_secrets(name, cluster, stored_in):
        places[secret.file].append(secret.where or _EVERY_NODE)
    for node in _nodes_with_earlier_health_password(file, name):
        if node in cluster.nodes:
            places[file.with_name(HEALTH_FILE_NAME)].append(node)

    def fix(names: list[str]) -> str:
        targets = [name for name in names if name not in (*cluster.nodes, _EVERY_NODE)]
        by_hand = f"authorize the new key on the host of {listed(targets)}"
        return by_hand if targets == names else "failoverd setup"

    return [
        CheckResult(
            check="secrets", node=None, verdict="warn", fix=fix(names), note=False,
            in_verdict=False, overdue=False, timed_out="", downgraded=False, hazard="",
            sentence=f"{path} has been {'replaced' if exists(path) else 'removed'}, but the"
            f" earlier secret is still in use for {listed(names)}",
        )
        for path, names in places.items()
    ]  # fmt: skip


def _nodes_with_earlier_health_password(file: Path, name: str) -> Iterator[str]:
    try:
        password = first_line(file.with_name(HEALTH_FILE_NAME))
    except SecretMissing:
        return

    try:
        record = Record(Shell(""), str(file.parent), scope_of(file, name))
    except SetupError:
        return
    for entry in record.made:
        if entry.kind == Kind.HEALTH_RESPONDER and entry in record.of_node(entry.node):
            installed = entry.arguments.get("password_sum")
            if installed not in (None, password_sum(password)):
                yield entry.node
