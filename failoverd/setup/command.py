"""Implements `failoverd setup`: inspect the hosts, show a plan, confirm, apply and check."""

from __future__ import annotations

import base64
import hashlib
import os
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import click

from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.config.models import Cluster, Daemon
from failoverd.config.policy import USUAL_PASSWORD_FILE
from failoverd.setup import steps
from failoverd.setup.carry_out import (
    Record,
    carry_out,
    look_at,
    read_secrets,
    take_back,
    what_is_left,
)
from failoverd.setup.findings import Found, Member, choose_servers, is_name, members, not_named
from failoverd.setup.hosts import Logins, Machine, SetupError, logged_in, this_machine
from failoverd.setup.other_tools import TOOLS, Told, hand_over, read_other
from failoverd.setup.plan import (
    MONITORING,
    REPLICATION,
    cluster_of,
    configuration_text,
    refuse,
    steps_of,
    with_found,
)
from failoverd.setup.steps import Step

HOW = """
How do applications find the primary?
  1  their connection strings name all nodes, with target_session_attrs=read-write
  2  by HAProxy, PgBouncer, a virtual IP, DNS or a program of yours
  3  that is not decided yet"""
Existing = tuple[str, Cluster]
"""The name and settings of a cluster in an existing configuration file."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """The command-line options of `failoverd setup`."""

    hosts: tuple[str, ...]
    file: Path
    cluster: str | None = None
    applications: str | None = None
    port: int | None = None
    data_dir: str | None = None
    to_print: bool = False
    """Whether to print the commands for the database hosts instead of running them."""
    yes: bool = False
    before: tuple[Path, ...] = ()
    """Configuration files of the previous failover manager, which describe its nodes."""

    def say(self, text: str) -> None:
        """Print a message, on stderr if stdout is reserved for commands to paste."""
        click.echo(text, err=self.to_print)

    @property
    def asks(self) -> bool:
        return not self.yes and sys.stdin.isatty()


def set_up(wanted: Wanted, confirm: Callable[[str], None]) -> int:
    """Set up the cluster and return the exit status of `failoverd check`.

    `confirm` exits the program if the operator declines. Raises SetupError with a hint.
    """
    existing = _existing(wanted)
    told = [read_other(file.read_text(), str(file)) for file in wanted.before]
    here = this_machine(wanted.file.parent)
    with logged_in() as logins:
        found = _find(wanted, existing, told, logins)
        record = Record(here, str(wanted.file.parent))
        refuse(found, record.has_made)
        plan = _plan(wanted, existing, told, here, found)
        machines = {"": here, **{one.name: one.host.machine for one in found}}
        left = what_is_left(plan, machines)
        by_hand = [
            step
            for step in left
            if step.node
            and (wanted.to_print or (step.needs_root and machines[step.node].user != "root"))
        ]
        left = [step for step in left if step not in by_hand]
        idle = here.run("systemctl is-active failoverd").status != 0
        ours = any(step.node == "" for step in left)
        if not by_hand and _has_service(here) and (ours or idle):
            left.append(Step("", "the service failoverd: started, and in the boot", "service"))
        if left:
            confirm("\n".join(_told(left, machines)))
            for step in carry_out(left, machines, record):
                wanted.say(f"done  {step.node or 'here'}: {step.title.splitlines()[0].rstrip(':')}")
        elif not by_hand:
            wanted.say("Everything is as it should be.")
        if by_hand:
            click.echo("\n".join(_to_paste(by_hand, machines)))
    if wanted.to_print:
        wanted.say("\nOnce that is done, run `failoverd setup` again: it starts the watch.")
        return 0
    return _check(here, wanted.file)


def _to_paste(by_hand: Sequence[Step], machines: Mapping[str, Machine]) -> Iterator[str]:
    """Yield the commands to run by hand, each under a comment with its host and purpose."""
    for step in by_hand:
        user = "root" if step.needs_root else f"root or {machines[step.node].user}"
        title = step.title.replace("\n", "\n#   ")
        yield f"\n# On {step.node}, as {user.removesuffix(' or root')}: {title}\n{step.to_paste}"


def take_all_back(
    file: Path, confirm: Callable[[str], None], end_daemon: Callable[[Machine, Path], None]
) -> int:
    """Undo the changes of `set_up` that are unmodified and not in use.

    `end_daemon` receives the state directory and raises SetupError if the daemon must keep running.
    Returns 1 if any change was kept, and 0 otherwise.
    """
    here = this_machine(file.parent)
    record = Record(here, str(file.parent))
    if not record.made:
        raise SetupError(f"`failoverd setup` has made nothing that {file.parent} knows of")
    told = [f"  - {one['node'] or 'here'}: {one['title'].splitlines()[0]}" for one in record.made]
    confirm("\n".join(["To be removed, newest first:", *reversed(told), ""]))
    try:
        state_dir = load(file, check_files=False).daemon.state_dir
    except ConfigurationErrors:
        state_dir = Daemon().state_dir
    end_daemon(here, state_dir)
    stays = False
    with logged_in() as logins:
        targets = dict.fromkeys(one["target"] for one in record.made if one["target"])
        machines = {"": here, **{target: logins.to(target) for target in targets}}
        for title, why in take_back(record, machines):
            click.echo(f"kept  {title}\n      {why}" if why else f"gone  {title}")
            stays = stays or bool(why)
    return int(stays)


def _existing(wanted: Wanted) -> Existing | None:
    """Return the selected cluster from the configuration file, or None without a file.

    Raises SetupError if the file is invalid or the selection is ambiguous.
    """
    if not wanted.file.exists():
        return None
    try:
        configuration = load(wanted.file, check_files=False)
    except ConfigurationErrors as errors:
        raise SetupError(f"{errors}\nMend the file, or move it away, then try again.") from None
    names = [one for one in configuration.clusters if wanted.cluster in (None, one)]
    if len(names) != 1:
        known = ", ".join(configuration.clusters)
        raise SetupError(f"{wanted.file} has these clusters: {known}. Say --cluster NAME")
    return names[0], configuration.clusters[names[0]]


def _find(
    wanted: Wanted, existing: Existing | None, told: Sequence[Told], logins: Logins
) -> tuple[Member, ...]:
    """Inspect the listed hosts, and offer to add cluster members that were not listed."""
    roles = [MONITORING, REPLICATION]
    hosts = [*wanted.hosts, *(one.host for one in told if one.host not in wanted.hosts)]
    if existing is not None:
        _, cluster = existing
        roles = [cluster.sql.user, cluster.replication.user]
        hosts = hosts or [node.host for node in cluster.nodes.values()]
    if not hosts:
        raise SetupError("name the hosts of your PostgreSQL servers: failoverd setup pg1 pg2")
    looked: list[Found] = []
    while True:
        for target in hosts[len(looked) :]:
            wanted.say(f"Looking at {target} ...")
            looked.append(look_at(logins.to(target), roles))
        found = members(choose_servers(looked, wanted.data_dir, wanted.port))
        beside = not_named(found)
        if beside and wanted.asks:
            wanted.say(f"Of the same cluster, and not named: {', '.join(beside)}")
            if click.confirm("Watch them, too?", default=True, err=wanted.to_print):
                hosts += beside
                continue
        elif beside:
            wanted.say(f"Not named, so not watched: {', '.join(beside)}")
        if existing is not None:
            found = _as_configured(found, existing)
        elif told:
            found = _as_called(found, told)
        if len(found) < 2 or not found[0].is_primary:
            seen = [f"{one.name} ({'primary' if one.is_primary else 'standby'})" for one in found]
            wanted_is = "a primary and a standby of it are needed, and these were found"
            raise SetupError(f"{wanted_is}: {', '.join(seen)}")
        return found


def _as_configured(found: Sequence[Member], existing: Existing) -> tuple[Member, ...]:
    """Give the servers their configured names. Raises SetupError for an unconfigured one."""
    known_as, cluster = existing
    by_host = {node.host: name for name, node in cluster.nodes.items()}
    renamed = []
    for one in found:
        addresses = (one.host.machine.address, one.host.target, *one.host.addresses)
        names = [by_host[address] for address in addresses if address in by_host]
        if not names:
            raise SetupError(
                f"{one.host.target} is no node of cluster {known_as} in the configuration."
                f" Add it there, below nodes:\n"
                f"  {one.name}: {{host: {one.host.machine.address}}}\nThen run this again."
            )
        renamed.append(Member(names[0], one.host, one.server))
    return tuple(renamed)


def _as_called(found: Sequence[Member], told: Sequence[Told]) -> tuple[Member, ...]:
    """Apply the previous manager's priorities, and its name for the primary.

    Standbys keep the names that were detected.
    """
    by_host = {one.host: one for one in told}
    called = []
    for one in found:
        known = by_host.get(one.host.target)
        if known is not None:
            renames = one.is_primary and is_name(known.name)
            name = known.name if renames else one.name
            one = replace(one, name=name, priority=known.priority)  # noqa: PLW2901
        called.append(one)
    return tuple(called)


def _plan(
    wanted: Wanted,
    existing: Existing | None,
    told: Sequence[Told],
    here: Machine,
    found: Sequence[Member],
) -> list[Step]:
    """Return all steps, with the configuration file last so that it exists only once usable."""
    folder = str(wanted.file.parent)
    plan: list[Step] = []
    if existing is None:
        observe = _only_observes(wanted, told, found)
        text = configuration_text(found, folder, wanted.cluster or "main", observe=observe)
        cluster = cluster_of(text)
    else:
        text, (_, cluster) = "", existing
    cluster = with_found(cluster, found)
    password = None if cluster.sql.password else cluster.sql.password_file or USUAL_PASSWORD_FILE
    replication = cluster.replication.password_file
    secrets = read_secrets(here, cluster.ssh.key, password, replication)
    daemon = "failoverd" if here.run("id -u failoverd").status == 0 else ""
    for file, content, title in (
        (cluster.ssh.key, secrets.private_key, "failoverd's own SSH key"),
        (password, f"{secrets.password}\n", "the password of its role"),
        (replication, f"{secrets.replication_password}\n", "the password for replication"),
    ):
        if file is not None and here.run(f"test -s {shlex.quote(str(file))}").status != 0:
            what = f"{file}: {title}"
            plan.append(steps.new_file("", what, str(file), content, mode="400", owner=daemon))
    plan.append(_known_hosts(str(cluster.ssh.host_keys), found))
    plan += steps_of(cluster, found, secrets)
    if existing is None:
        mode, group = "640", f":{daemon}" if daemon else ""
        title = f"{wanted.file}: the configuration"
        plan.append(steps.new_file("", title, str(wanted.file), text, mode=mode, owner=group))
    return plan


def _known_hosts(path: str, found: Sequence[Member]) -> Step:
    """Return the step that stores host keys read over the operator's verified SSH logins."""
    lines, told = [], [f"{path}: the keys of the hosts"]
    for one in found:
        machine = one.host.machine
        at = machine.address if machine.port == 22 else f"[{machine.address}]:{machine.port}"
        lines += [f"{at} {key}" for key in one.host.host_keys]
        told += [f"{at} {_fingerprint(key)}" for key in one.host.host_keys]
    return steps.known_hosts(path, lines, "\n".join(told))


