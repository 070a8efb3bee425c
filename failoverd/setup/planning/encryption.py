"""Plans the steps that let failoverd's connections verify their servers by channel binding.

The order keeps every login working if setup is interrupted: the servers offer TLS, then the
standbys require it, and last the marker makes an upgraded daemon require it (config/encryption.py).
"""

import base64
import datetime as dt
import shlex
from collections.abc import Collection, Iterator, Sequence

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from failoverd import clock
from failoverd.config.encryption import Stage, is_default, login_sections, marker_file, requires_tls
from failoverd.config.models import Cluster, Replication, Sql
from failoverd.keeper.certificate_hash import certificate_hash
from failoverd.setup.hosts.findings import Member
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import RELOAD, Step

VALID_DAYS = 36500
"""Channel binding ignores the dates, so an expiry would only raise a false alarm."""

EFFECT = "Only new connections can use TLS."
_MARKER_TEXT = "While this file exists, failoverd requires servers to prove their identity.\n"


def declines_tls(section: Sql | Replication) -> bool:
    """Return whether the operator has chosen a login that works without TLS."""
    return not is_default(section) and section.sslmode in ("disable", "prefer")


def should_encrypt(cluster: Cluster, stage: Stage, obstacles: Collection[str]) -> bool:
    is_wanted = not all(map(declines_tls, login_sections(cluster)))
    return is_wanted and (not obstacles or requires_tls(cluster, stage))


def conversion_obstacles(
    cluster: Cluster, members: Sequence[Member], to_add: Collection[str] = ()
) -> Iterator[str]:
    """Yield each reason why setup cannot convert every node now, with its remedy."""
    for node in sorted(cluster.nodes.keys() - {*to_add, *(member.name for member in members)}):
        yield f"{node} was not reached."
    for member in members:
        if member.host.managers:
            yield f"{member.host.managers[0]} still runs on {member.name}."
    yield from server_obstacles(members)


def server_obstacles(members: Sequence[Member]) -> Iterator[str]:
    """Yield each reason why a server cannot offer channel binding, with its remedy."""
    for member in members:
        if reason := _why_ssl_stays_off(member):
            yield reason
        elif not can_bind(member.server.certificate):
            yield (
                f"The certificate of {member.name} needs a signature by RSA or ECDSA. Replace it,"
                " or write `sslmode: verify-full` in the sections `sql` and `replication`."
            )


def _why_ssl_stays_off(member: Member) -> str:
    name, sql = member.name, member.server.sql
    if sql["ssl"]:
        return ""
    if sql["has_ssl_rules"]:
        return (
            f"TLS would change which hostssl or hostnossl rules on {name} apply to applications."
            f" In {sql['hba_file']}, delete each such rule or change it to `host`, and reload."
        )
    if not sql["can_turn_on_ssl"]:
        return (
            f"{name} runs with ssl=off on its command line, or was built without TLS. Restart it"
            " without that option, or write `sslmode: disable` in the sections `sql` and"
            " `replication`."
        )
    return ""


def can_bind(certificate: str) -> bool:
    """Return whether a certificate in base64 allows channel binding, or is empty."""
    try:
        return not certificate or bool(certificate_hash(base64.b64decode(certificate)))
    except ValueError:
        return False


def tls_steps(members: Sequence[Member]) -> Iterator[Step]:
    """Yield a step for each server that does not offer TLS yet, but can.

    It is never undone, because standbys and applications may depend on it by then.
    """
    for member in members:
        if not member.server.sql["ssl"] and not _why_ssl_stays_off(member):
            certificate, key = _self_signed()
            title = "ssl = on, with a self-signed certificate unless the server has one"
            arguments = {**steps.server_arguments(member), "content": certificate, "secret": key}
            yield Step(
                member.name, title, Kind.TLS, arguments, reversible=False,
                instead=_commands(member), summary="ssl = on",
            )  # fmt: skip


def _commands(member: Member) -> str:
    """Return the commands to paste, which create the key on the host instead of printing one."""
    server, statements = member.server, f"alter system set ssl = on;\n{RELOAD}"
    if server.certificate:
        return steps.sql_step(member, "", "", statements).instead
    create = (
        f"cd {shlex.quote(server.data_dir)} && umask 077 && test ! -e server.key && openssl req"
        f" -x509 -newkey rsa:2048 -nodes -days {VALID_DAYS} -subj /CN=failoverd -keyout server.key"
        " -out server.crt"
    )
    files = (
        "alter system set ssl_cert_file = 'server.crt';\n"
        "alter system set ssl_key_file = 'server.key';\n"
    )
    apply = steps.sql_step(member, "", "", files + statements).instead
    return f"su {server.owner} -s /bin/sh -c {shlex.quote(create)} &&\n{apply}"


def _self_signed() -> tuple[str, str]:
    """Return a new certificate and its key, both as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "failoverd")])
    since = dt.datetime.fromtimestamp(clock.wall(), dt.UTC) - dt.timedelta(days=1)
    certificate = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(),
        since, since + dt.timedelta(days=VALID_DAYS),
    ).sign(key, hashes.SHA256())  # fmt: skip
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(pem).decode(), private.decode()


def marker_step(name: str, cluster: Cluster) -> Step:
    path = str(marker_file(name, cluster))
    title = f"{path}: from now on, failoverd requires every server to prove its identity"
    return steps.new_file("", title, path, _MARKER_TEXT, mode="644").routine("credentials")
