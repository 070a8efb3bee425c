"""The status page is self-contained, and the event stream loses no events."""

import asyncio
import base64
import hashlib
import json
from datetime import UTC, datetime
from html.parser import HTMLParser
from xml.etree import ElementTree as ET

import pytest
from aiohttp.test_utils import TestClient, TestServer

from failoverd.api import events as live_module
from failoverd.api.charts import last_hours
from failoverd.api.events import EventStream
from failoverd.api.page import POLICY as CONTENT_POLICY
from failoverd.api.page import SCRIPT, ClusterOnPage, incident_page, page
from failoverd.api.routes import application
from failoverd.api.server import AT_ONCE, Rate, limited
from failoverd.api.topology import topology
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import Instant, Now, WallTime
from failoverd.core.state.events import Replied
from failoverd.core.state.results import EffectFailed
from failoverd.core.wanted_effects import effects_of_state
from failoverd.observability import incident_report as report
from failoverd.observability.headline import headline
from failoverd.observability.recent_samples import WRITE, RecentHours
from tests.support.scripted_failover import Story, failover
from tests.support.status_source import Source, shown
from tests.support.strict_pair import FULL, StrictPair

EMPTY = {"meta", "img", "br", "link", "input"}


class Checked(HTMLParser):
    """Parses HTML and collects unbalanced tags and duplicate ids in `wrong`."""

    def __init__(self, text):
        super().__init__()
        self.open, self.wrong, self.ids, self.text, self.addresses = [], [], [], [], []
        self.feed(text)
        self.close()
        self.wrong += self.open
        self.wrong += [item for item in self.ids if self.ids.count(item) > 1]

    def handle_starttag(self, tag, attrs):
        attributes = dict(attrs)
        self.ids += [attributes["id"]] if "id" in attributes else []
        self.addresses += [attributes[name] for name in ("src", "href") if name in attributes]
        if tag not in EMPTY:
            self.open.append(tag)

    def handle_endtag(self, tag):
        if not self.open or self.open.pop() != tag:
            self.wrong.append(tag)

    def handle_data(self, data):
        self.text.append(data)

    @property
    def words(self):
        return " ".join(" ".join(self.text).split())


def parsed(*clusters, events=()):
    checked = Checked(page(clusters, events))
    assert checked.wrong == []
    return checked


def blocked(evidence="no answer from pg1"):
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine, story.policy)
    failed = EffectFailed("timed_out", Evidence(evidence), "turn pg1 off")
    story.happens(Replied(story.machine.visit, fence, failed))
    return story


def test_page_names_primary_and_standbys():
    words = parsed(shown(Story().all_well())).words
    assert "All is well: pg1 is the primary." in words
    assert "If pg1 crashed, pg2 would take over. If its host were lost, no standby" in words
    assert "pg1 primary 192.0.2.11:5432" in words
    assert "up to date pg2 standby 192.0.2.12:5432" in words


def drawn(status, kind):
    """Return the node names on the cards that have this CSS class."""
    drawing = ET.fromstring(topology(status))
    groups = [item for item in drawing.iter("g") if item.get("class") == kind]
    return [
        item.text for group in groups for item in group.iter("text") if item.get("class") == "name"
    ]


def test_cascading_standby_is_drawn_below_its_upstream():
    status = shown(Story().all_well()).status
    nodes = status["nodes"]
    below = {
        **nodes["pg2"],
        "follows": "pg2",
        "replay_lag_bytes": 5 << 20,
        "lag_s": 3,
        "synchronous": True,
    }
    text = topology({**status, "nodes": {**nodes, "pg3": below}})
    assert text.count('class="wire"') == 2
    assert "5 MB behind, synchronous" in text


def test_keeper_is_drawn_below_the_primary_and_marked_if_it_stops():
    status = StrictPair().runs().status
    assert drawn(status, "") == ["pg2", "keeper"]
    assert "broken" not in topology(status)
    assert "keeper" in drawn({**status, "primary": None}, "")
    status = StrictPair().runs().runs(5, FULL).status
    assert drawn(status, "lost") == ["keeper"]
    assert topology(status).count("wire broken") == 1
    assert "keeper" not in topology(shown(Story().all_well()).status)


def test_header_names_the_obstacle_and_leaves_the_command_to_the_body():
    status = StrictPair().runs().runs(5, FULL, has_standby=False).status
    header, _, body = page([ClusterOnPage(status)], []).partition('<div class="box"')
    assert "Commits hang" in header
    assert "pg2 is down" in header
    assert "failoverd relax" in body
    assert "failoverd relax" not in header


def test_replication_cycle_is_drawn():
    status = shown(Story().all_well()).status
    ring = {"a": {**status["nodes"]["pg2"], "follows": "b"}}
    ring["b"] = {**ring["a"], "follows": "a"}
    assert ">a<" in topology({**status, "nodes": ring})
    assert ">b<" in topology({**status, "nodes": ring})


