"""Tests of the status page in a real browser, run by `make lab-long`.

pytest does not collect this file by default, because the browser is a 100 MB download.
"""

import os
from pathlib import Path

import pytest

from tests.lab.harness.clients.browser import browsing
from tests.lab.harness.clusters.keeper import kept
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.monitor import LISTEN_ADDRESS, LISTEN_PORT

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

URL = f"http://{LISTEN_ADDRESS}:{LISTEN_PORT}/"
TAB, ENTER = "\ue004", "\ue007"
PICTURES = Path(__file__).parents[3] / "docs"
UNNAMED = """
return [...document.querySelectorAll('a,button,summary,img,input,th')]
  .filter(one => !(one.textContent || one.alt || one.ariaLabel || '').trim())
  .map(one => one.outerHTML.slice(0, 80))
"""
CONTRAST = """
const parse = text => text.match(/[\\d.]+/g).map(Number);
const light = rgb => rgb.slice(0, 3).map(v => v / 255)
  .map(v => v <= 0.03928 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4)
  .reduce((sum, v, n) => sum + v * [0.2126, 0.7152, 0.0722][n], 0);
const behind = one => {
  for (; one; one = one.parentElement) {
    const paint = parse(getComputedStyle(one).backgroundColor);
    if (paint.length < 4 || paint[3] > 0) return paint;
  }
  return [255, 255, 255];
};
return [...document.querySelectorAll('body *')]
  .filter(one => [...one.childNodes].some(n => n.nodeType === 3 && n.data.trim())
    && one.offsetParent && !['SCRIPT', 'STYLE'].includes(one.tagName))
  .map(one => {
    const [a, b] = [light(parse(getComputedStyle(one).color)), light(behind(one))];
    return [(Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05), one.outerHTML.slice(0, 80)];
  }).filter(([ratio]) => ratio < 4.5)
"""
CROSSED_OUT = "return [...document.querySelectorAll('.lost .name')].map(one => one.textContent)"
CONNECTION = "return document.getElementById('link').textContent"
FOCUSED = "return document.activeElement.textContent"
OUTLINED = "return parseFloat(getComputedStyle(document.activeElement).outlineWidth) >= 2"
WIDER = "return document.documentElement.scrollWidth - document.documentElement.clientWidth"
REQUESTED = "return performance.getEntriesByType('resource').map(one => one.name)"
DRAWN = "return [...document.querySelectorAll('svg .name')].map(one => one.textContent)"
HEADING_LINES = """
const lines = part => Math.round(part.offsetHeight / parseFloat(getComputedStyle(part).lineHeight));
return lines(document.querySelector('h2')) + lines(document.querySelector('h2 + p'))
"""


def test_page_shows_keeper_short_header_and_only_the_current_incident(lab, tmp_path):
    cluster = kept(lab, dead_man=False)
    with browsing(lab.monitor) as browser:

        def wait_for(*texts):
            """Wait for the texts, check the layout, and leave screenshots for inspection."""
            cluster.wait_until(
                lambda: all(text in browser.words for text in texts), 90, f"it shows {texts}"
            )
            assert sorted(browser.run(DRAWN)) == ["keeper", "pg1", "pg2"]
            assert browser.run(HEADING_LINES) <= 2
            browser.as_a_telephone()
            assert browser.run(WIDER) <= 0
            for width in (360, 1280):
                browser.picture(tmp_path / f"{texts[0]} {width}.png", width, 1100)

        browser.open(URL)
        wait_for("All is well")
        cluster.pg1.kill9_postmaster()
        wait_for("pg2 took over", "Last incident")
        lab.monitor.failoverd("ack")
        wait_for("pg1 would take over", "All is well")
        if os.environ.get("FAILOVERD_PICTURES"):
            browser.picture(PICTURES / "status-page.png", 820, 604)
        lab.monitor.private_file("off", "#!/bin/sh\nexit 1\n", mode=0o700)  # Block the fence.
        lab.link_down(cluster.pg2)
        wait_for("Needs you", "Current incident")
        assert "took over" not in browser.words
        assert "Last incident" not in browser.words


