"""Each event causes exactly the notifications that the table in docs/monitoring.md lists.

A real daemon's metrics are recorded through the events, and then replayed to a real Prometheus and
Alertmanager with the shipped files.
"""

import re
from collections import defaultdict

import pytest

from tests.lab.daemon import alert_events as events
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.services.alertmanager import deliveries
from tests.support.written import ROOT

pytestmark = pytest.mark.lab

PLANNED = "Planned work"
WITH_KEEPER = {
    events.crash: "The primary crashes",
    events.lost_primary: "The primary's host is lost",
    events.lost_standby: "The only standby is lost",
    events.pause: "A pause has no end time",
    events.crash_during_pause: "The primary crashes during a pause",
    events.stopped_daemon: "The daemon is stopped",
    events.switchover: PLANNED,
    events.maintenance: PLANNED,
    events.timed_pause: PLANNED,
    events.rolling_restart: PLANNED,
    events.full_own_disk: "failoverd's own disk fills",
    events.full_standby: "The standby's disk fills",
    events.full_primary: "The primary's disk fills",
}
WITHOUT_KEEPER = {
    events.crash: "The primary crashes",
    events.waiting_commits: "Commits wait for a lost standby",
    events.reboots: PLANNED,
    events.reload: PLANNED,
    events.daemon_restart: PLANNED,
    events.add: PLANNED,
    events.two_lost_standbys: "One of two standbys is lost",
    events.remove: PLANNED,
}
RECEIVERS = {"critical": "on-call", "warning": "default"}
ALERT_OF_A_BUSY_MACHINE = "FailoverdLoopLate"


def table():
    """Return each event's alerts, severities and time limits. A row with `then` continues one."""
    page = (ROOT / "docs" / "monitoring.md").read_text().partition("## What is delivered\n")[2]
    rows, event = defaultdict(list), ""
    for line in re.findall(r"^\|( .*)\|$", page.partition("\n#")[0], re.MULTILINE)[1:]:
        title, alert, severity, within = map(str.strip, line.split("|"))
        event = event if title.startswith("then") else title
        rows[event] += [
            (name, severity, 60 * int(within.removesuffix(" min")))
            for name in re.findall(r"`(\w+)`", alert)
        ]
    return rows


def assert_delivered_as_listed(stage, delivered, rows):
    delivered = [delivery for delivery in delivered if delivery.alert != ALERT_OF_A_BUSY_MACHINE]
    firing = [delivery for delivery in delivered if delivery.is_firing]
    assert [(d.alert, d.severity) for d in firing] == [row[:2] for row in rows]
    for delivery, (alert, severity, within_s) in zip(firing, rows, strict=True):
        since_s, words = stage.expected[alert]
        assert (delivery.receiver, delivery.team) == (RECEIVERS[severity], "db")
        assert 0 < delivery.after_s - since_s <= within_s, delivery
        assert all(word in " ".join(delivery.summaries) for word in words), delivery
    assert sorted(d.alert for d in delivered if not d.is_firing) == sorted(d.alert for d in firing)


def test_table_lists_exactly_the_events_that_are_played():
    assert set(table()) == {*WITH_KEEPER.values(), *WITHOUT_KEEPER.values()}


@pytest.mark.systemd
@pytest.mark.campaign
@pytest.mark.timeout(2400)
@pytest.mark.parametrize("keeper", [True, False], ids=["keeper", "no_keeper"])
def test_each_event_delivers_what_the_table_lists(lab, tmp_path, keeper):
    titles = WITH_KEEPER if keeper else WITHOUT_KEEPER
    limits = {"failover": {"max_per_day": 20}}
    cluster = InstalledCluster.build(
        lab, keeper=keeper, kind=DebianServer.on("ext4"), settings=limits
    )
    stages = {event.__name__: events.play(cluster, event) for event in titles}

    delivered = deliveries({name: stage.recording for name, stage in stages.items()}, tmp_path)

    print(*delivered.items(), sep="\n")  # noqa: T201
    for event, title in titles.items():
        name = event.__name__
        assert_delivered_as_listed(stages[name], delivered[name], table()[title])
