"""The status page is whole by itself, and the stream of events loses nothing."""

from __future__ import annotations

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
from failoverd.api.events import EventStream
from failoverd.api.page import POLICY as CONTENT_POLICY
from failoverd.api.page import SCRIPT, ClusterOnPage, incident_page, last_hours, page, topology
from failoverd.api.routes import application
from failoverd.api.server import AT_ONCE, Rate, limited
from failoverd.core.facts.cluster import Evidence, Instant, Now, WallTime
from failoverd.core.state.events import Replied
from failoverd.core.state.results import EffectFailed
from failoverd.core.wanted_effects import effects_of_state
from failoverd.observability import incident_report as report
from failoverd.observability.recent import WRITE, RecentHours
from tests.support.scripted_failover import Story, failover
from tests.support.status_source import Source, shown

EMPTY = {"meta", "img", "br", "link", "input"}


class Checked(HTMLParser):
    """Every element is closed where it was opened; each id is there once."""

    def __init__(self, text):
        super().__init__()
        self.open, self.wrong, self.ids, self.text, self.addresses = [], [], [], [], []
        self.feed(text)
        self.close()
        self.wrong += self.open
        self.wrong += [one for one in self.ids if self.ids.count(one) > 1]

    def handle_starttag(self, tag, attrs):
        found = dict(attrs)
        self.ids += [found["id"]] if "id" in found else []
        self.addresses += [found[name] for name in ("src", "href") if name in found]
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


def blocked(said="no answer from pg1"):
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine)
    failed = EffectFailed("timed_out", Evidence(said), "turn pg1 off")
    story.happens(Replied(story.machine.visit, fence, failed))
    return story


def test_who_is_the_primary_and_who_streams_from_whom_can_be_read():
    words = parsed(shown(Story().all_well())).words
    assert "All is well: pg1 is the primary." in words
    assert "If pg1 died now, pg2 would take over." in words
    assert "pg1 primary 192.0.2.11:5432" in words
    assert "up to date pg2 standby 192.0.2.12:5432" in words


def drawn(status, kind):
    """The names in cards of that kind."""
    drawing = ET.fromstring(topology(status))
    groups = [one for one in drawing.iter("g") if one.get("class") == kind]
    return [
        one.text for group in groups for one in group.iter("text") if one.get("class") == "name"
    ]


def test_a_standby_hangs_on_the_node_that_it_streams_from():
    status = shown(Story().all_well()).status
    nodes = status["nodes"]
    below = {
        **nodes["pg2"],
        "follows": "pg2",
        "lag_bytes": 5 << 20,
        "lag_s": 3,
        "synchronous": True,
    }
    text = topology({**status, "nodes": {**nodes, "pg3": below}})
    assert text.count('class="wire"') == 2
    assert "5 MB, 3 s behind, synchronous" in text


def test_nodes_that_follow_each_other_are_drawn_all_the_same():
    status = shown(Story().all_well()).status
    ring = {"a": {**status["nodes"]["pg2"], "follows": "b"}}
    ring["b"] = {**ring["a"], "follows": "a"}
    assert ">a<" in topology({**status, "nodes": ring})
    assert ">b<" in topology({**status, "nodes": ring})


def test_the_failed_primary_is_crossed_out_before_and_after_the_failover():
    assert drawn(shown(Story().all_well().primary_dies()).status, "lost") == ["pg1"]
    after = shown(failover()).status
    assert drawn(after, "lost") == ["pg1"]
    assert drawn(after, "lead") == ["pg2"]


@pytest.mark.parametrize(("to", "kind"), [("pg1", "wire led"), ("pg2", "wire led astray")])
def test_it_is_drawn_where_applications_are_led(to, kind):
    way = {"haproxy": {"leads_to": [to]}}
    text = topology({**shown(Story().all_well()).status, "targets": way})
    assert f'class="{kind}"' in text
    assert "by haproxy" in text


