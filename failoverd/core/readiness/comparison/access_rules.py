"""Compare pg_hba.conf and pg_ident.conf by their effect on connections.

PostgreSQL applies the first rule that matches a connection's type, database, user and address. The
rules of both servers divide each of these four into finitely many classes, so it is enough to try
one example of each class. A set of rules is represented as a bit mask, in which the primary's rules
come first.

Regular expressions, host names, `samehost`, `samenet` and `samerole` are not resolved: each matches
only itself, and causes a warning if it would do harm by matching more. Source: PostgreSQL
documentation, "The pg_hba.conf File".
"""

import difflib
import ipaddress
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from failoverd.core.readiness.comparison.description import (
    PUBLIC_OPTIONS,
    AccessRule,
    AccessRules,
    Pair,
)
from failoverd.core.readiness.comparison.difference import ABSENT, HIDDEN, Consequence, Difference
from failoverd.core.readiness.fixes import RELOAD, Fix, as_postgres, for_rule, psql
from failoverd.text import shell_word

_ANY_OTHER = "\0"
"""A placeholder for any database or user name that no pg_hba.conf rule mentions."""
_REPLICATION = "replication"
_TYPES_BY_TRANSPORT = {
    "local": ("local",),
    "plain": ("host", "hostnossl", "hostnogssenc"),
    "ssl": ("host", "hostssl", "hostnogssenc"),
    "gss": ("host", "hostnossl", "hostgssenc"),
}
_PASSWORD_METHODS = ("md5", "password", "scram-sha-256")
_IPV6_OFFSET = 1 << 32
"""An offset that is added to IPv6 addresses, so that as integers they follow all IPv4 ones."""


def rule_text(rule: AccessRule) -> str:
    """Format a rule as a line of pg_hba.conf, without the values of secret options."""
    options = (
        f"{name}={_quoted(value) if name in PUBLIC_OPTIONS else HIDDEN}"
        for name, value in rule.options
    )
    names = (",".join(map(_quoted, names)) for names in (rule.databases, rule.users))
    return " ".join(filter(None, (rule.type, *names, rule.address, rule.method, *options)))


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"' if re.search(r'[\s,"#]|^@', name) else name


def access_differences(pair: Pair) -> Iterator[Difference]:
    """Yield the differences between the pg_hba.conf files of a standby and the primary.

    A difference is reported as harmful if clients that the primary admits would be refused, or
    authenticated differently, after a failover.
    """
    primary, standby = pair.primary.access, pair.standby.access
    if primary is None or standby is None:
        return
    if standby.invalid_lines:
        yield Difference(
            "pg_hba:invalid",
            "invalid" if primary.invalid_lines else "valid",
            "invalid",
            Consequence.FAILURE,
            "the standby would fail to restart; until then it uses the last valid rules that it"
            " loaded, which failoverd cannot read or compare",
            (_edit(pair, "hba_file", "correct that line"),),
            summary=f"line {standby.invalid_lines[0]} of the standby's pg_hba.conf is invalid",
        )
    if primary.rules != standby.rules:
        yield from _RuleComparison(pair, primary, standby).differences()


@dataclass(frozen=True, slots=True)
class _Harm:
    """What would go wrong on a standby for clients that the primary's pg_hba.conf admits."""

    consequence: Consequence
    effect: str
    instead: AccessRule | None
    """The standby's pg_hba.conf rule that matches those clients instead, or None if none does."""


def _harm(admitting: AccessRule, instead: AccessRule | None) -> _Harm | None:
    if instead is None or instead.method == "reject":
        return _Harm(
            Consequence.FAILURE, "those clients could not log in after a failover", instead
        )
    asks_no_more = instead.method == "trust" or (
        admitting.method in _PASSWORD_METHODS and instead.method in ("md5", "password")
    )
    if instead.method == admitting.method or asks_no_more:
        added = dict(set(instead.options) - set(admitting.options))
        if "clientcert" in added:
            return _Harm(
                Consequence.FAILURE, "those clients would need a client certificate", instead
            )
        if not added and (asks_no_more or len(instead.options) == len(admitting.options)):
            return None
        return _Harm(
            Consequence.WARNING, "those clients would be authenticated with other options", instead
        )
    if admitting.method in _PASSWORD_METHODS and instead.method in _PASSWORD_METHODS:
        return _Harm(Consequence.WARNING, "roles with MD5 passwords could not log in", instead)
    return _Harm(
        Consequence.FAILURE, f"those clients would have to log in with {instead.method}", instead
    )


def _address_range(address: str) -> range | None:
    """Return a network's IP addresses as a range of integers, or None for a name or keyword."""
    try:
        network = ipaddress.ip_network(address, strict=False)
    except ValueError:
        return None
    first = int(network.network_address) + (_IPV6_OFFSET if network.version == 6 else 0)
    return range(first, first + network.num_addresses)


