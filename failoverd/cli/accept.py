"""`failoverd accept`: accept a replaced server or a changed host key."""

from collections.abc import Callable, Mapping
from pathlib import Path
lazy import asyncio

import click

from failoverd.changes import begin_change
from failoverd.cli.client import Remote
from failoverd.cli.context import EXIT_TIMED_OUT, Context, fail, require_node
from failoverd.cli.options import yes_option
from failoverd.cli.waiting import wait_until
from failoverd.text import shell_word
lazy from failoverd.cli.rolling_restart_program import ssh_targets
lazy from failoverd.config.models import Node
lazy from failoverd.config.policy import node_settings
lazy from failoverd.setup.hosts.shell import known_hosts_entry
lazy from failoverd.transport.host_keys import (
    HostKey,
    is_known_host_key,
    read_host_key,
    replace_host_key,
)

HOST_KEY, SYSTEM_IDENTIFIER = "host_key", "system_identifier"

SEEN_WITHIN_S = 60.0
"""How long `failoverd accept` waits for the daemon to probe the changed host again.

A daemon with many clusters probes each host less often.
"""


@click.command()
@click.argument("node")
@yes_option
@click.pass_obj
def accept(obj: Context, node: str) -> None:
    """Accept the new host key, data directory or system identifier of a reinstalled NODE."""
    nodes = obj.status()["nodes"]
    require_node(node, nodes)
    changed = nodes[node]["changed"]
    if not changed:
        fail(
            f"refused: the identity of {node} has not changed (its SSH host key, data directory and"
            " system identifier), so there is nothing to accept"
        )
    is_moved = False
    while changed:
        is_moved = is_moved or "data_dir" in changed
        click.echo("\n".join(f"{node}: {sentence}." for sentence in changed.values()))
        if HOST_KEY in changed:
            _accept_host_key(obj, node)
            accepted = {HOST_KEY}
        else:
            _accept_server(obj, node, changed)
            accepted = set(changed)
        changed = _remaining_changes(obj, node, accepted)
    click.echo(f"Accepted the new identity of {node}. For what remains: failoverd status")
    if is_moved:
        click.echo("If setup installed this host, first give it the new path: failoverd setup")


def _accept_server(obj: Context, node: str, changed: Mapping[str, str]) -> None:
    """Ask for confirmation, then have the daemon accept that the node's server has changed.

    A new data directory is accepted with the `accept` command. A new system identifier needs
    `adopt`, which also covers a new data directory.
    """
    if SYSTEM_IDENTIFIER not in changed:
        plan = obj.announce(f"About to accept the new data directory of {node}.")
        obj.act("accept", {"node": node}, plan.rstrip())
        return
    if (hold := obj.status()["hold"]) and hold["purpose"] == "upgrade":
        fail("refused: a major upgrade is in progress. To finish it: failoverd setup")
    plan = obj.announce(
        f"About to adopt {node} as the primary of {obj.cluster} and stop monitoring the previous"
        " cluster. Do this only after an upgrade, or if the whole cluster was reinitialized."
    )
    obj.act("adopt", {"node": node, "accept_identity": True}, plan.rstrip())


def _accept_host_key(obj: Context, node: str) -> None:
    if isinstance(obj.daemon, Remote):
        fail(
            "refused: a host key can only be accepted on the daemon's host. Log in there and run:"
            f" failoverd accept {shell_word(node)}"
        )

    text, trust = _prepare_trust(obj, node, ssh_targets(obj, None)[node])
    obj.confirm(text)
    trust()


def offer_host_key(obj: Context, node: str, target: str) -> None:
    """Ask on the terminal whether to trust a node's new host key, which `--yes` does not answer."""
    text, trust = _prepare_trust(obj, node, target)
    click.echo(text)
    if click.confirm("Trust it?"):
        trust()
        _remaining_changes(obj, node, {HOST_KEY})


def _prepare_trust(obj: Context, node: str, target: str) -> tuple[str, Callable[[], None]]:
    """Return a description of the host's present key, and the function that trusts it.

    That includes the operator's own SSH to `target`, without which `setup` could not log in.
    """
    settings, key = _present_host_key(obj, node)
    own = known_hosts_entry(target or settings.host)
    if own is not None and is_known_host_key(own.file, own.host, own.port, key):
        own = None  # Configuration management may own that entry, and would write it again.

    def trust() -> None:
        _trust(settings.ssh.host_keys, settings.host, settings.ssh.port, key)
        if own is not None:
            _trust(own.file, own.host, own.port, key)

    also = f"\nThe key will also be stored in {own.file}." if own else ""
    return _key_text(node, key) + also, trust


def _present_host_key(obj: Context, node: str) -> tuple[Node, HostKey]:

    settings = node_settings(obj.configuration(check_files=False).clusters[obj.cluster], node)
    try:
        return settings, asyncio.run(read_host_key(settings.host, settings.ssh.port))
    except ValueError as error:
        fail(f"refused: could not read the host key of {node}: {error}")


def _key_text(node: str, key: HostKey) -> str:
    return (
        f"The host key is {key.get_algorithm()} {key.get_fingerprint()}. To verify it, run"
        f" `ssh-keygen -l -f FILE` on the console of {node}, where FILE is the"
        " /etc/ssh/ssh_host_*_key.pub of that type."
    )


def _trust(file: Path, host: str, port: int, key: HostKey) -> None:
    """Replace the host's key in a known hosts file."""
    begin_change()
    try:
        replace_host_key(file, host, port, key)
    except OSError as error:
        fail(f"refused: could not write {file} ({error.strerror}); try again as root")


def _remaining_changes(obj: Context, node: str, accepted: set[str]) -> dict[str, str]:
    """Wait for the daemon to probe a node after `failoverd accept`, and return what else changed.

    Accepting one change can reveal another. For example, the daemon can only see a new data
    directory once the new host key is accepted.
    """
    click.echo("Accepted. Waiting for failoverd to probe the node ...")
    command = f"failoverd check --cluster {obj.cluster}"
    timeout = f"failoverd has not seen the change yet. To see why: {command}"
    return wait_until(
        lambda: dict(obj.status()["nodes"][node]["changed"]),
        lambda changed: sorted(accepted & changed.keys()),
        SEEN_WITHIN_S,
        lambda: fail(timeout, EXIT_TIMED_OUT),
    )
