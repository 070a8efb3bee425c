"""Classify a difference in a server setting by what it would mean after a promotion.

Every setting is compared. These tables list only the settings that are expected to differ, and
those whose difference is a warning or a failure. Any other difference is merely mentioned.
"""

import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from failoverd.core.readiness.comparison.difference import Consequence

EXPECTED: tuple[tuple[str, str], ...] = (
    ("cluster_name port application_name", "this setting identifies the node or the session"),
    ("data_directory config_file hba_file ident_file hosts_file external_pid_file",
     "each node may keep its files in a different place"),
    ("ssl_cert_file ssl_key_file ssl_ca_file ssl_crl_file",
     "the paths may differ, because the contents of the files are compared instead"),
    ("primary_conninfo primary_slot_name in_hot_standby transaction_read_only",
     "this setting depends on whether the node is the primary or a standby"),
    ("synchronous_standby_names synchronized_standby_slots",
     "this setting names the other nodes, and a separate check covers it"),
    ("server_version_num shared_memory_size shared_memory_size_in_huge_pages num_os_semaphores"
     " transaction_isolation transaction_deferrable",
     "this setting is derived from other settings"),
)  # fmt: skip
"""The settings that normally differ between a primary and a standby.

Each entry has a group of setting names, separated by spaces, and the reason why they differ.
"""

MUST_NOT_BE_LOWER = frozenset({
    "max_connections", "max_prepared_transactions", "max_locks_per_transaction",
    "max_wal_senders", "max_worker_processes",
})  # fmt: skip
"""The settings that must not be lower on a standby than on its primary.

Source: PostgreSQL documentation, "Hot Standby", "Administrator's Overview".
"""

_DIAGNOSTIC_MODULES = frozenset({
    "auto_explain", "pg_stat_statements", "pg_prewarm", "pg_stat_kcache", "pg_stat_monitor",
    "pg_qualstats", "pg_wait_sampling", "pgaudit", "passwordcheck", "auth_delay", "plpgsql",
})  # fmt: skip
"""Libraries, mostly for monitoring and auditing, that an application's queries do not need.

If a standby does not preload one of them, that is only a warning.
"""

Condition = Callable[[str, str], bool]
"""A function that takes a setting's two differing values, and says whether a rule applies.

Its arguments are the primary's value and the standby's value.
"""


def _always(_primary: str, _standby: str) -> bool:
    return True


@dataclass(frozen=True, slots=True)
class Rule:
    consequence: Consequence
    effect: str = ""
    applies: Condition = _always
    is_hazard: bool = False


def _number(value: str) -> float:
    try:
        return float(value)
    except ValueError:
        return math.nan


def _lower(primary: str, standby: str) -> bool:
    return _number(standby) < _number(primary)


def _higher(primary: str, standby: str) -> bool:
    return _number(standby) > _number(primary)


def _stricter(unlimited: str) -> Condition:
    return lambda primary, standby: (
        standby != unlimited and (primary == unlimited or _lower(primary, standby))
    )


def _retains_much_less(primary: str, standby: str) -> bool:
    return standby != "-1" and (primary == "-1" or _number(standby) < _number(primary) / 2)


def _standby_has(value: str) -> Condition:
    return lambda _, standby: standby == value


def _either_has(value: str) -> Condition:
    return lambda primary, standby: value in (primary, standby)


def list_items(value: str) -> list[str]:
    """Split the value of a list setting, and remove the quotes around its items."""
    return [name for item in value.split(",") if (name := item.strip().strip('"'))]


def library_name(path: str) -> str:
    return path.rpartition("/")[2].removesuffix(".so")


def _missing_libraries(primary: str, standby: str) -> set[str]:
    return {*map(library_name, list_items(primary))} - {*map(library_name, list_items(standby))}


def _listens_remotely(value: str) -> set[str]:
    return set(list_items(value)) - {"localhost", "127.0.0.1", "::1"}


def listens_everywhere(value: str) -> bool:
    return bool({"*", "0.0.0.0", "::"} & set(list_items(value)))  # noqa: S104 - not a bind


def _has_fewer_addresses(primary: str, standby: str) -> bool:
    is_shorter = len(_listens_remotely(standby)) < len(_listens_remotely(primary))
    return is_shorter and not listens_everywhere(standby)


def _has_own_addresses(primary: str, standby: str) -> bool:
    is_as_long = len(list_items(primary)) == len(list_items(standby))
    return is_as_long and not (listens_everywhere(primary) or listens_everywhere(standby))


def _failure(effect: str, applies: Condition = _always) -> Rule:
    return Rule(Consequence.FAILURE, effect, applies)


def _warning(effect: str, applies: Condition = _always) -> Rule:
    return Rule(Consequence.WARNING, effect, applies)


def _hazard(effect: str, applies: Condition) -> Rule:
    return Rule(Consequence.WARNING, effect, applies, is_hazard=True)