def _is_unresolved(name: str) -> bool:
    return name.startswith("/") or name in ("samerole", "samegroup")


def _widened(rule: AccessRule) -> AccessRule:
    """Return the rule with `all` in place of every name that this module does not resolve."""
    databases, users = (
        tuple("all" if _is_unresolved(name) else name for name in names)
        for names in (rule.databases, rule.users)
    )
    is_named = rule.address and _address_range(rule.address) is None
    return replace(
        rule, databases=databases, users=users, address="all" if is_named else rule.address
    )


class _RuleComparison:
    """Finds the connections that the primary admits and that the standby treats differently."""

    def __init__(self, pair: Pair, primary: AccessRules, standby: AccessRules) -> None:
        self._pair, self._primary, self._standby = pair, primary.rules, standby.rules
        self._access = primary, standby
        self._rules = (*primary.rules, *standby.rules)
        self._spans = [_address_range(rule.address) for rule in self._rules]
        self._members = {**primary.members, **standby.members}
        self._replication_roles = primary.replication_roles | {
            user
            for rule in self._rules
            if _REPLICATION in rule.databases
            for user in rule.users
            if user != "all"
        }
        self._node_at = {
            span.start: node
            for node, addresses in pair.addresses.items()
            for address in addresses
            if (span := _address_range(address)) is not None
        }
        self._unshared = (1 << len(self._rules)) - 1
        """A bit mask of the pg_hba.conf rules that the two files do not share in the same order.

        Only these rules can make the two servers treat a connection differently.
        """
        matcher = difflib.SequenceMatcher(None, primary.rules, standby.rules, autojunk=False)
        for first, second, count in matcher.get_matching_blocks():
            block = (1 << count) - 1
            self._unshared &= ~(block << first | block << (second + len(primary.rules)))

    def differences(self) -> Iterator[Difference]:
        harms = {**dict(self._possible_harms()), **self._harms()}
        on_primary, on_standby = set(self._primary), set(self._standby)
        for rule in dict.fromkeys(self._rules):
            text = rule_text(rule)
            difference = Difference(
                f"pg_hba:{text}",
                "present" if rule in on_primary else ABSENT,
                "present" if rule in on_standby else ABSENT,
            )
            if rule in harms:
                yield self._harmful(difference, rule, harms[rule])
            elif difference.primary == difference.standby:
                continue
            elif self._is_for_the_cluster(rule):
                reason = "this rule admits only failoverd, or replication between the nodes"
                yield replace(difference, consequence=Consequence.EXPECTED, effect=reason)
            else:
                yield difference
        if on_primary == on_standby and not harms:
            order = Difference(
                "pg_hba:order",
                "the primary's rule order",
                "a different order",
                summary="the standby's pg_hba.conf has the primary's rules in a different order",
            )
            if self._applies_same_rules():
                reason = "every connection matches the same rule on both servers"
                order = replace(order, consequence=Consequence.EXPECTED, effect=reason)
            yield order

    def _applies_same_rules(self) -> bool:
        """Return whether both servers certainly apply the same rule to each connection."""
        if any(_widened(rule) != rule for rule in self._rules):
            return False
        addresses = set(map(self._rules_matching_address, self._sample_addresses()))
        logins = self._rules_by_login(ignored_users=())
        masks = {login & address for login, _ in logins for address in addresses}
        return all(first == second for first, second in map(self._first_rules, masks))

    def _harmful(self, difference: Difference, rule: AccessRule, harm: _Harm) -> Difference:
        text = rule_text(rule)
        summary = (
            f"the standby's pg_hba.conf has no rule for clients that the primary admits by `{text}`"
        )
        fix = _edit(
            self._pair,
            "hba_file",
            "add that pg_hba.conf rule in the same position as on the primary",
        )
        if harm.instead is not None:
            instead = rule_text(harm.instead)
            summary = (
                f"the standby's pg_hba.conf applies `{instead}` to clients that the primary admits"
                f" by `{text}`"
            )
            difference = replace(difference, primary=text, standby=instead)
            fix = _edit(
                self._pair, "hba_file", "make the standby's pg_hba.conf rules match the primary's"
            )
        elif HIDDEN not in text and self._can_append(rule):
            fix = _append(self._pair, "hba_file", text)
        return replace(
            difference,
            consequence=harm.consequence,
            effect=harm.effect,
            fixes=(for_rule(text, fix),),
            summary=summary,
        )

    def _can_append(self, rule: AccessRule) -> bool:
        """Return whether a missing rule can safely be appended to the standby's pg_hba.conf.

        That is unsafe if the standby also lacks an earlier rule with another authentication method
        or other options, because that rule may be meant to restrict some of the same clients.
        """
        earlier = self._primary[: self._primary.index(rule)]
        return all(
            (other.method, other.options) == (rule.method, rule.options)
            for other in set(earlier) - set(self._standby)
        )

    def _is_for_the_cluster(self, rule: AccessRule) -> bool:
        if set(rule.users) <= self._pair.monitoring_roles:
            return True
        span = _address_range(rule.address)
        if span is not None and span.stop - span.start > 1:
            return False
        replicates = rule.databases == (_REPLICATION,) or set(rule.users) <= self._replication_roles
        return replicates and bool(self._node_of(rule.address if span is None else span.start))

    def _node_of(self, address: int | str) -> str:
        if isinstance(address, int):
            return self._node_at.get(address, "")
        nodes = self._pair.addresses
        return next((node for node in nodes if self._pair.is_name_of(node, address)), "")

    def _harms(self) -> dict[AccessRule, _Harm]:
        """Return the primary's pg_hba.conf rules whose clients would be worse off on the standby.

        Each rule is mapped to the worst effect on any of the clients that it admits.
        """
        addresses = {
            (self._rules_matching_address(address), self._node_of(address))
            for address in self._sample_addresses()
        }
        from_primary = [mask for mask, node in addresses if node == self._pair.primary_name]
        harms: dict[AccessRule, _Harm] = {}
        for login, replicates in sorted(self._rules_by_login(self._pair.monitoring_roles)):
            for address, node in sorted(addresses):
                if not login & address & self._unshared or (node and replicates):
                    continue
                admitting, instead = self._first_rules(login & address)
                if admitting is None or admitting.method == "reject":
                    continue
                harm = _harm(admitting, instead)
                is_mirrored = node == self._pair.standby_name and any(
                    _harm(admitting, self._first_rules(login & mask)[1]) is None
                    and self._first_rules(login & mask)[1] not in self._primary
                    for mask in from_primary
                )
                if harm is None or is_mirrored:
                    continue
                if admitting not in harms or harm.consequence is Consequence.FAILURE:
                    harms[admitting] = harm
        return harms

    def _possible_harms(self) -> Iterator[tuple[AccessRule, _Harm]]:
        """Yield warnings about rules with unresolved names that only the standby has.

        Such a rule might match a client that the primary admits, so the comparison is repeated as
        if those names matched everything. Each warning comes with the primary's rule.
        """
        unshared = self._unshared >> len(self._primary)
        widened = tuple(
            _widened(rule)
            if unshared >> position & 1 and not self._is_for_the_cluster(rule)
            else rule
            for position, rule in enumerate(self._standby)
        )
        originals = {
            wide: rule for wide, rule in zip(widened, self._standby, strict=True) if wide != rule
        }
        if not originals:
            return
        primary, standby = self._access
        comparison = _RuleComparison(self._pair, primary, replace(standby, rules=widened))
        for admitting, harm in comparison._harms().items():
            if harm.instead is None or (rule := originals.get(harm.instead)) is None:
                continue
            names = [name for name in (*rule.databases, *rule.users) if _is_unresolved(name)]
            if names:
                condition = f"if `{names[0]}` matches the clients"
            else:
                condition = f"if the clients connect from {rule.address}"
            yield admitting, _Harm(Consequence.WARNING, f"{condition}, {harm.effect}", rule)

    def _first_rules(self, mask: int) -> tuple[AccessRule | None, AccessRule | None]:
        """Return the pg_hba.conf rule that each server would apply to a connection.

        `mask` has a bit set for each rule that matches the connection. The result is the primary's
        first matching rule and the standby's, each None if there is none.
        """
        count = len(self._primary)
        return _first(self._primary, mask & ((1 << count) - 1)), _first(
            self._standby, mask >> count
        )

    def _mask(self, matches: Callable[[AccessRule], bool]) -> int:
        return _bits(map(matches, self._rules))

    def _rules_by_login(self, ignored_users: Iterable[str]) -> set[tuple[int, bool]]:
        """Return a bit mask of the matching pg_hba.conf rules for each distinct kind of login.

        A kind of login is a combination of user, database and connection type. Each mask is paired
        with whether that login is for replication.
        """
        naming_database = self._rules_by_name(lambda rule: rule.databases)
        naming_user = self._rules_by_name(
            lambda rule: {
                *rule.users,
                *(member for user in rule.users for member in self._members.get(user, ())),
            }
        )
        transports = [
            self._mask(lambda rule, types=types: rule.type in types)  # type: ignore[misc]
            for types in self._transports()
        ]
        databases = {_ANY_OTHER, _REPLICATION, *naming_database} - {"all"}
        users = {_ANY_OTHER, *naming_user} - {"all", *ignored_users}
        if "sameuser" in databases:
            users |= databases - {_REPLICATION, "sameuser"}
        logins: set[tuple[int, bool]] = set()
        for user in users:
            of_user = naming_user.get(user, 0) | naming_user.get("all", 0)
            for database in databases if of_user & self._unshared else ():
                matching = naming_database.get(database, 0)
                if database != _REPLICATION:
                    matching |= naming_database.get("all", 0)
                    if database == "sameuser":
                        matching |= naming_database.get(user, 0) if user != _REPLICATION else 0
                    elif database == user != _ANY_OTHER:
                        matching |= naming_database.get("sameuser", 0)
                replicates = database == _REPLICATION or user in self._replication_roles
                if matching & of_user & self._unshared:
                    logins |= {(matching & of_user & mask, replicates) for mask in transports}
        return logins

    def _rules_by_name(self, names_in: Callable[[AccessRule], Iterable[str]]) -> dict[str, int]:
        """Map each user or database name to a bit mask of the pg_hba.conf rules that mention it."""
        masks: dict[str, int] = {}
        for position, rule in enumerate(self._rules):
            for name in names_in(rule):
                masks[name] = masks.get(name, 0) | 1 << position
        return masks

    def _transports(self) -> Iterator[tuple[str, ...]]:
        """Yield the pg_hba.conf rule types that match each way of connecting to the primary.

        The ways are the Unix socket, plain TCP and, if the primary offers them, TLS and GSSAPI
        encryption.
        """
        yield _TYPES_BY_TRANSPORT["local"]
        yield _TYPES_BY_TRANSPORT["plain"]
        if self._pair.primary.running("ssl") == "on":
            yield _TYPES_BY_TRANSPORT["ssl"]
        if any(rule.type == "hostgssenc" for rule in self._primary):
            yield _TYPES_BY_TRANSPORT["gss"]

    def _sample_addresses(self) -> set[int | str]:
        """Return sample client addresses that cover every case the pg_hba.conf rules distinguish.

        Each is an IP address as an integer, or a host name, which is not resolved.
        """
        spans = [span for span in self._spans if span is not None]
        edges = {0, _IPV6_OFFSET, *(edge for span in spans for edge in (span.start, span.stop))}
        names = {
            rule.address for rule, span in zip(self._rules, self._spans, strict=True) if not span
        }
        nodes = {number + step for number in self._node_at for step in (0, 1)}
        return {*edges, *nodes, *(names - {"", "all"})}

    def _rules_matching_address(self, address: int | str) -> int:
        """Return a bit mask of the pg_hba.conf rules that match a client's address.

        A `local` rule has no address, and counts as matching.
        """
        if isinstance(address, str):
            return self._mask(lambda rule: rule.address in ("", "all", "0.0.0.0/0", address))
        return _bits(
            rule.address in ("", "all") if span is None else address in span
            for rule, span in zip(self._rules, self._spans, strict=True)
        )


