"""Extract the commands in README.md and docs/ that tests run.

An HTML comment on the line above a block selects the test, so that readers do not see it:

- `<!-- run -->`: the block is self-contained; tests/docs/test_commands_of_the_pages.py runs it.
- `<!-- lab -->`: tests/lab/install/test_newcomer.py runs it.
- `<!-- run by FILE -->`: that file runs it on real servers.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
README = ROOT / "README.md"
PAGES = (README, *sorted((ROOT / "docs").rglob("*.md")))
FENCED = re.compile(r"^<!-- (\w+)(?: (\w+))? -->\n```sh\n(.*?)^```", re.MULTILINE | re.DOTALL)

BY = re.compile(r"^<!-- run by (\S+) -->\n```\w+\n(.*?)^```", re.MULTILINE | re.DOTALL)
UNMARKED = re.compile(r"(?<!-->\n)^```sh\n(.*?)^```", re.MULTILINE | re.DOTALL)
LAB_VERSION = "15"
"""What a test enters for `VERSION`, which the pages write instead of PostgreSQL's major version."""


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
    return tuple(_with_any_numbers(part) for part in parts if part)


def _with_any_numbers(pattern: str) -> str:
    """Let each number and LSN match any other. A range also matches a single number."""
    number = r"[\d.]+"
    pattern = re.sub(r"(?<![\w.])\d+(\\\.\d+)?", lambda _: number, pattern)
    pattern = pattern.replace(f"{number}/{number}", r"\w+/\w+")
    return pattern.replace(rf"{number}\ to\ {number}", f"{number}( to {number})?")


def blocks(mark: str) -> Iterator[Block]:
    """Yield the blocks with this mark, in page order."""
    for page in PAGES:
        text = page.read_text()
        for match in FENCED.finditer(text):
            if match[1] == mark:
                line = text[: match.start()].count("\n") + 1
                where = f"{page.name}:{line}"
                commands = _with_version(match[3])
                yield Block(where, mark, match[2] or "", commands, _shown(text[match.end() :]))


def _with_version(text: str) -> str:
    return re.sub(r"\bVERSION\b", LAB_VERSION, text)


def block(page: str, words: str, by: str, **instead: str) -> str:
    """Return the only block in docs/`page` that contains `words` and is run by the file `by`.

    `instead` maps the block's placeholders to their values on the test hosts.
    """
    (text,) = (
        _with_version(match[2])
        for match in BY.finditer((ROOT / "docs" / page).read_text())
        if words in match[2] and (ROOT / match[1]) == Path(by)
    )
    for placeholder, value in instead.items():
        assert placeholder in text, f"no {placeholder} in {page}: {text}"
        text = text.replace(placeholder, value)
    return text