def test_the_last_hours_are_kept_by_the_minute_and_forgotten_after_six():
    hours = RecentHours(Instant(0.0))
    for minute in range(400):
        hours.note(WRITE, minute, Instant(minute * 60.0))
        hours.note(WRITE, 1, Instant(minute * 60.0 + 1))
    known = hours.document(Now(Instant(401 * 60.0), WallTime(1e9)))
    assert known["series"][WRITE] == [*range(42, 400), None, None]
    assert known["whole"]


def test_the_curves_have_the_write_check_the_lag_and_who_was_the_primary():
    story, hours = Story().all_well(), RecentHours(Instant(0.0))
    for node in story.machine.view.nodes.values():
        hours.probed(node, story.machine)
    recent = hours.document(story.now)
    ended = datetime.fromtimestamp(recent["until"] - 60, UTC).isoformat()
    incident = {"new_primary": "pg1", "old_primary": "pg2", "ended": ended}
    words = " ".join(ET.fromstring(last_hours(recent, shown(story).status, [incident])).itertext())
    for said in (
        "Write check at most 10 ms",
        "Lag of pg2 at most 0 bytes",
        "Primary pg1 pg1 pg2 pg2",
    ):
        assert said in words


def test_what_blocks_is_an_alert_with_the_command_that_would_help():
    text = page([shown(blocked())], [])
    assert 'role="alert"' in text
    assert "<p>turn pg1 off, then: </p><pre>failoverd confirm-fenced pg1 --accept-loss " in text


def test_what_a_server_said_is_text_and_nothing_else():
    evil = "<img src=x onerror=alert(1)>"
    text = page([shown(blocked(evil))], [{**happening(), "sentence": evil}])
    assert evil not in text
    assert "&lt;img src=x" in text


def test_nothing_comes_from_elsewhere_and_only_its_own_script_may_run():
    story = failover()
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    line = report.line("main", 1, rows)
    checked = parsed(shown(story, [line]))
    assert checked.addresses
    assert all(one.startswith(("/", "#")) for one in checked.addresses)
    digest = base64.b64encode(hashlib.sha256(SCRIPT.encode()).digest()).decode()
    assert f"script-src 'sha256-{digest}'" in CONTENT_POLICY
    assert "default-src 'none'" in CONTENT_POLICY


def test_the_last_incident_is_told_in_steps_and_leads_to_its_report():
    story = failover()
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    checked = parsed(shown(story, [report.line("main", 1, rows)]))
    assert "/?cluster=main&incident=1" in checked.addresses
    assert "pg2 is promoted" in checked.words


def test_the_report_of_an_incident_is_a_page_with_its_evidence_on_request():
    rows = [(now.wall, entry) for *_, entry, now in failover().steps if entry is not None]
    text = incident_page(report.document("main", 1, rows), "evidence of <pg1>")
    checked = Checked(text)
    assert checked.wrong == []
    assert "pg1 crashed, pg2 took over in" in checked.words
    assert "What to do next" in checked.words
    assert "<details><summary>Evidence and commands</summary><pre>evidence of &lt;pg1&gt;" in text


def test_many_clusters_are_a_list_that_leads_to_each_and_begins_with_trouble():
    well, names = Story().all_well(), [f"c{n}" for n in range(48)]
    clusters = [shown(well, name=name) for name in names]
    clusters += [shown(failover(), name="y"), shown(blocked(), name="z")]
    checked = parsed(*clusters)
    listed = [one.rpartition("=")[2] for one in checked.addresses if "cluster=" in one]
    assert listed[:2] == ["z", "y"]
    assert sorted(listed[2:]) == sorted(names)
    assert "2 of 50 clusters need a look" in checked.words


def test_what_stands_in_the_way_has_its_fix():
    one = shown(Story().all_well())
    check = {"check": "sudo", "node": "pg2", "verdict": "fail", "sentence": "no sudo",
             "fix": "visudo\ntrue"}  # fmt: skip
    passing = {**check, "verdict": "pass", "sentence": "fine"}
    fault = {"fault": "crash", "worst_s": 0.9, "by": "stop", "sentence": "crash: at most 0.9 s"}
    readiness = {"ready": False, "checks": [check, passing], "objectives": [fault]}
    words = parsed(ClusterOnPage({**one.status, "readiness": readiness}, ())).words
    assert "Checks: 1 to look at, 1 pass" in words
    assert "pg2: no sudo visudo true" in words
    assert "crash: at most 0.9 s" in words