def test_failed_primary_is_crossed_out_during_and_after_failover():
    assert drawn(shown(Story().all_well().primary_dies()).status, "lost") == ["pg1"]
    after = shown(failover()).status
    assert drawn(after, "lost") == ["pg1"]
    assert drawn(after, "lead") == ["pg2"]


@pytest.mark.parametrize(("to", "kind"), [("pg1", "wire led"), ("pg2", "wire led astray")])
def test_redirect_target_is_drawn_and_marked_if_it_points_at_a_standby(to, kind):
    targets = {"haproxy": {"leads_to": [to]}}
    text = topology({**shown(Story().all_well()).status, "targets": targets})
    assert f'class="{kind}"' in text
    assert "by haproxy" in text


def test_recent_series_keeps_worst_value_per_minute_for_six_hours():
    hours = RecentHours(Instant(0.0))
    for minute in range(400):
        hours.note(WRITE, minute, Instant(minute * 60.0))
        hours.note(WRITE, 1, Instant(minute * 60.0 + 1))
    document = hours.document(Now(Instant(401 * 60.0), WallTime(1e9)))
    assert document["series"][WRITE] == [*range(42, 400), None, None]
    assert document["whole"]


def test_charts_show_write_check_lag_and_primary():
    story, hours = Story().all_well(), RecentHours(Instant(0.0))
    for node in story.machine.view.nodes.values():
        hours.probed(node, story.machine)
    recent = hours.document(story.now)
    ended = datetime.fromtimestamp(recent["until"] - 60, UTC).isoformat()
    incident = {"new_primary": "pg1", "old_primary": "pg2", "ended": ended}
    words = " ".join(ET.fromstring(last_hours(recent, shown(story).status, [incident])).itertext())
    for expected in (
        "Test write peak 10 ms, scale 20 ms",
        "Lag of pg2 peak 0 bytes, scale 1 MB",
        "Primary pg1 pg1 pg2 pg2",
    ):
        assert expected in words


def test_blocked_failover_is_an_alert_with_unblocking_command():
    text = page([shown(blocked())], [])
    assert 'role="alert"' in text
    assert 'class="command" tabindex="0">failoverd confirm-fenced pg1' in text


def test_server_output_is_html_escaped():
    evil = "<img src=x onerror=alert(1)>"
    text = page([shown(blocked(evil))], [{**live_event(), "sentence": evil}])
    assert evil not in text
    assert "&lt;img src=x" in text


def test_page_loads_nothing_external_and_allows_only_its_own_script():
    story = failover()
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    line = report.line("main", 1, rows)
    checked = parsed(shown(story, [line]))
    assert checked.addresses
    assert all(item.startswith(("/", "#")) for item in checked.addresses)
    digest = base64.b64encode(hashlib.sha256(SCRIPT.encode()).digest()).decode()
    assert f"script-src 'sha256-{digest}'" in CONTENT_POLICY
    assert "default-src 'none'" in CONTENT_POLICY


def test_last_incident_has_timeline_and_link_to_report():
    story = failover()
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    checked = parsed(shown(story, [report.line("main", 1, rows)]))
    assert "/?cluster=main&incident=1" in checked.addresses
    assert "pg2 is promoted" in checked.words


def incident_of(story):
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    return report.line("main", 1, rows)


def test_new_incident_replaces_the_timeline_of_the_last_one():
    story, last = Story().all_well().primary_dies(), incident_of(failover())
    assert "pg2 is promoted" not in parsed(shown(story, [last])).words
    assert "Current incident" in parsed(shown(story, [incident_of(story), last])).words


@pytest.mark.parametrize("outcome", ["succeeded", "reverted", "split_brain"])
def test_new_incident_hides_the_result_of_the_last_one(outcome):
    story = failover()
    status = {**shown(story).status, "last_incident": {**incident_of(story), "outcome": outcome}}
    for state, is_shown in (("watching", True), ("suspect", False)):
        _, details = headline({**status, "state": state}, story.now.wall)
        assert any(" ago" in line for line in details) is is_shown


def test_incident_page_has_collapsed_evidence():
    rows = [(now.wall, entry) for *_, entry, now in failover().steps if entry is not None]
    text = incident_page(report.document("main", 1, rows), "evidence of <pg1>")
    checked = Checked(text)
    assert checked.wrong == []
    assert "pg1 crashed, pg2 took over after an outage of" in checked.words
    assert "What to do next" in checked.words
    assert "<details><summary>Evidence and commands</summary><pre>evidence of &lt;pg1&gt;" in text


def test_overview_links_every_cluster_and_lists_problems_first():
    well, names = Story().all_well(), [f"c{n}" for n in range(48)]
    clusters = [shown(well, name=name) for name in names]
    clusters += [shown(failover(), name="y"), shown(blocked(), name="z")]
    checked = parsed(*clusters)
    listed = [item.rpartition("=")[2] for item in checked.addresses if "cluster=" in item]
    assert listed[:2] == ["z", "y"]
    assert sorted(listed[2:]) == sorted(names)
    assert "2 of 50 clusters need attention" in checked.words


