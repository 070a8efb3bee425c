"""Lets `failoverd setup` take over from a lost monitor, the host of an earlier failoverd.

The same steps apply a password that an operator has replaced while the daemon here is stopped.

All daemons of a cluster share the roles' passwords, and each has its own SSH key and pg_hba.conf
rule. Passwords are therefore replaced only if this host lacks them and no daemon is at work.
"""

import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from failoverd.config.grants import has_password
from failoverd.setup.execution.installed import ROLES, Installed, installed_on
from failoverd.setup.health.health_responder import RULES_BLOCK
from failoverd.setup.hosts.findings import Member, known_addresses, not_named
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.planning.plan import REPLICATION
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.text import listed, they

DISARM_S = 75
"""How long to wait for the dead-man switch, which disarms itself after 60 s without a daemon."""


@dataclass(frozen=True, slots=True)
class Replacement:
    """The credentials of lost monitors that this run of setup revokes. It may be empty."""

    hosts: Sequence[Installed] = ()
    addresses: Sequence[str] = ()
    """The addresses of the lost monitors. This host's is among them if it had another key."""
    roles: Sequence[str] = ()
    """The roles that get the passwords in this host's files, which may have to be created."""

    @property
    def notice(self) -> Iterator[str]:
        """Yield the lines that tell the operator what the confirmation means."""
        own = own_addresses(host.member for host in self.hosts)
        if others := [address for address in self.addresses if address not in own]:
            yield (
                f"This replaces the failoverd at {listed(others)}, which is not"
                " monitoring the cluster,\nand revokes its access. Continue only if it is gone for"
                " good."
            )
        if own.intersection(self.addresses):
            yield "This revokes the earlier SSH key from this host's address."
        if self.roles:
            yield f"The password of {listed(self.roles)} is changed to the one in this host's file."
        if self.roles and (absent := self._absent_nodes()):
            yield (
                f"Setup cannot update {listed(absent)}, which pg_hba.conf admits for replication."
                " If that is another node, run this once its server is up: failoverd add HOST"
            )

    def _absent_nodes(self) -> list[str]:
        known = {address for host in self.hosts for address in known_addresses(host.member.host)}
        rules = [rule for host in self.hosts for rule in _replication_rules(host.rule_blocks)]
        return sorted({rule.split()[3].partition("/")[0] for rule in rules} - known)

    def without_passwords(self, members: Sequence[Member]) -> list[Member]:
        """Return the members as if the roles had no password, so that the plan sets new ones."""
        primary, *standbys = members
        passwords = {**primary.server.sql["passwords"], **dict.fromkeys(self.roles, "")}
        server = replace(primary.server, sql={**primary.server.sql, "passwords": passwords})
        return [replace(primary, server=server), *standbys]

    def added_to(self, plan: Sequence[Step], own_key: str) -> list[Step]:
        """Return the plan with the revocations.

        They come after the new pg_hba.conf rules, which inherit the old ones for replication. They
        come before the new passwords, so that an interrupted run is still seen as a replacement.
        """
        if not self.addresses:
            return list(plan)
        first = [
            self._with_inherited_rules(step)
            for step in plan
            if not step.node or step.kind is Kind.ACCESS_RULES
        ]
        rest = [step for step in plan if step.node and step.kind is not Kind.ACCESS_RULES]
        return [*first, *(s for host in self.hosts for s in self._revoke(host, own_key)), *rest]

    def _with_inherited_rules(self, step: Step) -> Step:
        for host in self.hosts:
            if step.node == host.member.name and step.arguments["from"] == _own_address(host):
                return steps.with_rules(step, _replication_rules(host.rule_blocks))
        return step

    def _revoke(self, host: Installed, own_key: str) -> Iterator[Step]:
        own = _own_address(host)
        for step in host.keys:
            address = step.arguments["from"]
            if address in self.addresses and not (address == own and _has_key(step, own_key)):
                yield step.removal(f"revoke the old SSH key from {address}")
        for step in host.rule_blocks:
            if (address := step.arguments["from"]) in self.addresses and address != own:
                yield step.removal(f"remove the pg_hba.conf rules of the failoverd at {address}")
        if stale := sorted(set(self.addresses) & set(host.member.server.sql["daemons"])):
            yield steps.end_sessions(host.member, stale)


