"""The settings that decisions depend on. config/policy.py builds them from the configuration."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field

from failoverd.core.facts.storage import stored
from failoverd.core.facts.values import NodeName, TargetName


class Mode(enum.StrEnum):
    AUTOMATIC = "automatic"
    MANUAL = "manual"
    OBSERVE = "observe"


class Choice(enum.StrEnum):
    """Whether to fail over or wait after an ambiguous failure, such as a clean shutdown."""

    FAILOVER = "failover"
    WAIT = "wait"


class OnSplitBrain(enum.StrEnum):
    """What to do when an old primary accepts writes alongside the current one."""

    ALERT = "alert"
    FENCE = "fence"
    """Fence the old primary, but only if the journal records that it was replaced."""


class OnCrash(enum.StrEnum):
    """What to try first when the primary has crashed."""

    FAILOVER = "failover"
    RESTART = "restart"


class CooldownMode(enum.StrEnum):
    """Whether the cooldown and the daily limit always forbid a failover.

    The alternative is to prefer restarting the primary, and to fail over if that is impossible.
    """

    STRICT = "strict"
    PREFER_RESTART = "prefer_restart"


class RejoinChoice(enum.StrEnum):
    """Whether a fenced node rejoins automatically after a delay, or only on command."""

    AUTO = "auto"
    MANUAL = "manual"


@dataclass(frozen=True, slots=True)
class NodePolicy:
    host: str
    port: int = 5432
    priority: int = 100
    never: bool = False
    """Whether the node is excluded from promotion."""
    has_service: bool = False
    """Whether systemd or pg_ctlcluster manages the server.

    If so, a fence must also keep that service manager from restarting it.
    """
    site: str = stored("", added=True)


@dataclass(frozen=True, slots=True)
class TargetPolicy:
    """What a redirect target, such as HAProxy, can do besides pointing at another node."""

    closes: bool = False
    """Whether the redirect target can cut existing connections to a primary being fenced."""
    pauses: bool = False
    """Whether the redirect target can pause clients, so that they survive a switchover."""
    site: str = stored("", added=True)
    stays_in_site: bool = stored(False, added=True)
    """Whether the redirect target can point only at the nodes of its site, as a virtual IP can."""
    virtual_ip: str = stored("", added=True)


@dataclass(frozen=True, slots=True)
class DeadManPolicy:
    """The settings of the dead-man switch, which stops a primary that has become isolated."""

    ttl_s: float
    standbys: frozenset[NodeName] | None = None
    """The standbys that the dead-man switch may poll, or None for all that can be promoted."""
    needs_gate: bool = stored(False, added=True)
    """Whether only a host with the start gate gets the switch, because nobody has asked for it."""


NO_LIMIT_S = 366 * 86400.0
"""The value, about a year, that stands for "no limit" in a timeout that was not configured."""


@dataclass(frozen=True, slots=True)
class StepLimits:
    """The timeouts of the steps of a failover, in seconds. A step that times out is retried."""

    fence_s: float = 20.0
    freeze_s: float = 5.0
    promote_s: float = 60.0
    start_s: float = 60.0
    confirm_s: float = 10.0
    redirect_s: float = 10.0
    checkpoint_s: float = 60.0
    rejoin_s: float = NO_LIMIT_S
    salvage_s: float = 60.0
    salvage_bytes_s: int = 0
    """Bandwidth limit for copying WAL in bytes per second, or 0 for no limit."""
    slots_s: float = stored(30.0, added=True)
    stall_s: float = stored(600.0, added=True)
    """How long a WAL replay, a rewind or a copy may make no progress."""


@dataclass(frozen=True, slots=True)
class Policy:
    """The settings of one cluster: how it is monitored, and when to fail over.

    The policy is journaled together with the cluster state, so its fields are a stored format. A
    new or renamed field needs a mark (facts/storage.py). The same applies to the nested classes.
    """

    nodes: Mapping[NodeName, NodePolicy]
    interval_s: float = 1.0
    fresh_interval_s: float = 1.0
    timeout_s: float = 1.0
    failures: int = 3
    fast_path: bool = True
    write_check: bool = True
    write_check_interval_s: float = 10.0
    busy_limit_s: float = 60.0
    recovery_limit_s: float = 300.0
    half_hung_after_s: float = 30.0
    on_half_hung: Choice = Choice.WAIT
    on_unwritable: Choice = Choice.WAIT
    on_clean_stop: Choice = Choice.FAILOVER
    on_split_brain: OnSplitBrain = OnSplitBrain.ALERT
    mode: Mode = Mode.AUTOMATIC
    max_data_loss_bytes: int = 16 * 1024 * 1024
    cooldown_s: float = 600.0
    max_per_day: int = 3
    salvage: bool = True
    disk_first: bool = True
    """Whether the first configured fencing method keeps the old primary's disk readable."""
    fences_without_host: bool = stored(False, added=True)
    """Whether a fence agent or command is configured, which can fence an unreachable host."""
    synchronous_managed: bool = False
    """Whether failoverd sets synchronous_standby_names, with `synchronous: managed` or `strict`."""
    synchronous_count: int = 1
    """The number of standbys that a commit waits for, if that many are available."""
    dead_man: DeadManPolicy | None = None
    limits: StepLimits = field(default_factory=StepLimits)
    targets: Mapping[TargetName, TargetPolicy] = field(
        default_factory=dict[TargetName, TargetPolicy]
    )
    """The proxies, virtual IPs and DNS names through which applications reach the primary."""

    rejoin: RejoinChoice = RejoinChoice.AUTO
    rejoin_delay_s: float = 60.0
    quick_rejoin: bool = stored(False, added=True)
    """Whether an old primary that has no commit to inspect skips the delay."""
    rebuilds_automatically: bool = stored(False, added=True)
    can_rejoin: bool = False
    """Whether replication credentials for a rejoin are configured."""
    switchover_max_lag_bytes: int = 16 * 1024 * 1024

    restart: bool = stored(True, added=True)
    restart_without_standbys: bool | None = stored(False, added=True)
    """None allows it only if the unreachable standbys could not commit after a promotion."""
    on_crash: OnCrash = stored(OnCrash.FAILOVER, added=True)
    cooldown_mode: CooldownMode = stored(CooldownMode.STRICT, added=True)
    max_unseen_writes_s: float | None = stored(None, added=True)
    """The longest time that the old primary may have kept writing after it was last seen.

    If it is set, `max_data_loss` limits only the standby's lag at the last contact with the
    primary.
    """
    power_off_s: float = stored(0.0, added=True)
    """The longest time that a power-off can take: the timeouts of all fence agents and commands."""
    synchronous_strict: bool = stored(False, added=True)
    keeper: bool = stored(False, added=True)
    keeper_host: str = stored("", added=True)
    """An ID of the host that runs this daemon and its keeper, or "" without a keeper."""
    keeps_slots: bool = stored(False, added=True)
    """Whether `logical_slots` is `keep`."""
    leaves_site: bool = stored(False, added=True)
    """Whether an automatic failover may promote a standby in another site."""
    synchronous_from_other_site: bool = stored(False, added=True)
    own_site: str = stored("", added=True)
    """The site of this daemon and its keeper, or "" if it is unknown or other daemons can lead."""
    max_commit_stall_s: float | None = stored(None, added=True)
    """How long applications may be unable to commit before a standby takes over."""
    awaits_encryption: bool = stored(False, added=True)
    """Whether some login verifies nothing, because setup has not converted the cluster yet."""
    synchronous_by_default: bool = stored(False, added=True)
    """Whether `synchronous` is not written (failover/default_replication.py)."""
    accepted_losses: frozenset[str] = stored(frozenset[str](), added=True)
    """The checks of unreplicated data whose warnings `accept_differences` accepts (rule 39)."""
    accepted_subscriptions: tuple[str, ...] = stored((), added=True)
    """The entries of `accept_differences` that let a subscription commit without waiting."""

    @property
    def threshold_s(self) -> float:
        return self.failures * self.interval_s

    @property
    def bounds_unseen_writes(self) -> bool:
        """Whether an armed dead-man switch must limit how long the primary can write unobserved.

        The polls then keep their pace, and the lease is not renewed while the lag is unknown.
        """
        return self.max_unseen_writes_s is not None or self.synchronous_managed

    def has_switch(self, *, is_gated: bool) -> bool:
        """Return whether a primary with or without a start gate gets a dead-man switch."""
        return self.dead_man is not None and (is_gated or not self.dead_man.needs_gate)

    @property
    def salvages_slots(self) -> bool:
        """Whether logical slots are copied from the fenced primary before PostgreSQL 17."""
        return self.keeps_slots and self.salvage and self.disk_first

    def is_virtual_ip(self, address: str) -> bool:
        return bool(address) and any(t.virtual_ip == address for t in self.targets.values())

    def site_of(self, node: NodeName | None) -> str:
        """Return the node's site. Without sites, all nodes are in the site ""."""
        return "" if node is None or node not in self.nodes else self.nodes[node].site

    def nodes_in(self, site: str) -> list[NodeName]:
        return sorted(name for name, node in self.nodes.items() if node.site == site)

    def is_idle(self, target: TargetName, primary: NodeName | None) -> bool:
        """Return whether a redirect target must point at no node, because of the primary's site."""
        policy = self.targets.get(target, TargetPolicy())
        return policy.stays_in_site and policy.site != self.site_of(primary)

    def node_at(self, host: str, port: int) -> NodeName | None:
        """Return the node with this address, or None if there is not exactly one."""
        matches = [n for n, node in self.nodes.items() if (node.host, node.port) == (host, port)]
        return matches[0] if len(matches) == 1 else None