# The events.


def happening(**other):
    told = {"cluster": "main", "at": "2026-01-02T03:04:05.678+00:00", "state": "watching"}
    return {**told, "sentence": "watching: pg1 is the primary", **other}


@pytest.fixture
async def asked():
    """A client of what is served, and the source behind it."""
    source = Source()
    async with TestClient(TestServer(application(source))) as client:
        client.source = source
        yield client


async def read_event(stream):
    """The next one: its id, and what it tells."""
    found = {}
    async with asyncio.timeout(60):
        while line := (await stream.content.readline()).decode().strip() or not found:
            if isinstance(line, str) and ": " in line and not line.startswith(("retry", ":")):
                key, _, value = line.partition(": ")
                found[key] = value
    return int(found["id"]), json.loads(found["data"])


async def listening(client, after=None):
    headers = {} if after is None else {"Last-Event-ID": str(after)}
    stream = await client.get("/api/v1/events", headers=headers)
    assert stream.headers["Content-Type"] == "text/event-stream"
    await stream.content.readline()
    return stream


async def test_an_event_reaches_whoever_listens(asked):
    stream = await listening(asked)
    asked.source.live.publish(happening(state="suspect"))
    _, told = await read_event(stream)
    assert told["state"] == "suspect"


async def test_whoever_was_cut_off_gets_what_was_missed(asked):
    stream = await listening(asked)
    asked.source.live.publish(happening(state="suspect"))
    number, _ = await read_event(stream)
    stream.close()
    asked.source.live.publish(happening(state="fencing"))
    again = await listening(asked, after=number)
    _, told = await read_event(again)
    assert told["state"] == "fencing"


def test_numbers_of_events_grow_over_a_restart():
    first, later = EventStream(WallTime(1000.0)), EventStream(WallTime(1010.0))
    first.publish(happening())
    later.publish(happening())
    assert later.recent()[0].number > first.recent()[0].number


async def test_a_listener_that_does_not_read_costs_nobody_anything():
    live = EventStream(WallTime(1000.0))
    with live.listening() as queue:
        for _ in range(live_module.BEHIND + 10):
            live.publish(happening())
        assert await queue.get() is None


async def test_so_many_may_listen_and_no_more(asked, monkeypatch):
    monkeypatch.setattr(live_module, "LISTENERS", 1)
    stream = await listening(asked)
    assert (await asked.get("/api/v1/events")).status == 503
    stream.close()


async def test_the_last_events_can_be_had_as_json(asked):
    asked.source.live.publish(happening())
    answer = await asked.get("/api/v1/events", headers={"Accept": "application/json"})
    assert [one["state"] for one in (await answer.json())["events"]] == ["watching"]


async def test_the_page_is_served_with_its_policy(asked):
    answer = await asked.get("/")
    assert answer.status == 200
    assert answer.headers["Content-Security-Policy"] == CONTENT_POLICY
    assert "pg1 is the primary" in await answer.text()
    assert (await asked.get("/?cluster=none")).status == 404


# What may be asked at most.


def test_an_address_may_ask_so_often_and_others_are_not_kept_from_it():
    now = [100.0]
    rate = Rate(lambda: now[0])
    assert [rate.allows("a") for _ in range(int(AT_ONCE))] == [True] * int(AT_ONCE)
    assert not rate.allows("a")
    assert rate.allows("b")
    now[0] += 1
    assert rate.allows("a")


async def test_too_many_requests_are_told_so():
    source = Source()
    app = application(source, limited(lambda: 100.0))
    async with TestClient(TestServer(app)) as client:
        answers = [(await client.get("/healthz")).status for _ in range(int(AT_ONCE) + 1)]
        assert answers[-2:] == [200, 429]


@pytest.mark.parametrize("method", ["post", "put", "delete", "patch"])
async def test_over_tcp_nothing_can_be_done(asked, method):
    ask = getattr(asked, method)
    for path in ("/api/v1/clusters/main/failover", "/api/v1/reload", "/"):
        assert (await ask(path)).status in (404, 405)