def unknown_passwords(primary: Member, passwords: Mapping[str, str]) -> list[str]:
    """Return those of setup's roles that exist with another password than in `passwords`."""
    stored = primary.server.sql["passwords"]
    return [
        role
        for role, password in passwords.items()
        if role in ROLES and role in stored and not has_password(stored[role], password, role)
    ]


def other_monitors(hosts: Sequence[Installed], own_key: str) -> list[str]:
    """Return the addresses from which a failoverd with another key or address has access."""
    addresses = set()
    for host in hosts:
        own = _own_address(host)
        addresses |= {s.arguments["from"] for s in host.keys if not _has_key(s, own_key)}
        addresses |= {s.arguments["from"] for s in (*host.keys, *host.rule_blocks)} - {own}
    return sorted(addresses - {RULES_BLOCK})


def refuse_new_passwords(
    members: Sequence[Member], roles: Sequence[str], live: Sequence[str]
) -> None:
    """Raise SetupError if new passwords would lock out a daemon or a standby."""
    if live and own_addresses(members).issuperset(live):
        raise SetupError(
            f"this host's password for {listed(roles)} is not the one that the servers have, and a"
            " failoverd that does not answer this command is monitoring the cluster from this"
            " host's address. Nothing was changed.\nTo change that password, stop it first:"
            " systemctl stop failoverd && failoverd setup"
        )
    if live:
        raise SetupError(
            f"a failoverd at {listed(live)} is monitoring this cluster, and this host does not have"
            f" its password for {listed(roles)}. Nothing was changed.\nTo replace that failoverd,"
            " stop it first. To run both, copy its password files here (docs/several-daemons.md)."
        )
    standbys = [standby for member in members for standby in member.server.sql["standbys"]]
    users = {standby["address"] for standby in standbys if standby["user"] in roles}
    if unlisted := sorted(users & set(not_named(members))):
        raise SetupError(
            f"{they(unlisted, 'replicates', 'replicate')} as {REPLICATION}, which needs a new"
            " password. Nothing was changed.\nName every host of the cluster, so that setup can"
            " update them all."
        )


def wait_until_disarmed(primary: Installed, say: Callable[[str], None]) -> None:
    """Wait until the lost monitor's dead-man switch has disarmed itself. Raises SetupError.

    Until then its watcher logs in to the standbys, so a new password would stop the primary.
    """
    member, state_dir = primary.member, primary.value("state_dir")
    if primary.value("armed"):
        say(f"Waiting up to a minute for the dead-man switch on {member.name} to disarm itself ...")
    for _ in range(DISARM_S):
        if not primary.value("armed"):
            return
        time.sleep(1)
        primary = installed_on(member, state_dir)
    gate = primary.value("start-gate").partition("  ")[2]
    release = shlex.join([gate, "--state-dir", state_dir, "--release", member.server.data_dir])
    raise SetupError(
        f"the dead-man switch on {member.name} is still armed, so a failoverd may be renewing it."
        f" Nothing was changed.\nIf none is running, run this on {member.name}, then try again:"
        f"\n  {release}"
    )


def own_addresses(members: Iterable[Member]) -> set[str]:
    """Return the addresses from which the database hosts see this host."""
    return {member.host.machine.seen_from for member in members}


def _own_address(host: Installed) -> str:
    return host.member.host.machine.seen_from


def _has_key(step: Step, public_key: str) -> bool:
    return step.arguments["key"].split()[:2] == public_key.split()[:2]


def _replication_rules(blocks: Sequence[Step]) -> list[str]:
    rules = (rule for block in blocks for rule in block.arguments["rules"].splitlines())
    return [rule for rule in rules if rule.startswith("host replication,")]
