"""A new configuration verifies the primary as strictly as the standbys already do."""

import pytest

from failoverd.setup.planning.plan import cluster_of, configuration_text
from failoverd.setup.planning.replication_tls import tls_notes
from tests.support.inspected_hosts import pair


@pytest.mark.parametrize(
    ("written", "in_use", "expected"),
    [
        ("sslmode=prefer sslrootcert=/ca", "", ("channel-binding", "")),
        ("sslmode=require", "", ("require", "")),
        ("sslmode=require sslrootcert=/ca", "", ("require", "/ca")),
        ("sslmode=verify-ca", "", ("verify-ca", "/home/pg/.postgresql/root.crt")),
        ("sslmode=verify-full sslrootcert=ca", "", ("verify-full", "/data/ca")),
        ("sslrootcert=system", "", ("verify-full", "system")),
        ("service=pg", "sslmode=verify-full sslrootcert=/a b sslsni=1", ("verify-full", "/a b")),
    ],
)
def test_standbys_verification_is_adopted(written, in_use, expected):
    upstream = {"host": "192.0.2.11", "port": 5432, "conninfo": in_use}
    servers = pair({}, {"conninfo": written, "upstream": upstream}, home="/home/pg")
    role = cluster_of(configuration_text(servers, "/etc/f", "main", observe=False)).replication
    assert (role.sslmode, role.sslrootcert) == expected


def test_option_that_cannot_be_adopted_is_announced():
    assert not list(tls_notes(pair()))
    *_, warning = tls_notes(pair({}, {"conninfo": "sslmode=verify-ca sslcrl=/crl"}))
    assert warning == "WARNING: pg2 replicates with sslcrl, which a rejoin omits."
