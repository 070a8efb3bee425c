"""Takes a node out of a `synchronous_standby_names` that failoverd does not manage, without I/O.

The number of standbys that a commit waits for never changes. Only the operator may lower it.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Sequence

from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.setup.findings import Member
from failoverd.setup.hosts import SetupError
from failoverd.setup.steps import RELOAD, Step, sql_step
from failoverd.text import sql_identifier, sql_literal

SETTING = "synchronous_standby_names"


def names_keeper(setting: str) -> bool:
    requirement = parse_setting(setting)
    return requirement is not None and any(map(is_keeper, requirement.names))


def setting_without(setting: str, names: Collection[str]) -> str | None:
    """Remove the given application names from a `synchronous_standby_names` value.

    Return None if the value should stay as it is, because it lists none of them or because too few
    standbys would remain.
    """
    requirement = parse_setting(setting)
    if requirement is None:
        return None
    leaving = {name.lower() for name in names}
    staying = [name for name in requirement.names if name not in leaving]
    is_too_short = len(staying) < requirement.count and "*" not in staying
    if len(staying) == len(requirement.names) or is_too_short:
        return None
    method = "ANY" if setting.lower().split()[0] == "any" else "FIRST"
    listed = ", ".join(name if name == "*" else sql_identifier(name) for name in staying)
    return f"{method} {requirement.count} ({listed})"


def refuse_if_commits_would_hang(
    primary: Member, node: str, names: Collection[str], addresses: Collection[str]
) -> None:
    """Raise SetupError if too few synchronous standbys would stream once the node has left.

    `names` and `addresses` identify the node's connections to the primary.
    """
    setting = primary.server.sql["synchronous"]
    requirement = parse_setting(setting)
    if requirement is None or not any(map(requirement.covers, names)):
        return
    staying = [
        standby
        for standby in primary.server.sql["standbys"]
        if requirement.covers(standby["name"])
        and standby["name"] not in names
        and standby["address"] not in addresses
    ]
    if len(staying) < requirement.count:
        reset = shlex.quote(f"alter system set {SETTING} = ''")
        raise SetupError(
            f"refused: commits on {primary.name} wait for {node} ({SETTING} = '{setting}'), and"
            " would hang without it. failoverd does not weaken a setting that it does not manage.\n"
            f"Add another synchronous standby first, or change the setting on {primary.name}. To"
            " turn synchronous replication off:\n"
            f"  psql -c {reset} -c 'select pg_reload_conf()'"
        )


def synchronous_steps(members: Sequence[Member], names: Collection[str]) -> Iterator[Step]:
    """Yield the setup steps that remove these names from each server's synchronous standby list.

    A server is skipped if too few standbys would remain in its `synchronous_standby_names`.
    """
    for member in members:
        setting = setting_without(member.server.sql["synchronous"], names)
        if setting is not None:
            yield sql_step(
                member,
                f"{SETTING} = '{setting}', which waits for as many standbys as before",
                f"select current_setting('{SETTING}') = {sql_literal(setting)}",
                f"alter system set {SETTING} = {sql_literal(setting)};\n{RELOAD}",
            )
