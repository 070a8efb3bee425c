"""A rewind keeps the node's own settings and certificates in subdirectories of its data."""

import subprocess

import pytest

from tests.lab.harness.clusters.with_rejoin import (
    REPLICATION,
    planned,
    rewind_old_primary,
)
from tests.lab.harness.hosts.server import DATA_DIR

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

LISTENS = """
cd "$1" && mkdir postgresql.conf.d
echo "listen_addresses = '$3'" >postgresql.conf.d/this-host.conf
echo "include_dir 'postgresql.conf.d'" >>postgresql.conf
"""
CERTIFICATE = """
cd "$1" && mkdir tls && openssl req -x509 -newkey rsa:2048 -nodes -days 9 -subj "/CN=$2" \
	-keyout tls/server.key -out tls/server.crt 2>/dev/null && chmod 600 tls/server.key
printf "ssl = on\nssl_cert_file = 'tls/server.crt'\n" >>postgresql.conf
printf "ssl_key_file = 'tls/server.key'\n" >>postgresql.conf
"""


def rewound(lab, script, **sections):
    """Run the script on each node to create its own files, then rewind pg1 and return it."""
    servers = lab.pair(synchronous=False)
    for host in servers:
        host.run(["sh", "-ec", script, "sh", DATA_DIR, host.name, host.address], user="postgres")
        host.pg_ctl_stop()
        host.start()
    servers[1].wait_until_streaming()
    cluster = planned(
        lab, servers=servers, rejoin="manual", failover={"salvage": False}, **sections
    )
    lab.part(cluster.pg1, cluster.pg2)
    cluster.pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    cluster.pg1.kill9_postmaster()
    lab.heal()
    cluster.wait_until_failed_over()
    rewind_old_primary(cluster, 90)
    return cluster.pg1


def test_rewound_node_keeps_its_listen_address_and_certificate(lab):
    pg1 = rewound(lab, LISTENS + CERTIFICATE)
    assert pg1.sql("show listen_addresses") == pg1.address
    command = ["openssl", "x509", "-noout", "-subject", "-in", f"{DATA_DIR}/tls/server.crt"]
    assert pg1.run(command).stdout.strip().endswith("pg1")


def test_rewind_verifies_its_source_with_a_file_from_the_data_directory(lab, tmp_path):
    subprocess.run(["sh", "-ec", CERTIFICATE, "sh", tmp_path, "both"], check=True)
    shared = (f"echo '{file.read_text()}' >tls/{file.name}\n" for file in tmp_path.glob("tls/*"))
    tls = {"sslmode": "verify-ca", "sslrootcert": f"{DATA_DIR}/tls/server.crt"}
    pg1 = rewound(lab, CERTIFICATE + "".join(shared), replication=REPLICATION | tls)
    assert f"sslmode=verify-ca sslrootcert={DATA_DIR}/tls/" in pg1.sql("show primary_conninfo")
