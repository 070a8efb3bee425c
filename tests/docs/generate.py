"""Writes the generated pages. Run by `make docs`."""

from pathlib import Path

from tests.docs.pages import PAGES

DOCS = Path(__file__).parents[2] / "docs"


def write() -> None:
    for name, page in PAGES.items():
        (DOCS / name).write_text(page())


if __name__ == "__main__":
    write()
