"""A password that PostgreSQL takes lets the daemon in, by whatever way the server asks for it.

What cannot be sent must say so at once: no answer in time
is what a server that hangs looks like.
"""

import pytest

from failoverd.demo import postgres
from failoverd.text import sql_literal
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness.servers import monotonic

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
async def test_it_lets_the_daemon_in(primary, method, name):
    hba = primary.data_dir / "pg_hba.conf"
    user = '"' + name.replace('"', '""') + '"'
    hba.write_text(f"local all all trust\nhost all all 127.0.0.1/32 {method}\n")
    kept = "md5" if method == "md5" else "scram-sha-256"
    postgres.sql(primary, f"create role {user} login; select pg_reload_conf();")
    wrong = {}
    for what, password in PASSWORDS.items():
        postgres.sql(
            primary,
            f"set password_encryption = '{kept}'; set standard_conforming_strings = on;"
            f" alter role {user} password {sql_literal(password)};",
        )
        address = SqlAddress(
            "127.0.0.1", primary.port, name, "postgres", lambda p=password: p, "disable"
        )
        look, session = await connect(address, monotonic, 2.0)
        if session is not None:
            await session.close()
        else:
            wrong[what] = (
                f"{look.outcome} after {look.ended_at - look.began_at:.1f} s: {look.detail}"
            )
    assert wrong == {}