def test_page_shows_failover_live(lab):
    cluster = QuickCluster.build(lab)
    with browsing(lab.monitor) as browser:
        browser.open(URL)
        cluster.wait_until(lambda: "pg1 is the primary" in browser.words, 15, "the page has loaded")
        cluster.wait_until(lambda: "live" in browser.words, 15, "the page listens")
        browser.run("window.neverLoadedAgain = true")
        browser.run("document.querySelector('#log').open = true")
        cluster.pg1.kill9_postmaster()
        cluster.wait_until(
            lambda: "pg1 crashed, pg2 took over" in browser.words, 30, "the page shows it"
        )
        cluster.wait_until(lambda: browser.run(CROSSED_OUT) == ["pg1"], 30, "pg1 is crossed out")
        cluster.wait_until(
            lambda: "pg2 is now the primary" in browser.words, 10, "the page's log shows it"
        )
        cluster.wait_until(
            lambda: "pg2 accepts writes" in browser.words, 15, "the page shows the incident"
        )
        assert browser.run("return window.neverLoadedAgain") is True
        # An expanded section stays expanded while the page updates.
        cluster.pg1.start()
        cluster.wait_until(lambda: browser.run(CROSSED_OUT) == [], 30, "pg1 is back on the page")
        assert browser.run("return document.querySelector('#log').open") is True
        cluster.daemon.stop()
        cluster.wait_until(
            lambda: "no answer" in browser.words or "lost" in browser.words,
            15,
            "the page shows the disconnection",
        )
        cluster.restart()
        cluster.wait_until(lambda: browser.run(CONNECTION) == "live", 30, "it is live again")


@pytest.mark.parametrize("dark", [False, True])
def test_page_is_accessible_on_phone_with_keyboard_and_screen_reader(lab, dark):
    cluster = QuickCluster.build(lab)
    with browsing(lab.monitor, dark=dark) as browser:
        browser.as_a_telephone()
        browser.open(URL)
        cluster.wait_until(lambda: "pg1 is the primary" in browser.words, 15, "the page has loaded")
        assert browser.run("return window.innerWidth") == 360
        assert browser.run(WIDER) <= 0
        assert browser.run(UNNAMED) == []
        assert browser.run(CONTRAST) == []
        assert browser.run("return document.documentElement.lang") == "en"
        assert browser.run("return document.querySelectorAll('main h1, h1').length") == 1
        assert browser.run("return matchMedia('(prefers-color-scheme: dark)').matches") is dark
        browser.press(TAB)
        assert browser.run(FOCUSED) == "Skip to the clusters"
        assert all(URL.rstrip("/") in url for url in browser.run(REQUESTED))


def test_page_refreshes_and_works_by_keyboard_without_javascript(lab):
    cluster = QuickCluster.build(lab)
    with browsing(lab.monitor, dark=True) as browser:
        browser.without_javascript()
        browser.open(URL)
        cluster.wait_until(lambda: "pg1 is the primary" in browser.words, 15, "the page has loaded")
        assert "live" not in browser.words.split("main")[0]
        cluster.pg1.kill9_postmaster()
        cluster.wait_until_failed_over()
        cluster.wait_until(
            lambda: "pg2 accepts writes" in browser.words, 30, "the page has refreshed"
        )
        # Use only the keyboard: skip the header, move to the incident and open it.
        browser.open(URL)
        browser.press(TAB)
        assert browser.run(FOCUSED) == "Skip to the clusters"
        browser.press(ENTER)
        assert browser.run("return location.hash") == "#main"
        browser.press(TAB)
        assert "Full report" in browser.run(FOCUSED)
        assert browser.run(OUTLINED) is True
        browser.press(ENTER)
        cluster.wait_until(lambda: "What to do next" in browser.words, 15, "the report is there")
        assert "pg_promote" not in browser.words
        for _ in range(4):
            browser.press(TAB)
        assert browser.run(FOCUSED) == "Evidence and commands"
        browser.press(ENTER)
        assert "pg_promote" in browser.words
