"""The documentation matches the code: commands, keys, links and tested conditions."""

import re
from pathlib import Path

import pytest

from failoverd.api.commands import COMMANDS
from failoverd.cli.main import cli
from failoverd.config.load import schema
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.versions import NEWEST_MAJOR, OLDEST_MAJOR
from failoverd.core.state.jobs import Job
from failoverd.core.state.states import BlockReason, StateName
from failoverd.daemon.notifications.notices import NoticeKind
from failoverd.observability.node_table import job_state
from tests.docs import configuration_page
from tests.docs.pages import PAGES
from tests.lab.detection.catalog import CONDITIONS

ROOT = Path(__file__).parents[2]
SOURCES = sorted((ROOT / "failoverd").rglob("*.py"))


@pytest.mark.parametrize("page", sorted(PAGES))
def test_generated_page_is_up_to_date(page):
    assert (ROOT / "docs" / page).read_text() == PAGES[page](), "run: make docs"


def conditions_tried():
    """Yield each documented condition, its diagnosis, and whether it caused a failover."""
    text = (ROOT / "tests" / "lab" / "detection" / "tried.md").read_text()
    tables = text.partition("failed over, and")
    for table, fails_over in ((tables[0], False), (tables[2], True)):
        for diagnosis, conditions in re.findall(r"^\| `(\w+)` \| (.+) \|$", table, re.MULTILINE):
            for item in conditions.split("<br>"):
                yield re.split(r" \(|: \d", item)[0], diagnosis, fails_over


def test_documented_conditions_are_all_tested():
    tried = {(item.name, item.diagnosis, item.fails_over) for item in CONDITIONS}
    documented = list(conditions_tried())
    assert [item for item in documented if item not in tried] == []
    assert len(documented) >= 30
    assert sum(not fails_over for *_, fails_over in documented) >= 20


