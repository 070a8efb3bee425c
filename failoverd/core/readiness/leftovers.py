"""Decide what a setting leaves behind when it is removed from the configuration.

failoverd undoes nothing because a line is missing. An outdated template must neither make commits
asynchronous nor take away an address that applications use. A reload that would leave a trap is
refused instead, and after a restart the check `removed_settings` reports it.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from failoverd.core.diagnosis.impostors import senders_named
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, ServerFacts
from failoverd.core.facts.logical_slots import HOLD_SLOT
from failoverd.core.failover.sync_setting import is_in_own_format
from failoverd.core.policy import Policy
from failoverd.core.readiness.fixes import Fix, alter_system, here
from failoverd.core.readiness.maintained_setting import MaintainedSetting, SettingKind
from failoverd.text import listed, shell_word, sql_literal, they

_ON_SERVERS = (SettingKind.SYNCHRONOUS, SettingKind.LOGICAL_SLOTS)


@dataclass(frozen=True, slots=True)
class Leftover:
    setting: MaintainedSetting
    sentence: str
    fixes: tuple[Fix, ...] = ()
    is_trap: bool = True
    """Whether an ordinary event would turn it into an outage or a loss."""
    is_known: bool = True
    """False if the servers that could show it do not respond."""

    @property
    def is_observable(self) -> bool:
        """Whether failoverd sees when it is gone. Otherwise the operator deletes the record."""
        return self.setting.kind in (*_ON_SERVERS, SettingKind.KEEPER)


def leftover_of(
    setting: MaintainedSetting, view: ClusterView, memory: Memory, policy: Policy
) -> Leftover | None:
    """Return what remains of a setting that `policy` lacks, or None if nothing does."""
    match setting.kind:
        case SettingKind.SYNCHRONOUS:
            return _server_leftover(setting, _SYNCHRONOUS, view, memory, policy)
        case SettingKind.LOGICAL_SLOTS:
            # Every cluster has this setting by default, but it acts only on failover slots.
            leftover = _server_leftover(setting, _awaited_slots(memory), view, memory, policy)
            has_slots = any(slot.failover for slot in memory.slots)
            return leftover if leftover and (leftover.is_known or has_slots) else None
        case SettingKind.KEEPER:
            return _keeper_leftover(setting, view, memory, policy)
        case SettingKind.HEALTH_CHECKS:
            ports = sorted(port for node, port in setting.ports.items() if node in policy.nodes)
            sentence = (
                "without `health_checks`, a load balancer that still polls port"
                f" {listed(map(str, ports))} takes every node out of service"
            )
            return Leftover(setting, sentence) if ports else None
        case SettingKind.REDIRECT:
            route = setting.route or f"the target {setting.target}"
            sentence = f"without its entry in `redirect`, {route} no longer follows a failover"
            return Leftover(setting, sentence, setting.undo)


@dataclass(frozen=True, slots=True)
class _Parameter:
    """A parameter of the servers that failoverd maintains for a setting."""

    name: str
    setting: str
    is_set: Callable[[ServerFacts], bool]
    harm: str
    cost: str
    """What clearing it gives up."""
    cleared: Callable[[ServerFacts], str] = lambda _: ""
    """Return the value that is left without failoverd's part."""


_SYNCHRONOUS = _Parameter(
    "synchronous_standby_names",
    "synchronous: managed or strict",
    lambda server: is_in_own_format(server.synchronous_standby_names),
    "commits hang once a node that it names is lost",
    "commits become asynchronous",
)


def _awaited_slots(memory: Memory) -> _Parameter:
    operators = memory.operators_awaited_slots

    def names(server: ServerFacts) -> set[str]:
        # A hold ends when the unsafe slots are dropped, which does not need the setting.
        return set(server.slot_settings.awaited if server.slot_settings else ()) - {HOLD_SLOT}

    return _Parameter(
        "synchronized_standby_slots",
        "logical_slots: keep",
        lambda server: bool(names(server) - operators),
        "logical replication stops once a node that it names is lost",
        "a failover that loses WAL can then make consumers skip changes",
        lambda server: ", ".join(sorted(names(server) & operators)),
    )


