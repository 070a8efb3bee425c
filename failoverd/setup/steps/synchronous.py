"""Plans the changes to `synchronous_standby_names` for `remove` and `setup --undo`, without I/O.

`remove` never lowers the number of standbys that a commit waits for. `--undo` clears a value that
failoverd wrote, because without the daemon nobody would drop a lost standby from it.

The value does not show whether `synchronous` is `managed` or `strict`. Setup notes that in a
comment on the monitoring role, for the host that replaces a lost monitor.
"""

from collections.abc import Collection, Iterator, Sequence

from failoverd.config.daemon_section import Daemon
from failoverd.config.models import Cluster
from failoverd.config.policy import to_policy
from failoverd.core.facts.keeper import KEEPER, is_keeper
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.sync_setting import is_in_own_format, strict_receivers
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import RELOAD, UNWAITED, Step, server_arguments, sql_step
from failoverd.text import shell_word, sql_identifier, sql_literal

SETTING = "synchronous_standby_names"
_NOTE = "failoverd synchronous: "


def noted_mode(member: Member) -> str:
    """Return the `synchronous` value that setup last saw, or "" for `unmanaged` or if unknown."""
    note = member.server.sql.get("synchronous_note")
    return next((mode for mode in ("managed", "strict") if note == f"{_NOTE}{mode}"), "")


def note_steps(primary: Member, user: str, mode: str) -> Iterator[Step]:
    """Yield the step that notes `synchronous`. It goes with the role, and spares other comments."""
    note = "null" if mode == "unmanaged" else sql_literal(f"{_NOTE}{mode}")
    if mode != "unmanaged" or noted_mode(primary):
        comment = f"shobj_description(to_regrole({sql_literal(sql_identifier(user))}), 'pg_authid')"
        yield sql_step(
            primary, f"a comment on the role {user}, which notes `synchronous: {mode}`",
            f"select {comment} is not distinct from {note} or {comment} !~ '^{_NOTE}'",
            f"comment on role {sql_identifier(user)} is {note};", session_options=UNWAITED,
        ).routine(f"the role {user}")  # fmt: skip


def names_keeper(setting: str) -> bool:
    requirement = parse_setting(setting)
    return requirement is not None and any(map(is_keeper, requirement.names))


def depends_on_keeper(member: Member) -> bool:
    """Return whether a running server's commits would wait without the keeper."""
    sql = member.server.sql
    requirement = parse_setting(sql["synchronous"])
    if requirement is None or not (member.is_primary and names_keeper(sql["synchronous"])):
        return False
    return sum(requirement.covers(row["name"]) for row in sql["standbys"]) < requirement.count


def is_only_the_daemons(setting: str) -> bool:
    """Return whether a value has a name that nobody but failoverd writes."""
    return names_keeper(setting) or '"failoverd_no_standby"' in setting


def clearing_step(member: Member, setting: str, *, is_managed: bool) -> Step | None:
    """Return the step whose undoing clears this value of postgresql.auto.conf, if failoverd's."""
    if not (is_only_the_daemons(setting) or (is_managed and is_in_own_format(setting))):
        return None
    arguments = {
        **server_arguments(member), "path": f"{member.server.data_dir}/postgresql.auto.conf",
    }  # fmt: skip
    # The title omits the value, which the daemon may change after the operator has confirmed.
    title = f"{SETTING}, so commits become asynchronous"
    return Step(member.name, title, Kind.SYNCHRONOUS, arguments)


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
    if not _waits_for_replay(primary):
        staying += filter(requirement.covers, primary.server.sql["keepers"])
    if len(staying) < requirement.count:
        reset = shell_word(f"alter system set {SETTING} = ''")
        raise SetupError(
            f"refused: commits on {primary.name} wait for {node} ({SETTING} = '{setting}'), and"
            " would hang without it. failoverd does not weaken a setting that it does not manage.\n"
            f"Add another synchronous standby first, or change the setting on {primary.name}. To"
            " turn synchronous replication off:\n"
            f"  psql -c {reset} -c 'select pg_reload_conf()'"
        )


def possible_receivers(cluster: Cluster, daemon: Daemon, primary: Member) -> frozenset[str]:
    """Return the nodes, and possibly KEEPER, that the configuration lets commits wait for."""
    return strict_receivers(to_policy(cluster, daemon), NodeName(primary.name))


def stays_asynchronous(cluster: Cluster, standbys: Collection[str]) -> bool:
    """Return whether `managed` lets commits wait for nobody, as no standby could be promoted."""
    can_promote = any(cluster.nodes[node].priority != "never" for node in standbys)
    return cluster.synchronous == "managed" and not can_promote


def _waits_for_replay(primary: Member) -> bool:
    """Return whether commits wait for replay, which the keeper never reports."""
    return bool(primary.server.sql["synchronous_commit"] == "remote_apply")


def refuse_if_strict_would_hang(
    cluster: Cluster,
    primary: Member,
    node: str,
    addresses: Collection[str],
    usable: Collection[str],
) -> None:
    """Raise SetupError if too few receivers would be left for `synchronous: strict`.

    `usable` holds the result of `possible_receivers`, without the nodes in maintenance.
    """
    if cluster.synchronous != "strict" or node not in cluster.nodes:
        return
    count, has_keeper = cluster.synchronous_count, cluster.keeper is not None
    promotable = [n for n, keys in cluster.nodes.items() if n != node and keys.priority != "never"]
    relax = "write `synchronous: managed` and run: failoverd reload"
    if max(0, len(promotable) - 1) + has_keeper < count:
        other = "lower synchronous_count" if count > 1 else "run `failoverd setup --keeper`"
        raise SetupError(
            f"refused: with `synchronous: strict`, commits would wait for ever without {node}."
            f"\nFirst add another standby, or {other}, or {relax}"
        )
    unusable = cluster.nodes.keys() - {node, *usable}
    streaming = [row for row in primary.server.sql["standbys"] if row["name"] not in unusable]
    staying = [row for row in streaming if row["address"] not in addresses]
    keepers = min(len(primary.server.sql["keepers"]), KEEPER in usable)
    if keepers and len(staying) < count and _waits_for_replay(primary):
        raise SetupError(
            f"refused: commits would wait without {node}, because the keeper cannot acknowledge"
            " them with synchronous_commit = remote_apply.\n"
            "To change that first: failoverd set synchronous_commit=on"
        )
    if staying != streaming and len(staying) + keepers < count:
        raise SetupError(
            f"refused: with `synchronous: strict`, commits would wait without {node}, because too"
            " few other receivers are streaming (see failoverd status)."
            f"\nBring them back first, or {relax}"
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
