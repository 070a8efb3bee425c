"""A primary in smart shutdown is diagnosed as busy, whatever the language of its messages."""

import time

import pytest

from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]

LIMIT_S = 20
"""The limit on crash recovery. With `on_clean_stop: wait`, it must not apply to a shutdown."""


def speaks(language):
    """Return a function that installs the locale on pg1 and sets lc_messages to it."""

    def prepare(lab):
        pg1 = lab.servers[0]
        pg1.run(["cp", "-r", "/usr/lib/locale", "/opt/locale"])
        definition = ["localedef", "-i", language, "-f", "UTF-8", f"/opt/locale/{language}.UTF-8"]
        pg1.run(definition, check=False)  # warnings make it exit with status 1
        pg1.run(["mount", "--bind", "/opt/locale", "/usr/lib/locale"])
        pg1.sql(f"alter system set lc_messages = '{language}.UTF-8'")
        pg1.reload()

    return prepare


def test_primary_in_smart_shutdown_is_not_fenced(lab):
    cluster = QuickCluster.build(
        lab,
        prepare=speaks("de_DE"),
        detection={"recovery_limit": f"{LIMIT_S}s"},
        failover={"on_clean_stop": "wait"},
    )
    cluster.pg1.pg_ctl("stop", "-m", "smart", "-W", "-s")
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] not in ("healthy", None), 20, "it is noticed"
    )
    until = time.monotonic() + LIMIT_S + 20
    while time.monotonic() < until:
        cluster.ledger.wait_for(20, 15)
        assert cluster.failovers_begun() == 0, cluster.daemon.tail()
        time.sleep(1)
    assert cluster.status()["diagnosis"] == "busy"
    assert cluster.pg2.in_recovery