def test_failed_check_is_shown_with_its_fix():
    cluster = shown(Story().all_well())
    check = {"check": "sudo", "node": "pg2", "verdict": "fail", "sentence": "no sudo",
             "fix": "visudo\ntrue"}  # fmt: skip
    passing = {**check, "verdict": "pass", "sentence": "fine"}
    fault = {"fault": "crash", "worst_s": 0.9, "by": "stop", "sentence": "crash: at most 0.9 s"}
    readiness = {"ready": False, "checks": [check, passing], "objectives": [fault]}
    words = parsed(ClusterOnPage({**cluster.status, "readiness": readiness}, ())).words
    assert "Checks: 1 need attention, 1 pass" in words
    assert "pg2: no sudo visudo true" in words
    assert "crash: at most 0.9 s" in words


# The event stream.


def live_event(**other):
    event = {"cluster": "main", "at": "2026-01-02T03:04:05.678+00:00", "state": "watching"}
    return {**event, "sentence": "watching: pg1 is the primary", **other}


@pytest.fixture
async def client():
    """Yield an HTTP client whose `source` attribute is the data being served."""
    source = Source()
    async with TestClient(TestServer(application(source))) as client:
        client.source = source
        yield client


async def read_event(stream):
    """Return the id and the data of the next event."""
    fields = {}
    async with asyncio.timeout(60):
        while line := (await stream.content.readline()).decode().strip() or not fields:
            if isinstance(line, str) and ": " in line and not line.startswith(("retry", ":")):
                key, _, value = line.partition(": ")
                fields[key] = value
    return int(fields["id"]), json.loads(fields["data"])


async def listening(client, after=None):
    headers = {} if after is None else {"Last-Event-ID": str(after)}
    stream = await client.get("/api/v1/events", headers=headers)
    assert stream.headers["Content-Type"] == "text/event-stream"
    await stream.content.readline()
    return stream


async def test_published_event_reaches_listener(client):
    stream = await listening(client)
    client.source.live.publish(live_event(state="suspect"))
    _, event = await read_event(stream)
    assert event["state"] == "suspect"


async def test_reconnecting_listener_receives_missed_events(client):
    stream = await listening(client)
    client.source.live.publish(live_event(state="suspect"))
    number, _ = await read_event(stream)
    stream.close()
    client.source.live.publish(live_event(state="fencing"))
    again = await listening(client, after=number)
    _, event = await read_event(again)
    assert event["state"] == "fencing"


def test_event_ids_increase_across_restart():
    first, later = EventStream(WallTime(1000.0)), EventStream(WallTime(1010.0))
    first.publish(live_event())
    later.publish(live_event())
    assert later.recent()[0].number > first.recent()[0].number


async def test_listener_that_falls_behind_is_dropped():
    live = EventStream(WallTime(1000.0))
    with live.listening() as queue:
        for _ in range(live_module.BEHIND + 10):
            live.publish(live_event())
        assert await queue.get() is None


async def test_number_of_listeners_is_limited(client, monkeypatch):
    monkeypatch.setattr(live_module, "LISTENERS", 1)
    stream = await listening(client)
    assert (await client.get("/api/v1/events")).status == 503
    stream.close()


async def test_recent_events_are_available_as_json(client):
    client.source.live.publish(live_event())
    answer = await client.get("/api/v1/events", headers={"Accept": "application/json"})
    assert [event["state"] for event in (await answer.json())["events"]] == ["watching"]


async def test_page_is_served_with_content_security_policy(client):
    answer = await client.get("/")
    assert answer.status == 200
    assert answer.headers["Content-Security-Policy"] == CONTENT_POLICY
    assert "pg1 is the primary" in await answer.text()
    assert (await client.get("/?cluster=none")).status == 404


# Request limits.


def test_rate_limit_applies_per_address():
    now = [100.0]
    rate = Rate(lambda: now[0])
    assert [rate.allows("a") for _ in range(int(AT_ONCE))] == [True] * int(AT_ONCE)
    assert not rate.allows("a")
    assert rate.allows("b")
    now[0] += 1
    assert rate.allows("a")


async def test_requests_over_rate_limit_get_429():
    source = Source()
    app = application(source, limited(lambda: 100.0))
    async with TestClient(TestServer(app)) as client:
        answers = [(await client.get("/healthz")).status for _ in range(int(AT_ONCE) + 1)]
        assert answers[-2:] == [200, 429]


@pytest.mark.parametrize("method", ["post", "put", "delete", "patch"])
async def test_read_only_api_rejects_commands(client, method):
    ask = getattr(client, method)
    for path in ("/api/v1/clusters/main/failover", "/api/v1/reload", "/"):
        assert (await ask(path)).status in (404, 405)
