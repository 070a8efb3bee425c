"""Quoting for the shell and for Markdown preserves the text.

Quoting for PostgreSQL is tested in tests/cluster/test_text.py.
"""

import shlex
import subprocess
from xml.etree import ElementTree as ET

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from markdown_it import MarkdownIt

from failoverd.text import markdown, shell_word, visible

UNICODE = st.characters(exclude_characters="\0", exclude_categories=["Cs"])
"""Characters that UTF-8 can encode and that a program argument can contain."""
AWKWARD = st.text(st.sampled_from("ab1 \\`*_~<>[](){}!&;:#'\"$/-"), max_size=12)


@settings(max_examples=50, deadline=None, derandomize=True)
@given(st.lists(st.text(UNICODE), min_size=5, max_size=20))
@example(["o'brien", "$HOME", "it's $HOME", 'say "it"', "a!b 'c'", "\\", "'\\", "*", ""])
@pytest.mark.long
def test_shell_word_is_read_back_as_one_unchanged_word(texts):
    process = subprocess.run(
        ["sh", "-c", f"printf '%s\\0' {' '.join(map(shell_word, texts))}"],
        capture_output=True, check=True,
    )  # fmt: skip
    assert process.stdout.decode().split("\0")[:-1] == texts


def test_shell_word_uses_readable_quoting():
    assert shell_word("select pg_reload_conf()") == "'select pg_reload_conf()'"
    assert shell_word("alter system set x = 'y'") == "\"alter system set x = 'y'\""
    assert shlex.split(shell_word('it\'s "$HOME"')) == ['it\'s "$HOME"']


@settings(max_examples=200, deadline=None, derandomize=True)
@given(AWKWARD | st.text(UNICODE, max_size=20))
@example("user <app> of __x__ `y` &lt; [a](b) ![c](d) <http://x>")
@pytest.mark.long
def test_markdown_renders_as_original_text(text):
    plain = " ".join(visible(text).split())
    (inline,) = MarkdownIt("commonmark").enable("strikethrough").parseInline(markdown(plain))
    assert {token.type for token in inline.children} <= {"text"}
    assert "".join(token.content for token in inline.children) == plain


def test_markdown_does_not_escape_ordinary_messages():
    message = "blocked (no_fence_proof): pg1 -> pg2, 5 * 3 < 20 & [1], failoverd_frozen_7"
    assert markdown(message) == message


@settings(deadline=None, derandomize=True)
@given(st.text(st.characters(codec=None)))
@example("\x1b[31mred\x07 \x00 \ud83d \ufffe \x85 \u202egnp")
def test_visible_text_is_safe_for_utf8_terminals_and_xml(text):
    shown = visible(text)
    assert visible(shown) == shown
    assert "\x1b" not in shown.encode().decode()
    ET.fromstring(f"<x>{shown.replace('&', '').replace('<', '')}</x>")


def test_undecodable_byte_is_shown_as_hex_escape():
    typed = b"Stecker gezogen, Gru\xdf".decode(errors="surrogateescape")
    assert visible(typed) == r"Stecker gezogen, Gru\xdf"
    assert visible("größer\tals\r\n日本") == "größer\tals\n日本"
