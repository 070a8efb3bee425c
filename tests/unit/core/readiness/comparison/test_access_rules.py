"""pg_hba.conf files are compared by their effect on connections."""

import ipaddress
import itertools
import random

import pytest

from failoverd.core.readiness.comparison.access_rules import access_differences
from tests.support.descriptions import access_rules, pair_of

APP = "host shop ann 10.0.0.0/16 md5"
SETUP = ["host postgres failoverd 192.0.2.1/32 md5", "host replication r 192.0.2.1/32 md5"]
HEALTH = ["local postgres failoverd_health peer", "host postgres failoverd_health all md5"]


def differences(primary, standby):
    return list(
        access_differences(pair_of("access", access_rules(*primary), access_rules(*standby)))
    )


def worst(primary, standby):
    found = {item.consequence for item in differences(primary, standby)}
    return next((kind for kind in ("failure", "warning", "other", "expected") if kind in found), "")


@pytest.mark.parametrize(
    ("primary", "standby", "consequence"),
    [
        ([APP], [APP], ""),
        ([APP], [], "failure"),
        ([], [APP], "other"),
        ([APP], ["host all +staff 10.0.0.0/8 md5"], "other"),
        ([APP], ["host shop ann 10.0.0.0/17 md5", "host shop ann 10.0.128.0/17 md5"], "other"),
        ([APP], ["host shop ann 10.0.0.0/17 md5"], "failure"),
        ([APP], ["hostssl shop ann 10.0.0.0/16 md5"], "failure"),
        ([APP], ["host all all 10.0.3.4/32 reject", APP], "failure"),
        ([APP], ["host all all samenet reject", APP], "warning"),
        ([APP], ["host all /^a all reject", APP], "warning"),
        ([APP], ["host /^s all all reject", APP], "warning"),
        ([APP], ["host samerole all all reject", APP], "warning"),
        ([APP], ["host all /^a 10.1.0.0/16 reject", APP], "other"),
        ([APP], [APP, "host all /^a all reject"], "other"),
        ([APP], ["host shop ann 10.0.0.0/16 scram-sha-256"], "warning"),
        ([APP], ["host shop ann 10.0.0.0/16 ldap"], "failure"),
        ([APP], [f"{APP} clientcert=verify-ca"], "failure"),
        (["host all all all ldap ldapserver=a"], ["host all all all ldap ldapserver=b"], "warning"),
        ([APP, "host all all all reject"], ["host all all all reject", APP], "failure"),
        ([APP, "local all all peer"], ["local all all peer", APP], "expected"),
        ([*SETUP, *HEALTH, APP], [*HEALTH, *SETUP, APP], "expected"),
        ([SETUP[0], "host all all all reject"], ["host all all all reject", SETUP[0]], "other"),
        ([APP, "host all all all trust"], ["host all all all trust", APP], "other"),
        (["host all all all reject", APP], [APP, "host all all all reject"], "other"),
        ([APP, "host all /^a all trust"], ["host all /^a all trust", APP], "other"),
        (["host ann ann all md5"], ["host sameuser all all md5"], "other"),
        (["host sameuser all all md5"], ["host all all all md5"], "other"),
        (["host sameuser all all md5"], [], "failure"),
        (["host all all ::/0 md5"], ["host all all 0.0.0.0/0 md5"], "failure"),
        (["host replication barman 10.0.0.9/32 md5"], ["host all all all md5"], "failure"),
        (["host replication,postgres r 192.0.2.12/32 md5"],
         ["host replication,postgres r 192.0.2.11/32 md5"], "expected"),
        (["host replication r pg2.example.com md5"], ["host replication r pg1 md5"], "expected"),
        (["host all all 192.0.2.12/32 md5"], ["host all all 192.0.2.11/32 md5"], "other"),
        (["host all ann 192.0.2.12/32 md5"], [], "failure"),
        (["host all failoverd 10.0.0.1/32 md5"], ["host all failoverd ::1/128 md5"], "expected"),
    ],
)  # fmt: skip
def test_difference_is_judged_by_its_effect(primary, standby, consequence):
    assert worst(primary, standby) == consequence


def test_appending_is_not_advised_if_it_would_admit_more_than_the_primary_does():
    (simple,) = differences([APP], [])
    assert ">>" in simple.fixes[0].command
    *_, restricted = differences(["host all all 10.0.3.0/24 reject", APP], [])
    assert ">>" not in restricted.fixes[0].command


def admits(lines, ssl, database, user, address):
    for kind, databases, users, network, method in map(str.split, lines):
        in_database = databases in (database, "all" if database != "replication" else "") or (
            databases == "sameuser" and database == user
        )
        if (
            kind in ("host", "hostssl" if ssl else "hostnossl")
            and in_database
            and users in ("all", user, "+staff" if user == "ann" else "")
            and address in ipaddress.ip_network(network)
        ):
            return method != "reject"
    return False


@pytest.mark.long
def test_failure_is_reported_exactly_if_some_connection_would_be_rejected():
    parts = (
        ["host", "hostssl", "hostnossl"],
        ["all", "ann", "shop", "sameuser", "replication"],
        ["all", "ann", "bob"],
        ["10.0.0.0/30", "10.0.0.0/31", "10.0.0.2/31", "10.0.0.1/32"],
        ["md5", "md5", "reject"],
    )
    names = ["ann", "bob", "shop", "x"]
    addresses = list(ipaddress.ip_network("10.0.0.0/30"))
    logins = list(itertools.product([True, False], [*names, "replication", "y"], names, addresses))
    for seed in range(200):
        drawn = random.Random(seed)
        primary = [" ".join(map(drawn.choice, parts)) for _ in range(4)]
        standby = [*drawn.sample(primary, drawn.choice([3, 4]))]
        standby.insert(drawn.randrange(4), " ".join(map(drawn.choice, parts)))
        locks_out = any(admits(primary, *x) and not admits(standby, *x) for x in logins)
        assert (worst(primary, standby) == "failure") == locks_out, (primary, standby)
