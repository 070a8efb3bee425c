"""The routes and inhibit rules of the shipped configuration, in the real Alertmanager."""

import pytest

from tests.lab.harness.machine import run
from tests.lab.harness.services.alertmanager import alertmanager, call
from tests.support import monitored
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

SEVERITIES = {rule["alert"]: rule["labels"]["severity"] for rule in monitored.alerts()}
INHIBITED = [
    ("CommitsHang node=pg2", "WritesDown"),
    ("CommitsHang node=pg2", "NoStandby node=pg2"),
    ("WritesDown", "Blocked reason=no_fence_proof"),
    ("WritesDown", "PrimarySuspect"),
    ("SplitBrain", "Blocked reason=split_brain"),
    ("NoStandby node=pg2", "StandbyDown node=pg2"),
    ("RestartFailed node=pg2", "NoStandby node=pg2"),
    ("DiskFull node=pg2", "RestartFailed node=pg2"),
    ("DiskFull node=pg2", "ReplicationDegraded node=pg2"),
    ("DiskFull", "KeeperNotStreaming state=full"),
    ("DiskFull", "KeeperNearlyFull"),
]
INDEPENDENT = [
    ("WritesDown", "Blocked cluster=other"),
    ("WritesDown", "Blocked instance=other"),
    ("WritesDown", "SplitBrain"),
    ("WritesDown", "DiskFull node=pg1"),
    ("WritesDown", "NoStandby node=pg2"),
    ("Paused", "WritesDown"),
    ("SplitBrain", "Blocked reason=no_fence_proof"),
    ("CommitsHang node=pg2", "NoStandby node=pg3"),
    ("CommitsHang", "ReplicationDegraded"),
    ("NoStandby node=pg2", "NoStandby node=pg3"),
    ("NoStandby node=pg2", "StandbyDown node=pg2 cluster=other"),
    ("NoStandby node=pg2", "DiskFull"),
    ("DiskFull node=pg2", "StandbyDown node=pg3"),
    ("DiskFull node=pg2", "KeeperNotStreaming state=full"),
    ("DiskFull", "ReplicationDegraded"),
    ("DiskFull", "KeeperNotStreaming state=not_streaming"),
    ("DiskFull", "CommitsHang node=pg2"),
]


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with alertmanager(tmp_path_factory.mktemp("alertmanager")) as address:
        yield f"http://{address}/api/v2/alerts"


def fire(api, job, *descriptions):
    """Fire the alerts under a job of their own, and return Alertmanager's view of them."""
    alerts = []
    for name, *labels in map(str.split, descriptions):
        name = f"Failoverd{name}"  # noqa: PLW2901
        common = {"alertname": name, "severity": SEVERITIES[name], "job": job}
        own = dict(label.split("=") for label in ("instance=a", "cluster=main", *labels))
        alerts.append({"labels": common | own})
    call(api, alerts)
    return lambda: [alert for alert in call(api) if alert["labels"]["job"] == job]


def inhibited(alerts):
    return [alert["labels"]["alertname"] for alert in alerts if alert["status"]["inhibitedBy"]]


def test_configuration_passes_amtool():
    run(["amtool", "check-config", monitored.ALERTMANAGER])


def test_exactly_the_critical_alerts_go_to_the_person_on_call(api):
    alerts = fire(api, "routes", *(name.removeprefix("Failoverd") for name in SEVERITIES))()
    assert {alert["labels"]["alertname"]: alert["receivers"] for alert in alerts} == {
        name: [{"name": "on-call" if severity == "critical" else "default"}]
        for name, severity in SEVERITIES.items()
    }


@pytest.mark.parametrize("name", ["WritesDown", "Paused"])
def test_clusters_with_the_same_name_are_notified_separately(api, name):
    job = f"groups of {name}"
    fire(api, job, f"{name} instance=production", f"{name} instance=staging")

    def sizes():
        groups = call(f"{api}/groups")
        counts = (sum(a["labels"]["job"] == job for a in group["alerts"]) for group in groups)
        return [count for count in counts if count]

    wait_until(lambda: sum(sizes()) == 2, 10, "both alerts are grouped")
    assert sizes() == [1, 1]


@pytest.mark.parametrize(("cause", "consequence"), INHIBITED)
def test_cause_inhibits_its_consequence(api, request, cause, consequence):
    alerts = fire(api, request.node.name, cause, consequence)
    names = wait_until(lambda: inhibited(alerts()), 10, "an alert is inhibited")
    assert names == [f"Failoverd{consequence.split()[0]}"]


@pytest.mark.parametrize(("first", "second"), INDEPENDENT)
def test_second_cause_or_worse_state_is_not_inhibited(api, request, first, second):
    alerts = fire(api, request.node.name, first, second)
    # Alerts are processed in order, so these show that the earlier ones have had their effect.
    later = fire(api, f"after {request.node.name}", *INHIBITED[0])
    wait_until(lambda: inhibited(later()), 10, "the later alerts are processed")
    assert len(alerts()) == 2
    assert inhibited(alerts()) == []
