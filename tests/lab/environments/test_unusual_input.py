"""A setting that is not valid UTF-8 does not prevent a failover."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]


def test_latin1_byte_in_primary_conninfo_does_not_prevent_failover(lab):
    """PostgreSQL accepts this, because libpq assumes no encoding for paths and names."""

    def prepare(lab):
        pg2 = lab.servers[1]
        conf = pg2.data / "postgresql.auto.conf"
        text = conf.read_bytes()
        assert b"application_name" in text
        conf.write_bytes(
            text.replace(
                b"application_name",
                "fallback_application_name=Büro application_name".encode("latin1"),
            )
        )
        pg2.reload()
        pg2.wait_until_streaming()

    cluster = QuickCluster.build(lab, prepare=prepare, rate=50)
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
