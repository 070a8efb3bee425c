"""Build descriptions of servers for tests of the comparison."""

from dataclasses import replace

from failoverd.core.readiness.comparison.description import (
    AccessRule,
    AccessRules,
    Description,
    Pair,
    Resource,
    Setting,
    TlsFiles,
)

COMPLETE = Description(
    {"ssl": Setting("on", "on"), "max_connections": Setting("100", "100")},
    access=AccessRules(),
    user_maps=frozenset(),
    tls=TlsFiles(),
    tablespaces={},
    installed=dict.fromkeys(Resource, frozenset()),
    limits={},
)
ADDRESSES = {"pg1": frozenset({"192.0.2.11"}), "pg2": frozenset({"192.0.2.12"})}


def pair_of(field: str, on_primary, on_standby) -> Pair:
    """Return two servers whose descriptions differ in one field."""
    primary, standby = (replace(COMPLETE, **{field: value}) for value in (on_primary, on_standby))
    return Pair("pg1", "pg2", primary, standby, ADDRESSES, frozenset({"failoverd"}))


def pair_with(name: str, on_primary: str, on_standby: str, **more) -> Pair:
    """Return two servers that differ in one setting."""
    values = (on_primary, on_standby)
    return pair_of("settings", *({name: Setting(value, value, **more)} for value in values))


def access_rules(*lines: str) -> AccessRules:
    """Parse simple lines of pg_hba.conf, in which the group `+staff` stands for `ann`."""
    rules = []
    for line in lines:
        kind, databases, users, *rest = line.split()
        address, method, *options = ["", *rest] if kind == "local" else rest
        names = tuple(databases.split(",")), tuple(users.split(","))
        pairs = tuple(tuple(option.split("=")) for option in options)
        rules.append(AccessRule(kind, *names, address, method, pairs))
    return AccessRules(tuple(rules), members={"+staff": frozenset({"ann"})})
