"""Output from servers, hosts and operators' programs is escaped wherever it is displayed."""

import os
import re
from dataclasses import replace
from html import escape
from xml.etree import ElementTree as ET

import pytest
from aiohttp.test_utils import TestClient, TestServer
from markdown_it import MarkdownIt

from failoverd.api.events import EventStream
from failoverd.api.routes import application
from failoverd.cli.status import status_screen
from failoverd.cli.watch import frame
from failoverd.core.facts.values import Instant, WallTime
from failoverd.observability import incident_report as report
from failoverd.observability import log
from failoverd.observability.recent_samples import RecentHours
from failoverd.observability.status_document import status_document
from tests.support.scripted_failover import POLICY, failover

COLOURED = "redirect: \x1b[32mOK\x1b[0m: leading to pg2 \x07"
"""Output of an operator's program that contains terminal escape sequences."""
CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


@pytest.fixture
def entries():
    rows = [(now.wall, entry) for *_, entry, now in failover().steps if entry is not None]
    first = next(n for n, (_, entry) in enumerate(rows) if entry.to_state == "suspect")
    return rows[first:]


def with_suffix(entries, words):
    """Return the entries with `words` appended to each sentence."""
    return [(at, replace(entry, sentence=f"{entry.sentence}; {words}")) for at, entry in entries]


@pytest.mark.parametrize("words", [COLOURED, "a\x00b", "\x0b", "half of a pair: \ud83d", "\ufffe"])
def test_svg_report_is_valid_xml_for_any_output(entries, words, tmp_path):
    written = report.write(tmp_path, "main", 1, with_suffix(entries, words))
    ET.fromstring(written.with_suffix(".svg").read_bytes())


def test_markdown_report_has_no_control_characters(entries):
    shown = report.markdown("main", 1, with_suffix(entries, COLOURED))
    assert CONTROL.search(shown) is None


def test_markdown_report_escapes_markup_in_quoted_output(entries):
    """Otherwise a Markdown renderer would drop `<app>` and print `__x__` in bold."""
    text = "user <app> of __x__ `y`"
    page = MarkdownIt("commonmark").render(report.markdown("main", 1, with_suffix(entries, text)))
    assert page.count(f"; {escape(text)}") > len(entries)
    assert "<app>" not in page


def test_status_screen_has_no_control_characters():
    story = failover()
    document = status_document("main", story.machine, story.now, POLICY)
    document = {**document, "sentence": COLOURED, "diagnosis_detail": COLOURED}
    assert CONTROL.search(status_screen(document)) is None


def test_watch_screen_has_no_control_characters():
    story = failover()
    document = {**status_document("main", story.machine, story.now, POLICY), "sentence": COLOURED}
    drawn = frame(([document], []), "12:00", 200, 50)
    drawn = drawn.replace("\x1b[H", "").replace("\x1b[K\r\n", "\n").replace("\x1b[J", "")
    assert CONTROL.search(drawn) is None


def test_console_log_has_no_control_characters():
    reading, writing = os.pipe()
    log.start_logging("info", "console", writing)
    log.logger().info(COLOURED, cluster="main")
    log.stop_logging()
    os.close(writing)
    with os.fdopen(reading, "rb") as stream:
        text = stream.read().decode()
    assert CONTROL.search(text) is None


# Invalid UTF-8, for example from a Latin-1 terminal, must not break any page.


REASON = b"Stecker gezogen, Gru\xdf".decode(errors="surrogateescape")


class Source:
    def __init__(self, story):
        self.story, self.live = story, EventStream(WallTime(1.0))
        rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
        self.told = [
            (at, replace(entry, sentence=f"{entry.sentence} {REASON}")) for at, entry in rows
        ]

    def clusters(self):
        return ["main"]

    def status(self, cluster):
        return {
            **status_document(cluster, self.story.machine, self.story.now, self.story.policy),
            "sentence": REASON,
        }

    def recent(self, cluster):
        return RecentHours(Instant(0.0)).document(self.story.now)

    def ready(self, cluster):
        return True

    def metrics(self, wanted):
        return iter([b""])

    @property
    def incidents(self):
        return self

    def listed(self, cluster):
        return [report.line("main", 1, self.told)]

    def document(self, cluster, number, **_):
        return report.document("main", 1, self.told)

    def text(self, cluster, number, form, **_):
        return (report.svg if form == "svg" else report.markdown)("main", 1, self.told)

    def explained(self, *_):
        return None

    def explained_in_words(self, *_):
        return REASON


@pytest.mark.parametrize(
    "where",
    [
        "/",
        "/?cluster=main&incident=1",
        "/api/v1/clusters/main",
        "/api/v1/clusters/main/incidents",
        "/api/v1/clusters/main/incidents/1",
        "/api/v1/clusters/main/incidents/1?format=markdown",
        "/api/v1/clusters/main/incidents/1?format=svg",
        "/api/v1/clusters/main/incidents/1/explanation?format=text",
    ],
)
@pytest.mark.long
async def test_every_page_is_served_despite_invalid_utf8(where):
    async with TestClient(TestServer(application(Source(failover())))) as client:
        answer = await client.get(where)
        assert answer.status == 200
