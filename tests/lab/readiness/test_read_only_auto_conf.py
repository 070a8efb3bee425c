"""A standby with a protected postgresql.auto.conf takes over, or `check` says that it cannot."""

import pytest

from tests.lab.detection.lost import BY_COMMAND, can_be_turned_off, lose_host
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.operators.check_command import becomes

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

FILE = f"{DATA_DIR}/postgresql.auto.conf"


@pytest.mark.campaign
def test_standby_with_a_write_protected_file_replaces_a_lost_host(lab):
    can_be_turned_off(lab)
    servers = _, pg2 = lab.pair(synchronous=False)
    pg2.run(["chmod", "400", FILE])
    with pytest.raises(AssertionError, match="Permission denied"):
        pg2.sql("alter system set work_mem = '5MB'")
    cluster = planned(lab, servers=servers, rate=20, **BY_COMMAND)
    becomes(lab, "pass", "settings_writable", "pg2")
    lose_host(cluster)
    cluster.wait_until_failed_over(60)
    assert pg2.run(["stat", "-c", "%a", FILE]).stdout.strip() == "400"


@pytest.mark.campaign
def test_file_that_cannot_be_replaced_fails_the_check_until_it_is_fixed(lab):
    cluster = planned(lab, rate=20)
    faults = {
        f"chown root {FILE}": "is not readable",
        f"mount --bind {FILE} {FILE}": "is a mount point",
        f"chattr +i {FILE}": "is immutable",
    }
    try:
        for fault, cause in faults.items():
            cluster.pg2.run(["sh", "-ec", fault])
            result = becomes(lab, "fail", "settings_writable", "pg2")
            assert f"postgresql.auto.conf {cause}" in result["sentence"]
            cluster.pg2.run(["sh", "-ec", result["fix"]])
            becomes(lab, "pass", "settings_writable", "pg2")
    finally:
        cluster.pg2.run(["chattr", "-i", FILE], check=False)

    cluster.pg2.run(["sh", "-ec", f"chown root:postgres {FILE}; chmod 640 {FILE}"])
    becomes(lab, "pass", "settings_writable", "pg2")
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over(60)