def _server_leftover(
    setting: MaintainedSetting,
    parameter: _Parameter,
    view: ClusterView,
    memory: Memory,
    policy: Policy,
) -> Leftover | None:
    servers = {node: view.server(node) for node in sorted(policy.nodes)}
    if nodes := {n: server for n, server in servers.items() if server and parameter.is_set(server)}:
        sentence = (
            f"without `{parameter.setting}`, nobody maintains {parameter.name} on {listed(nodes)},"
            f" so {parameter.harm}"
        )
        fixes = (
            alter_system(
                node, parameter.name, sql_literal(parameter.cleared(server)), parameter.cost
            )
            for node, server in nodes.items()
        )
        return Leftover(setting, sentence, tuple(fixes))
    if silent := [node for node, server in servers.items() if server is None]:
        sentence = (
            f"{they(silent, 'does', 'do')} not respond, and may still have the {parameter.name}"
            f" of `{parameter.setting}`"
        )
        is_blind = view.server(memory.primary) is None
        wait = here("failoverd status", "wait until the primary responds")
        return Leftover(setting, sentence, (wait,), is_trap=is_blind, is_known=False)
    return None


def _keeper_leftover(
    setting: MaintainedSetting, view: ClusterView, memory: Memory, policy: Policy
) -> Leftover:
    """Judge the keeper's WAL. The daemon itself ends the keeper, and removes its name."""
    if not (setting.is_superseded or _has_enough_standbys(view, memory, policy)):
        sentence = (
            "too few standbys are seen to keep up for commits to do without `keeper`, whose WAL a"
            " failover may also need"
        )
        return Leftover(setting, sentence, (here("failoverd status", "bring them back first"),))
    sentence = f"`keeper` was removed, and {setting.directory} still holds its copy of table data"
    delete = here(f"rm -r {shell_word(setting.directory)}", "as root")
    return Leftover(setting, sentence, (delete,), is_trap=False)


def _has_enough_standbys(view: ClusterView, memory: Memory, policy: Policy) -> bool:
    primary = view.server(memory.primary)
    if primary is None or primary.written_lsn is None:
        return False
    standbys = [n for n, node in policy.nodes.items() if n != memory.primary and not node.never]
    keeping_up = sum(
        any(
            sender.flush_lsn is not None
            and primary.written_lsn - sender.flush_lsn <= policy.switchover_max_lag_bytes
            for sender in senders_named(memory.name_on_primary(node).lower(), primary.senders)
        )
        for node in standbys
    )
    needed = policy.synchronous_count if policy.synchronous_strict else 1
    return keeping_up >= min(needed, len(standbys))


def delete_records(leftovers: Sequence[Leftover], note: str) -> Fix:
    """Return the command with which an operator takes over the responsibility for leftovers."""
    files = " ".join(shell_word(leftover.setting.record) for leftover in leftovers)
    return here(f"rm {files}", f"as root, {note}")


UNUSED = "once no application depends on failoverd for this"


@dataclass(frozen=True, slots=True)
class ClusterTraps:
    """The traps that a reload would leave in one cluster."""

    name: str
    traps: Sequence[Leftover]
    is_paused: bool = False
    stays: bool = True
    """Whether the new configuration still has the cluster."""

    @property
    def needs_pause(self) -> bool:
        """Whether the daemon would otherwise write the servers' parameters again."""
        is_written = any(t.is_known and t.setting.kind in _ON_SERVERS for t in self.traps)
        return is_written and not self.is_paused


def refusal_text(clusters: Sequence[ClusterTraps], *, names_clusters: bool) -> str:
    """Explain why a reload is refused, with the commands after which it is accepted.

    A reload is atomic, so all clusters share one sequence of commands.
    """

    def command(verb: str, cluster: ClusterTraps) -> Fix:
        option = f" --cluster {cluster.name}" if names_clusters else ""
        return here(f"failoverd {verb}{option}")

    seen = [trap for cluster in clusters for trap in cluster.traps if trap.is_observable]
    unseen = [trap for cluster in clusters for trap in cluster.traps if not trap.is_observable]
    steps: list[Fix] = []
    for cluster in clusters:
        steps += [command("pause", cluster)] if cluster.needs_pause else []
        steps += dict.fromkeys(f for t in cluster.traps if t.is_observable for f in t.fixes)
    steps += [delete_records(unseen, UNUSED)] if unseen else []
    steps.append(here("failoverd reload"))
    steps += (command("resume", c) for c in clusters if c.needs_pause and c.stays)
    steps += (fix for trap in unseen for fix in trap.fixes)
    lines = [f"clusters.{c.name}: {trap.sentence}." for c in clusters for trap in c.traps]
    lines.append("If the removal is a mistake, restore the file. Otherwise:")
    lines += [f"  {step}" for step in steps]
    if seen:
        lines.append("To leave the servers as they are, and maintain them yourself:")
        lines.append(f"  {delete_records(seen, 'then reload')}")
    return "\n".join(lines)