def _bits(flags: Iterable[bool]) -> int:
    return sum(1 << position for position, flag in enumerate(flags) if flag)


def _first(rules: Sequence[AccessRule], mask: int) -> AccessRule | None:
    return rules[(mask & -mask).bit_length() - 1] if mask else None


def user_map_differences(pair: Pair) -> Iterator[Difference]:
    """Yield the lines of pg_ident.conf that only one server has. Their order has no effect."""
    primary, standby = pair.primary.user_maps, pair.standby.user_maps
    if primary is None or standby is None:
        return
    rules = () if pair.primary.access is None else pair.primary.access.rules
    used = {dict(rule.options).get("map") for rule in rules}
    for line in sorted(primary ^ standby):
        text = " ".join(map(_quoted, line))
        if line in standby:
            yield Difference(f"pg_ident:{text}", ABSENT, "present")
        elif line[0] not in used:
            yield Difference(f"pg_ident:{text}", "present", ABSENT)
        else:
            yield Difference(
                f"pg_ident:{text}",
                "present",
                ABSENT,
                Consequence.FAILURE,
                "that user could not log in after a failover",
                (_append(pair, "ident_file", text),),
                summary=f"the standby's pg_ident.conf lacks the primary's line `{text}`",
            )


def _append(pair: Pair, setting: str, line: str) -> Fix:
    command = f"printf '\\n%s\\n' {shell_word(line)} >> {_path_in(setting)} && {psql(RELOAD)}"
    return as_postgres(pair.standby_name, command)


def _edit(pair: Pair, setting: str, note: str) -> Fix:
    return as_postgres(pair.standby_name, f"vi {_path_in(setting)} && {psql(RELOAD)}", note)


def _path_in(setting: str) -> str:
    return f"\"$(psql -XAtc 'show {setting}')\""
