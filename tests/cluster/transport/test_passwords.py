"""The daemon can log in with any password that PostgreSQL accepts, by every password method.

A password problem must not cause a timeout, which would look like a hung server.
"""

import pytest

from failoverd.demo import postgres
from failoverd.text import sql_literal
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness.servers import monotonic

pytestmark = pytest.mark.long

PASSWORDS = {
    "quotes": 'it\'s "q" \\ %s:@/?# trailing ',
    "umlauts": "pässwörd",
    "no-break space": "a\u00a0b",
    "wide": "\uff46\uff55",
    "soft hyphen": "a\u00adb",
    "japanese": "\u65e5\u672c",
    "key": "\U0001f511",
    "bell": "a\x07b",
    "long": "x" * 600,
}


@pytest.mark.parametrize("method", ["scram-sha-256", "md5", "password"])
@pytest.mark.parametrize("name", ["watch", "wä\"tch 'er"])
@pytest.mark.sampled(4)
async def test_login_succeeds_with_unusual_passwords(primary, method, name):
    hba = primary.data_dir / "pg_hba.conf"
    user = '"' + name.replace('"', '""') + '"'
    hba.write_text(f"local all all trust\nhost all all 127.0.0.1/32 {method}\n")
    encryption = "md5" if method == "md5" else "scram-sha-256"
    postgres.sql(primary, f"create role {user} login; select pg_reload_conf();")
    failures = {}
    for label, password in PASSWORDS.items():
        postgres.sql(
            primary,
            f"set password_encryption = '{encryption}'; set standard_conforming_strings = on;"
            f" alter role {user} password {sql_literal(password)};",
        )
        address = SqlAddress(
            "127.0.0.1", primary.port, name, "postgres", lambda p=password: p, "disable"
        )
        probe, session = await connect(address, monotonic, 2.0)
        if session is not None:
            await session.close()
        else:
            failures[label] = (
                f"{probe.outcome} after {probe.ended_at - probe.began_at:.1f} s: {probe.detail}"
            )
    assert failures == {}
