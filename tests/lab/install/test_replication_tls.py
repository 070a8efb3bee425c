"""A cluster that replicated with `sslmode=verify-full` before setup still does after a rejoin."""

import re

import pytest
from cryptography.hazmat.primitives import serialization

from tests.lab.detection.certificates import authority, give_certificate
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]

ETC = "/etc/postgresql/15/main"
TLS = f"ssl = on\nssl_cert_file = '{ETC}/server.crt'\nssl_key_file = '{ETC}/server.key'\n"
VERIFIED = "sslmode=verify-full sslrootcert=root.crt"


def test_rejoined_standby_still_verifies_the_primary(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    old, new = cluster.servers
    root = authority()[0].public_bytes(serialization.Encoding.PEM)
    for server in cluster.servers:
        give_certificate(server, days_left=90)
        server.run(["sh", "-c", f"mv {server.data_dir}/server.* {ETC}/"])
        server.run(["tee", f"{server.data_dir}/root.crt"], user="postgres", input=root.decode())
        with server.path(f"{ETC}/postgresql.conf").open("a") as conf:
            conf.write(TLS)
        server.sql("select pg_reload_conf()")
    conninfo = new.sql("show primary_conninfo").replace("sslmode=prefer", VERIFIED)
    new.sql(f"alter system set primary_conninfo = $${conninfo}$$; select pg_reload_conf()")
    new.wait_for_sql(
        "select status from pg_stat_wal_receiver where conninfo ~ 'verify-full'", "streaming"
    )
    cluster.run_setup()
    cluster.start_clients()
    cluster.wait_until_protected()

    cluster.kill_postmasters(old)
    cluster.wait_until_protected()

    in_use = old.sql("select conninfo from pg_stat_wal_receiver")
    (mode,) = re.findall(r"\bsslmode=(\S+)", in_use)
    assert mode == "verify-full"
    assert "sslmode=verify-full" in cluster.setup_output
