"""The keeper logs in as libpq would, and says why it cannot."""

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.demo import postgres
from failoverd.demo.postgres import sql
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import MB, flushed, source_of, write_wal
from tests.support.certificates import issue, written

pytestmark = pytest.mark.long

PASSWORDS = {
    "scram": "s3cret",
    "normalized": "pä\u00a0ss\u00adwörd\u2168",
    "prohibited": "pä\u00a0ss\u0007",
    "clear": "s3cret ü",
    "hashed": "s3cret ü",
}
RULES = """local all all trust
host replication postgres 127.0.0.1/32 trust
host replication scram,normalized,prohibited 127.0.0.1/32 scram-sha-256
host replication clear 127.0.0.1/32 password
host replication hashed 127.0.0.1/32 md5
hostssl replication certified 127.0.0.1/32 cert
hostnossl replication plain 127.0.0.1/32 trust
"""


@pytest.fixture(scope="module")
def server(shared):
    """Provide a primary with TLS and one role for each method."""
    authority, folder = issue("authority"), shared.data_dir
    written(folder, "authority", authority)
    written(folder, "stranger", issue("stranger"))
    written(folder, "client", issue("certified", authority))
    written(folder, "server", issue("pg1", authority)).chmod(0o600)
    if shared.become:
        servers.chown_to_server_user(folder / "server.pem")
    (folder / "pg_hba.conf").write_text(RULES)
    roles = "".join(
        f"set password_encryption = '{'md5' if role == 'hashed' else 'scram-sha-256'}';"
        f"create role {role} login replication password '{password}';"
        for role, password in (PASSWORDS | {"certified": "", "plain": ""}).items()
    )
    sql(
        shared,
        f"""set client_encoding = 'UTF8'; {roles} alter system set ssl = on;
        alter role postgres set default_transaction_read_only = off;
        alter system set ssl_key_file = 'server.pem';
        alter system set ssl_ca_file = 'authority.crt'; select pg_reload_conf();""",
    )
    servers.wait_until(lambda: sql(shared, "show ssl") == "on", "TLS is on")
    return shared


def login(server, **fields):
    files = {key: str(server.data_dir / fields[key]) for key in fields if "cert" in key}
    return source_of(server, **fields | files)


ACCEPTED = [
    ({"sslmode": "disable"}, False),
    ({"sslmode": "prefer"}, True),
    ({"sslmode": "prefer", "user": "plain"}, False),
    ({"sslmode": "require"}, True),
    ({"sslmode": "verify-ca", "sslrootcert": "authority.crt", "host": "localhost"}, True),
    ({"sslmode": "verify-full", "sslrootcert": "authority.crt"}, True),
    ({"user": "certified", "sslcert": "client.pem"}, True),
    *(({"user": role, "password": password}, True) for role, password in PASSWORDS.items()),
]

REFUSED = [
    ({"user": "scram", "password": "wr0ng"}, "password authentication failed"),
    ({"user": "hashed", "password": "wr0ng"}, "password authentication failed"),
    ({"user": "scram"}, "asks for a password"),
    ({"user": "nobody"}, "no pg_hba.conf entry"),
    ({"user": "plain", "sslmode": "require"}, "no pg_hba.conf entry"),
    ({"user": "certified"}, "requires a valid client certificate"),
    ({"user": "certified", "sslcert": "missing.pem"}, "missing.pem on failoverd's host"),
    ({"sslmode": "require", "sslrootcert": "stranger.crt"}, "certificate is not trusted"),
    ({"sslmode": "verify-ca", "sslrootcert": "stranger.crt"}, "certificate is not trusted"),
    ({"sslmode": "verify-full", "sslrootcert": "authority.crt", "host": "localhost"}, "mismatch"),
    ({"system_identifier": "7"}, "belongs to another cluster"),
    ({"timeline": 2}, "is on timeline 1, not 2"),
]


async def test_each_method_and_sslmode_logs_in(server, keeper):
    query = """select usename, ssl from pg_stat_replication join pg_stat_ssl using (pid)
        order by backend_start desc limit 1"""
    for fields, has_tls in ACCEPTED:
        keeper.send(source=login(server, **fields))
        await keeper.reaches(KeeperState.STREAMING)
        assert sql(server, query) == f"{fields.get('user', 'postgres')}|{'ft'[has_tls]}", fields
        await keeper.detach()


async def test_last_known_address_is_used_if_the_name_does_not_resolve(server, keeper):
    keeper.send(source=login(server, host="no..name", sslmode="disable", addresses="127.0.0.1"))
    await keeper.reaches(KeeperState.STREAMING)


async def test_refused_login_is_explained_without_the_password(server, keeper, capfd):
    for fields, detail in REFUSED:
        keeper.send(source=login(server, **fields))
        report = await keeper.reaches(KeeperState.CONNECTING, detail)
        assert "wr0ng" not in repr((report, keeper.order, capfd.readouterr()))
        assert await keeper.detach() is None


async def test_backlog_arrives_intact_over_tls(server, keeper):
    begin = flushed(server)
    write_wal(server, 8 * MB)

    keeper.send(source=login(server, sslmode="require"), keep_from=begin)

    await keeper.assert_holds(server, begin)


@pytest.mark.parametrize("sslmode", ["require", "prefer", "disable"])
async def test_server_that_cannot_fork_is_temporarily_unavailable(primary, keeper, sslmode):
    source, postmaster = source_of(primary, sslmode=sslmode), postgres.postmaster_pid(primary)
    limit = [*primary.become, "prlimit", f"--pid={postmaster}"]
    soft = postgres.run([*limit, "--nproc", "--output=SOFT", "--noheadings"]).strip()
    postgres.run([*limit, "--nproc=0:"])

    keeper.send(source=source)

    await keeper.reaches(KeeperState.CONNECTING, "cannot start a process")
    postgres.run([*limit, f"--nproc={soft}:"])
    if sslmode == "require":
        await keeper.reaches(KeeperState.CONNECTING, "does not offer TLS")
    else:
        await keeper.reaches(KeeperState.STREAMING)
