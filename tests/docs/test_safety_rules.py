"""Each guarantee and each clause of a safety rule links to an invariant or test that exists."""

import re
from string import ascii_lowercase

import pytest

from tests.support.written import ROOT

DESIGN = (ROOT / "docs" / "design.md").read_text()
RULES = DESIGN.partition("## Safety rules\n")[2].partition("\n## ")[0]
GUARANTEES = (ROOT / "docs" / "guarantees.md").read_text()
PROMISES, _, EXCEPTIONS = GUARANTEES.partition("\n## Exceptions ")
CLAUSE = re.compile(r"^- (\S+)\. (.*(?:\n  .*)*)", re.MULTILINE)
CHECK = re.compile(r"\[(test|invariant)\]\(\.\./(tests/[\w/]+\.py)#(\w+)\),?")
PLACES = {
    "test": r".*/test_\w+\.py#test_",
    "invariant": r"tests/(sim/(invariants|ending)|explore)/",
}


def exists(kind, file, function):
    path = ROOT / file
    is_check = re.match(PLACES[kind], f"{file}#{function}")
    return is_check and path.exists() and f"def {function}(" in path.read_text()


def is_checked(clause):
    checks = CHECK.findall(clause)
    return bool(checks) and all(exists(*check) for check in checks)


def test_every_clause_names_an_existing_check():
    assert [label for label, clause in CLAUSE.findall(RULES) if not is_checked(clause)] == []


def test_every_guarantee_names_an_existing_check_and_its_exceptions():
    _, *promises = PROMISES.split("\n### ")
    assert promises
    for promise in promises:
        assert is_checked(promise), promise
        assert "[exceptions](#" in promise, promise


def test_every_exception_has_a_situation_a_consequence_and_a_prevention():
    header = ["situation", "consequence", "prevention"]
    rows = [row.split(" | ") for row in re.findall(r"^\| (.*) \|$", EXCEPTIONS, re.MULTILINE)]
    exceptions = [row for row in rows if row != header]
    assert exceptions
    for cells in exceptions:
        assert len(cells) == len(header), cells
        assert all(cell.endswith(".") for cell in cells), cells


@pytest.mark.parametrize(
    "link",
    [
        "",
        "[test](../tests/docs/test_gone.py#test_gone)",
        "[test](../tests/docs/test_pages.py#test_gone)",
        "[test](../tests/docs/test_pages.py#anchors)",
    ],
)
def test_clause_without_a_real_check_is_found(link):
    assert not is_checked(f"A claim. {link}")


def test_every_rule_consists_of_lettered_clauses():
    _, *paragraphs = RULES.strip().split("\n\n")
    assert len(paragraphs) >= 2 * 30
    for number, (title, body) in enumerate(zip(paragraphs[::2], paragraphs[1::2], strict=True), 1):
        labels = [label for label, _ in CLAUSE.findall(body)]
        assert title.startswith(f"**{number}. ")
        assert labels == [f"{number}{letter}" for letter in ascii_lowercase[: len(labels)]]
        assert CLAUSE.sub("", body).strip() == ""


def test_rules_can_be_read_in_ten_minutes():
    words = {label: len(CHECK.sub("", clause).split()) for label, clause in CLAUSE.findall(RULES)}
    assert [label for label, count in words.items() if count > 30] == []
    assert sum(words.values()) <= 3000  # at 300 words a minute
