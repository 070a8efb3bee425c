"""`check` compares what the hosts provide: their locales, and the limits of their systemd units."""

import json

import pytest

from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.systemd_host import UNIT, SystemdHost
from tests.lab.harness.operators.check_command import becomes

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

OWN_LOCALES = """
cp -a /usr/lib/locale/C.utf8 /var/tmp/
mount -t tmpfs -o mode=755 none /usr/lib/locale
cp -a /var/tmp/C.utf8 /usr/lib/locale/
"""
OF_DATABASE, OF_COLUMN, UNUSED = LOCALES = ("de_DE.utf8", "sv_SE.utf8", "fr_FR.utf8")


def install_locales(host, *names):
    for name in names:
        host.run(["cp", "-a", "/usr/lib/locale/C.utf8", f"/usr/lib/locale/{name}"])


def differences(lab):
    """Return the consequence of each unexpected difference of pg2, by its key."""
    output = lab.monitor.failoverd("diff", "--json", check=False, timeout_s=100).stdout
    items = json.loads(output)["standbys"]["pg2"]["differences"]
    return {item["key"]: item["consequence"] for item in items if item["consequence"] != "expected"}


def can_query(host, database, query):
    psql = [f"{host.bin_dir}/psql", "-X", "-h", host.socket_dir, "-d", database, "-c", query]
    return host.run(psql, user="postgres", check=False).returncode == 0


def test_missing_locale_fails_the_check_only_if_it_is_in_use(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    for host in servers:
        host.run(["sh", "-ec", OWN_LOCALES])
    install_locales(pg1, *LOCALES)
    pg1.sql("create database shop template template0 encoding utf8 locale 'de_DE.UTF-8'")
    pg1.sql("create database names template template0 encoding utf8")
    create = "create collation sv (locale = 'sv_SE.UTF-8'); create table t (a text collate sv)"
    assert can_query(pg1, "names", f"{create}; insert into t values ('a'), ('b')")
    planned(lab, servers=servers, rate=5)

    def application_works(host):
        return [can_query(host, "shop", "select"), can_query(host, "names", "table t order by a")]

    sentence = becomes(lab, "fail", "breaking_differences", "pg2")["sentence"]
    assert [name in sentence for name in LOCALES] == [True, True, False]
    assert differences(lab) == {
        f"locale:{OF_DATABASE}": "failure",
        f"locale:{OF_COLUMN}": "failure",
        f"locale:{UNUSED}": "other",
    }
    assert (application_works(pg1), application_works(pg2)) == ([True, True], [False, False])

    install_locales(pg2, OF_DATABASE, OF_COLUMN)
    becomes(lab, "pass", "breaking_differences", "pg2")
    assert application_works(pg2) == [True, True]


@pytest.mark.systemd
def test_lower_limits_of_a_unit_are_reported_before_they_take_effect(lab):
    servers = pg1, pg2 = [
        lab.database_host(f"pg{number}", f"192.0.2.1{number}", SystemdHost) for number in (1, 2)
    ]
    pg1.initdb_primary()
    pg2.clone_from(pg1, slot="pg2")
    planned(lab, servers=servers, rate=5, postgres={"service": UNIT})
    becomes(lab, "pass", "breaking_differences", "pg2")
    assert differences(lab) == {}

    folder = f"/etc/systemd/system/{UNIT}.service.d"
    limits = "[Service]\nTasksMax=25\nLimitFSIZE=64M\nMemoryMax=8G\nLimitNOFILE=999\n"
    pg2.run(["sh", "-ec", f"mkdir -p {folder}; cat >{folder}/limits.conf"], input=limits)
    pg2.systemctl("daemon-reload")
    assert "TasksMax" in becomes(lab, "fail", "breaking_differences", "pg2")["sentence"]
    assert differences(lab) == {
        "limit:TasksMax": "failure",
        "limit:LimitFSIZESoft": "failure",
        "limit:MemoryMax": "warning",
        "limit:LimitNOFILESoft": "other",
    }
