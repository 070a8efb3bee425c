"""The pages that lead to production are short, and define the few terms that they use."""

import re

import pytest

from tests.docs.vocabulary import (
    FAMILIAR,
    NOT_COUNTED,
    OPERATOR_TERMS,
    first_uses,
    glossary_terms,
    visible_text,
    word_count,
)
from tests.support.written import README, ROOT

NAMES = ("how-it-works", "install", "guarantees", "before-production")
PAGES = (README, *(ROOT / "docs" / f"{name}.md" for name in NAMES))
"""The way to production, in reading order."""
TEXT = "\n".join(map(visible_text, PAGES))
TERMS = glossary_terms() - FAMILIAR


def test_way_to_production_has_under_4000_words():
    assert word_count(TEXT) < 4000


def test_readme_has_under_900_words():
    assert len(README.read_text().split()) < 900


def test_way_to_production_uses_at_most_twelve_terms_of_our_own():
    assert first_uses(TEXT, TERMS).keys() - NOT_COUNTED.keys() == OPERATOR_TERMS
    assert len(OPERATOR_TERMS) <= 12


def test_every_term_is_defined_at_its_first_use():
    assert [term for term, is_defined in first_uses(TEXT, TERMS).items() if not is_defined] == []


def test_every_definition_is_of_a_term_in_the_glossary():
    defined = re.findall(r"(?<![\w*])\*\w[\w\s-]*\*(?!\*)", TEXT)
    assert len(defined) >= len(OPERATOR_TERMS)
    assert [words for words in defined if not first_uses(words, TERMS)] == []


def test_comments_only_mark_command_blocks():
    comments = re.findall(r"<!--(.*?)-->", "".join(page.read_text() for page in PAGES), re.DOTALL)
    assert [text for text in comments if not re.fullmatch(r" (lab( \w+)?|run by \S+) ", text)] == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("The *guard* stays. Guards are files.", {"guard": True}),
        ("It is guarded. The *guard* stays.", {"guard": False}),
        ("A **witness** vouched for it.", {"witness": False, "vouches": False}),
        ("The frozen standby is salvaging.", {"freeze": False, "salvage": False}),
        ("The write\ncheck says `half_hung`.", {"write check": False, "`half_hung`": False}),
        ("Its `epoch` is 3.", {"epoch": False}),
        ("```\nThe watcher stopped.\n```", {"watcher": False}),
        ("A virtual machine holds a safeguard. Run `failoverd drill`.", {}),
    ],
)  # fmt: skip
def test_terms_and_missing_definitions_are_found(text, expected):
    assert first_uses(text, TERMS) == expected


def test_labels_of_a_drawing_count_as_text(tmp_path):
    (tmp_path / "a.svg").write_text('<svg><text x="1">the watcher</text></svg>')
    (tmp_path / "a.md").write_text("<!-- lab -->\n| ![Two hosts](a.svg) | [a link](guard.md) |")
    text = visible_text(tmp_path / "a.md")
    assert (word_count(text), first_uses(text, TERMS)) == (6, {"watcher": False})
