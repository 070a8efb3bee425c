"""Extract the commands in README.md and docs/ that tests run.

A block's info string selects the test. `sh run` is self-contained and is run by
tests/docs/test_commands_of_the_pages.py. `sh lab` is run by tests/lab/install/test_newcomer.py. `sh
run by FILE` is run by that file, on real servers.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
README = ROOT / "README.md"
PAGES = (README, *sorted((ROOT / "docs").rglob("*.md")))
FENCED = re.compile(r"^```sh (\w+)(?: (\w+))?\n(.*?)^```", re.MULTILINE | re.DOTALL)

BY = re.compile(r"^```\w+ run by (\S+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
UNMARKED = re.compile(r"^```sh\n(.*?)^```", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Block:
    where: str
    """The page and line number."""
    mark: str
    """`run` for a self-contained block, or `lab` for one that test_newcomer.py runs in order."""
    how: str
    """The host or mode of a lab block. If empty, it runs to completion on the monitoring host."""
    text: str
    shown: tuple[str, ...]
    """Patterns for the output lines that the page shows. Numbers match any value."""


def _shown(rest: str) -> tuple[str, ...]:
    """Return patterns for the next block if it is unmarked. `...` marks omitted text."""
    _, fence, following = rest.partition("\n```")
    if not fence or not following.startswith("\n"):
        return ()
    lines = following.partition("\n```")[0].splitlines()
    parts = [re.escape(" ".join(line.removesuffix("...").split())) for line in lines]
    return tuple(re.sub(r"(?<![\w.])\d+(\\\.\d+)?", r"[\\d.]+", part) for part in parts if part)


def blocks(mark: str) -> Iterator[Block]:
    """Yield the blocks with this mark, in page order."""
    for page in PAGES:
        text = page.read_text()
        for match in FENCED.finditer(text):
            if match[1] == mark:
                line = text[: match.start()].count("\n") + 1
                where = f"{page.name}:{line}"
                yield Block(where, mark, match[2] or "", match[3], _shown(text[match.end() :]))


def block(page: str, words: str, by: str, **instead: str) -> str:
    """Return the only block in docs/`page` that contains `words` and is run by the file `by`.

    `instead` maps the block's placeholders to their values on the test hosts.
    """
    (text,) = (
        match[2]
        for match in BY.finditer((ROOT / "docs" / page).read_text())
        if words in match[2] and (ROOT / match[1]) == Path(by)
    )
    for placeholder, value in instead.items():
        assert placeholder in text, f"no {placeholder} in {page}: {text}"
        text = text.replace(placeholder, value)
    return text