DOCUMENTATION = (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")))
LINK = re.compile(r"\]\(([^)#]*)(?:#([^)]*))?\)")


def anchors(page):
    """Yield the anchors that GitHub generates from the page's headings, and the explicit ones."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    for heading in re.findall(r"^#+ (.+)$", text, re.MULTILINE):
        yield re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
    yield from re.findall(r'<a id="([\w-]+)">', text)


def is_broken(page, target, anchor):
    if "://" in target:
        return False
    linked = page.parent / target if target else page
    if linked.suffix == ".py" and anchor:
        return not linked.exists() or f"def {anchor}(" not in linked.read_text()
    return not linked.exists() or bool(anchor and anchor not in anchors(linked))


def test_links_point_at_existing_pages_and_sections():
    broken = [
        f"{page.name} -> {target}#{anchor}"
        for page in DOCUMENTATION
        for target, anchor in LINK.findall(page.read_text())
        if is_broken(page, target, anchor)
    ]
    assert broken == []


def test_documented_modules_exist():
    named = {
        module
        for page in DOCUMENTATION
        for module in re.findall(r"`([\w/]+\.(?:py|sh))`", page.read_text())
    }
    assert "core/transitions.py" in named
    assert [item for item in named if not (ROOT / "failoverd" / item).exists()] == []


def test_alerts_and_messages_point_at_existing_sections():
    rules = (ROOT / "deploy/prometheus/failoverd.rules.yml").read_text()
    alerts = re.findall(r"alert: (\w+)", rules)
    assert [a for a in alerts if f"runbook_url: docs/recovery.md#{a.lower()}\n" not in rules] == []
    shown = [*SOURCES, *(ROOT / "failoverd").rglob("*.sh"), ROOT / "config.yaml"]
    shown += [file for file in (ROOT / "deploy").rglob("*") if file.is_file()]
    broken = [
        f"{file.relative_to(ROOT)}: {target}#{anchor}"
        for file in shown
        for target, anchor in re.findall(r"(docs/[\w/-]+\.md)#?([\w-]*)", file.read_text())
        if is_broken(ROOT / "README.md", target, anchor)
    ]
    assert broken == []


def test_every_diagnosis_has_advice_and_a_tested_condition():
    """A diagnosis that is missing from the table was never produced on a real server."""
    advice = (ROOT / "docs" / "recovery.md").read_text().partition("### FailoverdPrimarySuspect")[2]
    documented = set(re.findall(r"`(\w+)`", advice.partition("\n### ")[0]))
    assert {str(d) for d in Diagnosis} - documented == {"healthy"}
    assert {str(d) for d in Diagnosis} - {
        diagnosis for _, diagnosis, _ in conditions_tried()
    } == set()


def test_every_block_reason_and_node_job_has_advice():
    text = (ROOT / "docs" / "recovery.md").read_text()
    rows = " ".join(re.findall(r"^\| `.*", text, re.MULTILINE))
    shown = {job_state(job) for job in Job}
    assert [item for item in (*BlockReason, *Job, *shown) if f"`{item}`" not in rows] == []


def test_every_state_is_documented():
    section = (ROOT / "docs" / "design.md").read_text().partition("## States\n")[2]
    assert set(StateName) <= set(re.findall(r"\w+", section.partition("\n## ")[0]))


def test_every_configuration_section_is_documented():
    sections = {name for name, item in schema()["$defs"].items() if item.get("properties")}
    assert sections == set(configuration_page.ORDER)


def commands_named(text):
    """Return the words of each failoverd command in code blocks and inline code."""
    blocks = "\n".join(re.findall(r"^```sh[^\n]*\n(.*?)^```", text, re.MULTILINE | re.DOTALL))
    commands = re.findall(r"^failoverd ([^#|\n]+)", blocks, re.MULTILINE)
    commands += re.findall(r"`failoverd ([a-z][^`]+)`", text)
    return [re.sub(r"^-c \S+ ", "", item).split() for item in commands]


def test_documented_commands_and_options_exist():
    for page in (*DOCUMENTATION, ROOT / "CHANGELOG.md"):
        for name, *words in commands_named(page.read_text()):
            assert name in cli.commands, f"{page.name}: failoverd {name}"
            options = {option for item in cli.commands[name].params for option in item.opts}
            assert {word for word in words if word.startswith("--")} <= options, (
                f"{page.name}: {name}"
            )


@pytest.mark.parametrize(
    ("page", "words"), [("http-api.md", COMMANDS), ("monitoring.md", NoticeKind)]
)
def test_api_commands_and_notification_kinds_are_documented(page, words):
    text = (ROOT / "docs" / page).read_text()
    assert [word for word in words if f"`{word}`" not in text] == []


def test_documented_configuration_keys_exist():
    whole = schema()["$defs"]
    sections = {**whole["Cluster"]["properties"], "daemon": {"$ref": "#/$defs/Daemon"}}
    keys = {
        name: whole[item["$ref"].rpartition("/")[2]]["properties"]
        for name, item in sections.items()
        if "$ref" in item and "properties" in whole[item["$ref"].rpartition("/")[2]]
    }
    named = {
        (section, key)
        for page in (*DOCUMENTATION, ROOT / "CHANGELOG.md")
        for section, key in re.findall(r"`(\w+)\.(\w+)[`:.]", page.read_text())
        if section in keys
    }
    assert ("failover", "max_data_loss") in named
    assert [item for item in named if item[1] not in keys[item[0]]] == []


def test_links_in_the_changelog_work():
    changelog = ROOT / "CHANGELOG.md"
    assert [
        link for link in LINK.findall(changelog.read_text()) if is_broken(changelog, *link)
    ] == []


@pytest.mark.parametrize("page", ["README.md", "docs/systems.md"])
def test_documented_range_of_postgresql_versions_is_the_supported_one(page):
    ranges = re.findall(r"PostgreSQL\s+(\d+)\s+to\s+(\d+)", (ROOT / page).read_text())
    assert set(ranges) == {(str(OLDEST_MAJOR), str(NEWEST_MAJOR))}