_TABLE: tuple[tuple[str, Rule], ...] = (
    *((names, Rule(Consequence.EXPECTED, reason)) for names, reason in EXPECTED),
    ("datestyle intervalstyle timezone timezone_abbreviations bytea_output xmlbinary xmloption"
     " extra_float_digits client_encoding",
     _failure("applications would read and write values in a different format")),
    ("search_path standard_conforming_strings backslash_quote array_nulls transform_null_equals"
     " default_text_search_config default_transaction_isolation default_table_access_method"
     " default_tablespace session_replication_role row_security lo_compat_privileges"
     " event_triggers gin_fuzzy_search_limit restrict_nonsystem_relation_kind exit_on_error",
     _failure("the same SQL statements would behave differently")),
    ("default_transaction_read_only",
     _failure("applications could not write", _standby_has("on"))),
    ("statement_timeout lock_timeout transaction_timeout idle_session_timeout"
     " idle_in_transaction_session_timeout",
     _failure("statements or sessions that work now would be canceled", _stricter("0"))),
    ("temp_file_limit", _failure("large queries would be canceled", _stricter("-1"))),
    ("db_user_namespace krb_caseins_users", _failure("user names would be matched differently")),
    ("pre_auth_delay post_auth_delay", _failure("every login would be delayed", _higher)),
    ("ssl", _failure("clients that require TLS could not connect", _standby_has("off"))),
    ("ssl_min_protocol_version ssl_max_protocol_version ssl_ciphers ssl_tls13_ciphers",
     _warning("some TLS clients might be unable to connect")),
    ("lc_monetary lc_numeric lc_time", _warning(
        "money values and to_char would use a different format")),
    ("listen_addresses",
     _failure("the standby listens on fewer addresses than the primary", _has_fewer_addresses)),
    ("listen_addresses",
     Rule(Consequence.EXPECTED, "each node listens on its own addresses", _has_own_addresses)),
    ("listen_addresses",
     _warning("clients that use an address on which only the primary listens could not connect",
              lambda primary, standby: not listens_everywhere(standby) and (
                  listens_everywhere(primary)
                  or len(list_items(standby)) < len(list_items(primary))))),
    ("shared_preload_libraries session_preload_libraries local_preload_libraries",
     _failure("libraries that applications use would not be loaded",
              lambda primary, standby: bool(
                  _missing_libraries(primary, standby) - _DIAGNOSTIC_MODULES))),
    ("shared_preload_libraries session_preload_libraries local_preload_libraries",
     _warning("monitoring or auditing libraries would not be loaded",
              lambda primary, standby: bool(_missing_libraries(primary, standby)))),
    ("output_plugin_libraries",
     _failure("logical slots could not use their output plugins",
              lambda primary, standby: bool({*list_items(primary)} - {*list_items(standby)}))),
    ("wal_level",
     _failure("replication would stop after a failover",
              lambda primary, standby: primary == "logical" or standby == "minimal")),
    ("track_commit_timestamp",
     _failure("queries for commit timestamps would fail", _standby_has("off"))),
    ("max_logical_replication_workers max_replication_slots max_active_replication_origins",
     _failure(
         "replication that needs these workers, slots or origins would stop", _standby_has("0"))),
    ("max_logical_replication_workers max_replication_slots max_active_replication_origins",
     _warning("the subscriptions or slots in use might exceed this limit", _lower)),
    (" ".join(sorted(MUST_NOT_BE_LOWER)),
     _failure("a standby with a lower value stops replaying WAL", _lower)),
    ("fsync synchronous_commit full_page_writes wal_sync_method data_sync_retry data_checksums"
     " zero_damaged_pages ignore_checksum_failure ignore_invalid_pages",
     _warning("durability would change")),
    ("autovacuum track_counts",
     _warning("tables would no longer be vacuumed", _standby_has("off"))),
    ("archive_mode", _hazard("WAL archiving would change", _standby_has("off"))),
    ("archive_mode", _warning("WAL archiving would change", _either_has("off"))),
    ("archive_command archive_library archive_timeout", _warning("WAL archiving would change")),
    ("summarize_wal", _hazard("incremental backups would fail", _standby_has("off"))),
    ("wal_summary_keep_time", _warning("incremental backups might fail", _stricter("0"))),
    ("wal_keep_size", _warning("less WAL would be kept for standbys and backups", _lower)),
    ("max_slot_wal_keep_size",
     _warning("replication slots would be invalidated sooner", _retains_much_less)),
    ("idle_replication_slot_timeout",
     _warning("replication slots would be invalidated sooner", _stricter("0"))),
)  # fmt: skip

_RULES: Mapping[str, tuple[Rule, ...]] = {
    name: tuple(rule for others, rule in _TABLE if name in others.split())
    for names, _ in _TABLE
    for name in names.split()
}
UNREMARKABLE = Rule(Consequence.OTHER)
OWN_LIMIT = Rule(Consequence.EXPECTED, "failoverd derives this limit from each host's free space")


def rule_for(name: str, primary: str, standby: str) -> Rule:
    """Return how serious it is that a setting has these values on the primary and a standby."""
    rules = _RULES.get(name, ())
    return next((rule for rule in rules if rule.applies(primary, standby)), UNREMARKABLE)


def rule_for_custom(name: str, primary: str, standby: str) -> Rule:
    """Return how serious a difference in a custom setting, such as `app.region`, is."""
    if not primary or name.partition(".")[0] in _DIAGNOSTIC_MODULES:
        return UNREMARKABLE
    if not standby:
        return _failure("queries that read this setting would fail")
    return _warning("queries that read this setting would get a different value")


_REFUSED_BY_SET = {
    "primary_conninfo|primary_slot_name|synchronous_standby_names|synchronized_standby_slots"
    "|recovery_target.*|promote_trigger_file|hot_standby":
        "failoverd manages or relies on this setting, which depends on each node's role",
    "port|unix_socket_directories|cluster_name|data_directory"
    "|(config|hba|ident|hosts|external_pid)_file|recovery_min_apply_delay|listen_addresses":
        "each node has its own value, so change it on that node",
    "include(_dir|_if_exists)?|role|seed|session_authorization"
    "|transaction_(read_only|isolation|deferrable)":
        "this is not a setting of the server",
}  # fmt: skip
"""Maps a pattern for the names that `failoverd set` refuses to the reason."""


def why_set_refuses(name: str) -> str:
    """Return why `failoverd set` does not change the setting, or "" if it does."""
    return next((why for names, why in _REFUSED_BY_SET.items() if re.fullmatch(names, name)), "")
