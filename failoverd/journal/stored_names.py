"""Maps names in the code to the names stored in journals and in etcd, where the two differ.

Daemons of two versions read each other's records during an upgrade, and a journal is read for
years. A class or field may be renamed in the code, but its stored name must never change.
"""

from __future__ import annotations

from collections.abc import Mapping

CLASSES: Mapping[str, str] = {
    "DeadlinePassed": "Woke",
    "DivergenceCount": "Counted",
    "HostClockReading": "Reading",
    "JournalEntry": "Entry",
    "LossToMeasure": "Unmeasured",
    "ManagedStandbys": "Keeping",
    "PreparePrimary": "Equip",
    "PrimaryPrepared": "Equipped",
    "ServerRun": "ArmedFor",
    "SyncGuarantee": "Promise",
}
"""Renamed classes, as `"NameInCode": "StoredName"`."""

FIELDS: Mapping[str, Mapping[str, str]] = {
    "Fencing": {"retires": "gives_up", "refused_by_epoch": "elsewhere"},
    "JournalEntry": {"target_result": "said", "observations": "seen"},
    "Machine": {
        "promotion_requested": "asked",
        "requested_position": "asked_at",
        "requested_loss": "asked_loss",
        "requested_wal_end": "asked_end",
        "split_brain": "split",
        "manages_sync_standbys": "managed",
    },
    "NodeJob": {"detail": "said"},
    "NodeReport": {"our_fault": "ours"},
}
"""Renamed fields, as `"ClassInCode": {"name_in_code": "stored_name"}`."""

