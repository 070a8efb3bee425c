"""Compare every setting of two servers: the running value, and the value after a restart."""

from collections.abc import Iterable, Iterator

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.comparison.description import Pair, Setting
from failoverd.core.readiness.comparison.difference import ABSENT, HIDDEN, Difference
from failoverd.core.readiness.comparison.setting_rules import (
    MUST_NOT_BE_LOWER,
    OWN_LIMIT,
    UNREMARKABLE,
    Rule,
    list_items,
    rule_for,
    rule_for_custom,
    why_set_refuses,
)
from failoverd.core.readiness.fixes import RELOAD, Fix, alter_system, as_postgres, here, psql
from failoverd.text import shell_word, sql_identifier, sql_literal, typed_size

_OF_SETTINGS_CHECK = frozenset({"wal_level", "shared_preload_libraries"})
"""The settings whose differences are reported by the readiness check named `settings`."""

_PRELOADING = ("shared_preload_libraries", "session_preload_libraries", "local_preload_libraries")
_QUOTED_LISTS = frozenset({*_PRELOADING, "search_path", "output_plugin_libraries"})
"""The list settings whose items must be quoted one by one in ALTER SYSTEM.

PostgreSQL would treat a single quoted string as one item.
"""

_BYTES = {"B": 1, "kB": 1 << 10, "8kB": 8 << 10, "MB": 1 << 20}
_UNDEFINED = Setting("", "", is_custom=True)


def setting_differences(pair: Pair) -> Iterator[Difference]:
    """Yield the settings that differ between a standby and the primary, now or after a restart."""
    for name in sorted(pair.primary.settings.keys() | pair.standby.settings.keys()):
        primary = pair.primary.settings.get(name, _UNDEFINED)
        standby = pair.standby.settings.get(name, _UNDEFINED)
        if not _is_comparable(pair, primary, standby):
            continue
        # Every poll reads the running values of these settings, and `equal_settings` compares them.
        if name not in MUST_NOT_BE_LOWER:
            yield from _difference(pair, name, primary, standby, after_restart=False)
        if (primary.after_restart, standby.after_restart) != (primary.running, standby.running):
            yield from _difference(pair, name, primary, standby, after_restart=True)


def _is_comparable(pair: Pair, primary: Setting, standby: Setting) -> bool:
    if primary.is_custom != standby.is_custom:
        # Skip the settings of a library that only one server loads: the library is reported itself.
        return all(pair.primary.running(name) == pair.standby.running(name) for name in _PRELOADING)
    # Custom settings can be found only in the configuration files.
    return not primary.is_custom or (
        knows_files(pair.primary.settings.values()) and knows_files(pair.standby.settings.values())
    )


def knows_files(settings: Iterable[Setting]) -> bool:
    """Return whether a server's settings include the values from its configuration files."""
    return any(setting.after_restart is not None for setting in settings)


def _difference(
    pair: Pair, name: str, primary: Setting, standby: Setting, *, after_restart: bool
) -> Iterator[Difference]:
    wanted = primary.after_restart if after_restart else primary.running
    actual = standby.after_restart if after_restart else standby.running
    if wanted is None or actual is None or wanted == actual:
        return
    is_custom = primary.is_custom and standby.is_custom
    rule = rule_for_custom(name, wanted, actual) if is_custom else _rule(pair, name, wanted, actual)
    if actual == standby.own_value or (wanted == primary.own_value and rule is UNREMARKABLE):
        rule = OWN_LIMIT
    yield Difference(
        name,
        _shown(primary, wanted),
        _shown(standby, actual),
        rule.consequence,
        rule.effect,
        (_fix(pair, name, primary, standby, wanted),),
        after_restart,
        check="settings" if name in _OF_SETTINGS_CHECK and not after_restart else "",
        assignment=_assignment(name, primary, standby),
        is_hazard=rule.is_hazard,
    )


def _assignment(name: str, primary: Setting, standby: Setting) -> str:
    """Return the argument of `failoverd set` that gives every node the primary's value, or ""."""
    value = primary.after_restart
    if not primary.is_altered or value in (None, standby.after_restart) or why_set_refuses(name):
        return ""
    if primary.is_secret:
        return f"--secret {shell_word(name)}"
    return shell_word(f"{name}={with_unit(value or '', primary.unit)}")


def _rule(pair: Pair, name: str, primary: str, standby: str) -> Rule:
    modes = (server.settings.get("archive_mode") for server in (pair.primary, pair.standby))
    never_archives = all(
        mode is not None and {mode.running, mode.after_restart} <= {"off", None} for mode in modes
    )
    if name.startswith("archive_") and never_archives:
        return UNREMARKABLE
    if name == "output_plugin_libraries" and name not in pair.standby.settings:
        return UNREMARKABLE  # A minor release from before that setting allows every plugin.
    has_effective_level = "effective_wal_level" in pair.standby.settings
    if name == "wal_level" and standby == "replica" and has_effective_level:
        return UNREMARKABLE  # From version 19, a logical slot turns on logical decoding.
    return rule_for(name, primary, standby)


def _shown(setting: Setting, value: str) -> str:
    """Format a value as it would be written in postgresql.conf, unless it may be a secret."""
    if not value:
        return ABSENT if setting.is_custom else "empty"
    if setting.is_secret:
        return HIDDEN
    return with_unit(value, setting.unit)


def with_unit(value: str, unit: str) -> str:
    """Format a number in a setting's base unit as it would be written in postgresql.conf."""
    if not value.isdecimal() or value == "0":
        return value
    if unit in _BYTES:
        return typed_size(int(value) * _BYTES[unit])
    return value + unit if unit.isalpha() else value


def _fix(pair: Pair, name: str, primary: Setting, standby: Setting, wanted: str) -> Fix:
    node = NodeName(pair.standby_name)
    if primary.after_restart is not None and primary.after_restart == standby.after_restart:
        outdated = pair.primary_name if standby.running == standby.after_restart else node
        if standby.needs_restart:
            return here(
                f"restart PostgreSQL on {outdated}",
                f"the server's configuration files already have the new value of {name}",
            )
        return as_postgres(
            outdated,
            psql(RELOAD),
            f"the server's configuration files already have the new value of {name}",
        )
    if primary.is_secret and wanted:
        return here(f"copy {name} from the configuration of {pair.primary_name} to that of {node}")
    if name in ("listen_addresses", "data_checksums") or (name in _QUOTED_LISTS and not wanted):
        return here(f"change {name} on {node}, and restart it")
    items = list_items(wanted) if name in _QUOTED_LISTS else [wanted and _shown(primary, wanted)]
    is_plain = name.replace("_", "").replace(".", "").isalnum()
    return alter_system(
        node,
        name if is_plain else sql_identifier(name),
        ", ".join(map(sql_literal, items)),
        restart=primary.needs_restart or standby.needs_restart,
    )
