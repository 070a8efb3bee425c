"""What the pages say is there: commands, links, sections, conditions that were tried."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from failoverd.api.commands import COMMANDS
from failoverd.cli.main import cli
from failoverd.config.load import schema
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.state.jobs import Job
from failoverd.core.state.states import BlockReason
from failoverd.daemon.notifications import NoticeKind
from failoverd.observability.headline import node_state
from tests.docs import configuration_page
from tests.docs.pages import PAGES
from tests.lab.detection.catalog import CONDITIONS

ROOT = Path(__file__).parents[2]
SOURCES = sorted((ROOT / "failoverd").rglob("*.py"))


@pytest.mark.parametrize("page", sorted(PAGES))
def test_a_page_that_is_made_from_the_source_is_up_to_date(page):
    assert (ROOT / "docs" / page).read_text() == PAGES[page](), "run: make docs"


def conditions_tried():
    """What the page says was tried, its diagnosis, and whether it failed over."""
    text = (ROOT / "tests" / "lab" / "detection" / "tried.md").read_text()
    tables = text.partition("failed over, and")
    for table, fails_over in ((tables[0], False), (tables[2], True)):
        for diagnosis, told in re.findall(r"^\| `(\w+)` \| (.+) \|$", table, re.MULTILINE):
            for one in told.split("<br>"):
                yield re.split(r" \(|: \d", one)[0], diagnosis, fails_over


def test_the_table_of_conditions_holds_only_what_is_tried_and_holds_enough():
    tried = {(one.name, one.diagnosis, one.fails_over) for one in CONDITIONS}
    told = list(conditions_tried())
    assert [one for one in told if one not in tried] == []
    assert len(told) >= 30
    assert sum(not fails_over for *_, fails_over in told) >= 20


DOCUMENTATION = (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")))
LINK = re.compile(r"\]\(([^)#]*)(?:#([^)]*))?\)")


def anchors(page):
    """As GitHub makes them of headings."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    for heading in re.findall(r"^#+ (.+)$", text, re.MULTILINE):
        yield re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def leads_nowhere(page, target, anchor):
    if "://" in target:
        return False
    there = page.parent / target if target else page
    return not there.exists() or bool(anchor and anchor not in anchors(there))


def test_links_lead_to_pages_and_sections_that_exist():
    lost = [
        f"{page.name} -> {target}#{anchor}"
        for page in DOCUMENTATION
        for target, anchor in LINK.findall(page.read_text())
        if leads_nowhere(page, target, anchor)
    ]
    assert lost == []


def test_modules_that_the_pages_name_exist():
    named = {
        module
        for page in DOCUMENTATION
        for module in re.findall(r"`([\w/]+\.(?:py|sh))`", page.read_text())
    }
    assert "core/transitions.py" in named
    assert [one for one in named if not (ROOT / "failoverd" / one).exists()] == []


def test_every_alert_and_every_message_leads_to_a_section_that_exists():
    """Those of earlier versions, too: the old pages stay, and lead on."""
    rules = (ROOT / "deploy/prometheus/failoverd.rules.yml").read_text()
    alerts = re.findall(r"alert: (\w+)", rules)
    assert [a for a in alerts if f"runbook_url: docs/recovery.md#{a.lower()}\n" not in rules] == []
    assert [a for a in alerts if not (ROOT / f"docs/runbooks/{a}.md").exists()] == []
    shown = [*SOURCES, *(ROOT / "failoverd").rglob("*.sh"), ROOT / "config.yaml"]
    shown += [file for file in (ROOT / "deploy").rglob("*") if file.is_file()]
    lost = [
        f"{file.relative_to(ROOT)}: {target}#{anchor}"
        for file in shown
        for target, anchor in re.findall(r"(docs/[\w/-]+\.md)#?([\w-]*)", file.read_text())
        if leads_nowhere(ROOT / "README.md", target, anchor)
    ]
    assert lost == []


def test_what_to_do_about_each_diagnosis_and_what_it_was_tried_on_is_written():
    """A diagnosis without a row of the table was never reached on a real server."""
    advice = (ROOT / "docs" / "recovery.md").read_text().partition("### FailoverdPrimarySuspect")[2]
    first_column = re.findall(r"^\| (`[^|]*) \|", advice.partition("\n### ")[0], re.MULTILINE)
    told = set(re.findall(r"`(\w+)`", " ".join(first_column)))
    assert {str(d) for d in Diagnosis} - told == {"healthy"}
    assert {str(d) for d in Diagnosis} - {
        diagnosis for _, diagnosis, _ in conditions_tried()
    } == set()


def test_what_to_do_is_written_for_each_reason_to_be_blocked_and_each_job_of_a_node():
    text = (ROOT / "docs" / "recovery.md").read_text()
    rows = " ".join(re.findall(r"^\| `.*", text, re.MULTILINE))
    shown = {node_state({"job": job}) for job in Job}
    assert [one for one in (*BlockReason, *Job, *shown) if f"`{one}`" not in rows] == []


def test_every_section_of_the_configuration_is_on_its_page():
    sections = {name for name, one in schema()["$defs"].items() if one.get("properties")}
    assert sections == set(configuration_page.ORDER)


def commands_named(text):
    """In blocks of commands and within sentences, each as its words."""
    blocks = "\n".join(re.findall(r"^```sh[^\n]*\n(.*?)^```", text, re.MULTILINE | re.DOTALL))
    said = re.findall(r"^failoverd ([^#|\n]+)", blocks, re.MULTILINE)
    said += re.findall(r"`failoverd ([a-z][^`]+)`", text)
    return [re.sub(r"^-c \S+ ", "", one).split() for one in said]


def test_the_documentation_names_only_commands_and_options_that_exist():
    for page in (*DOCUMENTATION, ROOT / "CHANGELOG.md"):
        for name, *words in commands_named(page.read_text()):
            assert name in cli.commands, f"{page.name}: failoverd {name}"
            known = {option for one in cli.commands[name].params for option in one.opts}
            assert {word for word in words if word.startswith("--")} <= known, (
                f"{page.name}: {name}"
            )


@pytest.mark.parametrize(
    ("page", "words"), [("http-api.md", COMMANDS), ("monitoring.md", NoticeKind)]
)
def test_what_a_program_may_send_or_get_is_on_its_page(page, words):
    text = (ROOT / "docs" / page).read_text()
    assert [word for word in words if f"`{word}`" not in text] == []


def test_the_documentation_names_only_keys_of_the_configuration_that_exist():
    whole = schema()["$defs"]
    sections = {**whole["Cluster"]["properties"], "daemon": {"$ref": "#/$defs/Daemon"}}
    keys = {
        name: whole[one["$ref"].rpartition("/")[2]]["properties"]
        for name, one in sections.items()
        if "$ref" in one and "properties" in whole[one["$ref"].rpartition("/")[2]]
    }
    named = {
        (section, key)
        for page in (*DOCUMENTATION, ROOT / "CHANGELOG.md")
        for section, key in re.findall(r"`(\w+)\.(\w+)[`:.]", page.read_text())
        if section in keys
    }
    assert ("failover", "max_data_loss") in named
    assert [one for one in named if one[1] not in keys[one[0]]] == []