ADDED: Mapping[str, frozenset[str]] = {
    "Arming": frozenset(
        {"gated", "inherited_at", "lease", "marker", "refused", "since", "supervised"}
    ),
    "Checkpointed": frozenset({"inventory"}),
    "ClusterView": frozenset({"is_journal_disk_full", "login_stamp", "slot_obstacles"}),
    "Confirm": frozenset({"commits_wait"}),
    "DeadManArmed": frozenset({"marked", "supervised", "witnesses"}),
    "Doubt": frozenset({"stopped_at"}),
    "EffectFailed": frozenset({"damaged"}),
    "Electing": frozenset({"awaits_keeper"}),
    "Fence": frozenset({"keep_power_on"}),
    "FenceProof": frozenset({"lacks_wal", "off_since"}),
    "Fencing": frozenset({"confirmed", "earlier"}),
    "Frozen": frozenset({"at", "received"}),
    "Gate": frozenset({"missing", "this_boot"}),
    "HostFacts": frozenset(
        {
            "free_bytes",
            "last_error",
            "missing_safeguards",
            "oldest_wal",
            "postmaster_status",
            "recorded_timeline",
            "start_gate",
            "start_requested",
            "unit_crashed",
        }
    ),
    "Incident": frozenset(
        {
            "is_site_confirmed",
            "keep_power_on",
            "lose_slots",
            "not_salvaged",
            "overrule_synchronous",
            "slot_copies",
        }
    ),
    "JournalEntry": frozenset(
        {
            "bypasses",
            "command",
            "commits_hang",
            "failed_s_ago",
            "keeper_bytes",
            "lacks_data_directory",
            "last_failed_s_ago",
            "last_worked_s_ago",
            "left_behind",
            "old_primary",
            "old_primary_hold",
            "outage_has_gap",
            "repeated",
            "repeated_until",
            "restarts",
            "slot_fates",
            "switch_fired",
            "undo_incomplete",
        }
    ),
    "Look": frozenset({"code"}),
    "MaintainSlots": frozenset({"advances"}),
    "LossToMeasure": frozenset({"boot_id", "flushed"}),
    "Machine": frozenset(
        {
            "earlier_unmeasured",
            "gates",
            "keeper_frozen",
            "keeper_seen",
            "keeps_slots",
            "powering_off",
            "primary_record",
            "rebuilds",
            "relaxed",
            "restarts",
            "rolling_restart",
            "slot_changes",
            "unproved_since",
            "unsafe_slots",
        }
    ),
    "MeasureLoss": frozenset({"boot_id", "flushed"}),
    "Memory": frozenset(
        {
            "custom_slots",
            "flushed",
            "forked",
            "installations",
            "inventory",
            "keep_from",
            "lacking_data",
            "maintenance",
            "overload",
            "moved",
            "outage",
            "primary_boot_id",
            "sessions",
            "slots_wait_for",
        }
    ),
    "NodeJob": frozenset(
        {
            "compares_data",
            "failed_comparisons",
            "is_stranded",
            "progress",
            "rebuild",
            "retries_slowly",
        }
    ),
    "NodePolicy": frozenset({"site"}),
    "NodeReport": frozenset({"installation"}),
    "NotSalvaged": frozenset({"damaged_at", "timed_out"}),
    "Observed": frozenset({"inventory", "keeper", "lacking_data"}),
    "OperatorFailover": frozenset({"overrule_synchronous"}),
    "OperatorPause": frozenset({"reason"}),
    "OperatorSwitchover": frozenset({"lose_slots", "site"}),
    "OperatorVouches": frozenset(
        {"accept_loss_bytes", "off_since", "overrule_synchronous", "site"}
    ),
    "Policy": frozenset(
        {
            "cooldown_mode",
            "fences_without_host",
            "keeper",
            "keeps_slots",
            "leaves_site",
            "max_unseen_writes_s",
            "on_crash",
            "own_site",
            "power_off_s",
            "quick_rejoin",
            "rebuilds_automatically",
            "restart",
            "restart_without_standbys",
            "synchronous_from_other_site",
            "synchronous_strict",
        }
    ),
    "Promote": frozenset({"is_strict", "unsafe_slots"}),
    "Promoting": frozenset({"unsafe_slots"}),
    "PrimaryRecord": frozenset({"restarts"}),
    "Rejoin": frozenset({"compares_data", "failed_comparisons", "is_behind", "rebuild"}),
    "Rejoining": frozenset({"progress"}),
    "RestartRequest": frozenset({"lose_slots"}),
    "Reverting": frozenset({"has_successor", "lacks_wal", "start_error"}),
    "Salvage": frozenset({"received"}),
    "Salvaging": frozenset({"slots"}),
    "Scheduled": frozenset({"lose_slots", "site"}),
    "Sender": frozenset({"is_logical"}),
    "ServerFacts": frozenset(
        {
            "collations",
            "flushed_lsn",
            "is_replaying",
            "markers",
            "may_skip_wait",
            "pending_restart",
            "read_only_databases",
            "session_since",
            "settings_loaded",
            "slot_settings",
            "sync_bypasses",
            "waiting_xid",
        }
    ),
    "SetGate": frozenset({"this_boot"}),
    "Slot": frozenset({"plugin"}),
    "StepLimits": frozenset({"slots_s", "stall_s"}),
    "SyncChange": frozenset({"standby"}),
    "SyncGuarantee": frozenset({"bypasses", "impostor"}),
    "Suspect": frozenset({"counted"}),
    "TargetPolicy": frozenset({"site", "stays_in_site"}),
    "TargetReport": frozenset({"limited_to"}),
    "Unreplicated": frozenset({"two_phase"}),
    "WalLoss": frozenset({"synchronous_only", "unverified"}),
    "WriteRecord": frozenset({"restarts"}),
}
"""Fields added since the first release, as `"ClassInCode": {"name_in_code"}`.

Each has a default and is written only if it differs from it, because an older daemon rejects a
record with an unknown field.
"""


def stored_class(kind: type) -> str:
    return CLASSES.get(kind.__name__, kind.__name__)


def stored_field(kind: type, name: str) -> str:
    return FIELDS.get(kind.__name__, {}).get(name, name)


def is_added(kind: type, name: str) -> bool:
    return name in ADDED.get(kind.__name__, frozenset())