def _fingerprint(key: str) -> str:
    """Return the key's fingerprint in the format of `ssh-keygen -l`."""
    kind, blob = key.split()[:2]
    digest = hashlib.sha256(base64.b64decode(blob)).digest()
    return f"{kind} SHA256:{base64.b64encode(digest).decode().rstrip('=')}"


def _only_observes(wanted: Wanted, told: Sequence[Told], found: Sequence[Member]) -> bool:
    """Return whether to start in observe mode, asking the operator if necessary.

    That is the case if another manager is active, or if applications would not find a new primary.
    """
    managers = dict.fromkeys(manager for one in found for manager in one.host.managers)
    tools = dict.fromkeys([*(one.tool for one in told), *(TOOLS.get(one, one) for one in managers)])
    for tool in tools:
        wanted.say(f"\n{hand_over(tool)}")
    if tools:
        return True
    direct = wanted.applications == "direct"
    if wanted.applications is None and wanted.asks:
        wanted.say(HOW)
        direct = (
            click.prompt("Which", type=click.Choice(["1", "2", "3"]), err=wanted.to_print) == "1"
        )
    if not direct:
        wanted.say(
            "Until failoverd knows how applications follow, it will only observe: see"
            " docs/redirect.md, then remove `failover: {mode: observe}`."
        )
    return not direct


def _told(left: Sequence[Step], machines: Mapping[str, Machine]) -> Iterator[str]:
    """Yield the lines that list the pending changes, grouped by host."""
    for node in dict.fromkeys(step.node for step in left):
        where = f"{node} ({machines[node].called})" if node else "this machine"
        yield f"\nTo be changed on {where}:"
        for step in left:
            if step.node == node:
                yield "  - " + step.title.replace("\n", "\n      ")
    yield ""


def _has_service(here: Machine) -> bool:
    asked = "[ -d /run/systemd/system ] && systemctl cat failoverd >/dev/null 2>&1"
    return here.run(asked).status == 0


def _check(here: Machine, file: Path) -> int:
    """Run `failoverd check`, print its output and return its exit status."""
    program = (
        [sys.argv[0]] if os.access(sys.argv[0], os.X_OK) else [sys.executable, "-m", "failoverd"]
    )
    told = here.run(shlex.join([*program, "-c", str(file), "check"]))
    click.echo(f"\n{told.output}{told.errors}", nl=False)
    if not _has_service(here):
        click.echo(f"\nStart it: failoverd -c {shlex.quote(str(file))} run")
    return told.status
