"""A postmaster that cannot fork accepts no new sessions, while its existing ones work."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]

each_ssl_mode = pytest.mark.parametrize("sslmode", ["prefer", "disable"])


def prevent_forking(cluster, host):
    host.run(["prlimit", "--pid", str(host.postmaster.pid), "--nproc=1:1"], user="postgres")
    host.run([f"{host.bin_dir}/pg_isready", "-h", host.socket_dir], user="postgres", check=False)
    cluster.wait_until(
        lambda: "could not fork" in host.server_log_text, 20, "it rejects new sessions"
    )


@each_ssl_mode
def test_primary_that_cannot_fork_is_replaced_like_a_half_hung_one(lab, sslmode):
    cluster = QuickCluster.build(
        lab,
        synchronous=False,
        rate=20,
        sql={"sslmode": sslmode},
        detection={"half_hung_after": "5s"},
        failover={"on_half_hung": "failover"},
    )
    prevent_forking(cluster, cluster.pg1)
    cluster.wait_until_failed_over(45)
    assert "Traceback" not in cluster.daemon.log_text


@each_ssl_mode
def test_check_names_a_standby_that_cannot_fork(lab, sslmode):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20, sql={"sslmode": sslmode})
    prevent_forking(cluster, cluster.pg2)
    output = lab.monitor.failoverd("check", check=False, timeout_s=100).stdout
    assert "fork" in output, output
    assert "--password-file" not in output, output
