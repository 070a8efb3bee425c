"""Compare the files that a server needs on its host, such as libraries, locales and TLS files."""

from collections.abc import Iterator

from failoverd.core.readiness.comparison.description import Certificate, Pair, Resource
from failoverd.core.readiness.comparison.difference import ABSENT, Consequence, Difference
from failoverd.core.readiness.fixes import here
from failoverd.text import listed

_NOUNS = {
    Resource.LIBRARY: ("library", "sessions or functions that load this library would fail"),
    Resource.LOCALE: ("locale", "databases or columns that use this locale could not be read"),
    Resource.TEXT_SEARCH: ("text search file", "dictionaries that use this file would fail"),
    Resource.TIME_ZONE: ("time zone", "clients and queries that name this zone would fail"),
}


def resource_differences(pair: Pair) -> Iterator[Difference]:
    """Yield the libraries, locales and other resources that one of the hosts lacks."""
    in_use = pair.primary.in_use | pair.standby.in_use
    for kind in sorted(pair.primary.installed.keys() & pair.standby.installed.keys()):
        primary, standby = pair.primary.installed[kind], pair.standby.installed[kind]
        noun, effect = _NOUNS[kind]
        for name in sorted(primary ^ standby):
            key = f"{kind}:{name}"
            if name in standby:
                yield Difference(key, ABSENT, "installed")
            elif kind is Resource.TIME_ZONE:  # Any client may ask for one when it connects.
                fix = here(f"install the primary's tzdata packages on {pair.standby_name}")
                yield Difference(key, "installed", ABSENT, Consequence.WARNING, effect, (fix,))
            elif (kind, name) not in in_use:
                yield Difference(key, "installed", ABSENT)
            else:
                fix = here(f"install the {noun} {name} on {pair.standby_name}")
                summary = f"the {noun} {name} is in use, but is not installed on the standby"
                failure = Consequence.FAILURE
                yield Difference(key, "installed", ABSENT, failure, effect, (fix,), summary=summary)


def tablespace_differences(pair: Pair) -> Iterator[Difference]:
    """Yield the tablespaces whose directory is missing on the standby or has another path."""
    primary, standby = pair.primary.tablespaces or {}, pair.standby.tablespaces or {}
    # The catalog is replicated. If one server lacks a tablespace, that is only replication lag.
    for name in sorted(primary.keys() & standby.keys()):
        key, wanted, actual = f"tablespace:{name}", primary[name], standby[name]
        if wanted.exists and not actual.exists:
            yield Difference(
                key,
                wanted.location,
                f"{actual.location} (missing)",
                Consequence.FAILURE,
                "the tables in this tablespace could not be read",
                (here(f"mount or restore {actual.location} on {pair.standby_name}"),),
                summary=f"the directory {actual.location} of tablespace {name} is missing",
            )
        elif wanted.location != actual.location:
            fix = here(f"move tablespace {name} to {wanted.location} on {pair.standby_name}")
            effect = "base backups of the standby would record a different path for this tablespace"
            yield Difference(
                key, wanted.location, actual.location, Consequence.WARNING, effect, (fix,)
            )


def tls_differences(pair: Pair) -> Iterator[Difference]:
    """Yield the differences in TLS files that matter to a client or to a restart."""
    primary, standby, node = pair.primary.tls, pair.standby.tls, pair.standby_name
    if primary is None or standby is None:
        return
    for setting in sorted(standby.unreadable - primary.unreadable):
        yield Difference(
            f"tls:{setting}",
            "readable",
            "missing or unreadable",
            Consequence.FAILURE,
            "the server would fail to restart",
            (here(f"restore the file that {setting} names on {node}"),),
            summary=f"the server cannot read its {setting}",
        )
    if primary.certificate is None or standby.certificate is None:
        return
    yield from _certificate_differences(pair, primary.certificate, standby.certificate)
    unreadable = primary.unreadable | standby.unreadable
    if primary.authorities != standby.authorities and "ssl_ca_file" not in unreadable:
        yield _authority_difference(pair, primary.authorities, standby.authorities)
    if primary.revocations != standby.revocations and "ssl_crl_file" not in unreadable:
        yield Difference(
            "tls:ssl_crl_file",
            "one list" if primary.revocations else ABSENT,
            "another list" if standby.revocations else ABSENT,
            Consequence.WARNING,
            "the two servers would treat different client certificates as revoked",
            (
                here(
                    f"copy the ssl_crl_file of {pair.primary_name} to {node}, and reload PostgreSQL"
                    " there"
                ),
            ),
            summary="the standby's ssl_crl_file differs from the primary's",
        )


def _authority_difference(
    pair: Pair, primary: frozenset[str], standby: frozenset[str]
) -> Difference:
    values = (
        f"{len(primary)} trusted CA(s)",
        f"{len(standby)} trusted CA(s) ({len(primary & standby)} in common)",
    )
    rules = () if pair.primary.access is None else pair.primary.access.rules
    verifies = any(rule.method == "cert" or "clientcert" in dict(rule.options) for rule in rules)
    if primary <= standby or not verifies:
        return Difference("tls:ssl_ca_file", *values)
    return Difference(
        "tls:ssl_ca_file",
        *values,
        Consequence.FAILURE,
        "clients with a certificate from that authority could not log in",
        (
            here(
                f"copy the ssl_ca_file of {pair.primary_name} to {pair.standby_name}, and reload"
                " PostgreSQL there"
            ),
        ),
        summary="the standby's ssl_ca_file lacks a certificate authority that the primary trusts",
    )


def _certificate_differences(
    pair: Pair, primary: Certificate, standby: Certificate
) -> Iterator[Difference]:
    reissue = here(
        f"issue a certificate like the primary's for {pair.standby_name}, and reload PostgreSQL"
        " there"
    )
    if primary.issuer != standby.issuer:
        issuers = ("tls:issuer", primary.issuer, standby.issuer)
        if primary.is_self_signed and standby.is_self_signed:
            yield Difference(
                *issuers, Consequence.EXPECTED, "each node has its own self-signed certificate"
            )
        else:
            effect = "clients that verify the server's certificate might not trust its issuer"
            yield Difference(*issuers, Consequence.WARNING, effect, (reissue,))
    if primary.names == standby.names:
        return
    names = ("tls:names", ", ".join(sorted(primary.names)), ", ".join(sorted(standby.names)))
    lacking = _uncovered_names(pair, pair.primary_name, primary, standby)
    if not lacking:
        yield Difference(
            *names, Consequence.EXPECTED, "each certificate is issued for the name of its own node"
        )
        return
    # If the standby's certificate has unmatched names too, all of them may just be aliases of the
    # two hosts, so the difference is less certain to do harm.
    has_others = bool(_uncovered_names(pair, pair.standby_name, standby, primary))
    if has_others and primary.is_self_signed:
        yield Difference(*names)
        return
    yield Difference(
        *names,
        Consequence.WARNING if has_others else Consequence.FAILURE,
        "clients that verify that host name could not connect",
        (reissue,),
        summary=f"the standby's certificate is not valid for {listed(lacking)}, unlike the"
        " primary's",
    )


def _uncovered_names(pair: Pair, node: str, own: Certificate, other: Certificate) -> list[str]:
    """Return the names in a node's TLS certificate that the certificate `other` does not cover.

    The node's own host names and addresses are left out, because they are expected to differ.
    """
    return sorted(
        name
        for name in own.names - other.names
        if not pair.is_name_of(node, name) and f"*.{name.partition('.')[2]}" not in other.names
    )
