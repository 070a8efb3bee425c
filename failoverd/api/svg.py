"""The elements that the status page's drawings share. They are sized for a phone screen."""

from collections.abc import Sequence
from html import escape

WIDTH = 320


def svg(label: str, height: int, parts: Sequence[str]) -> str:
    return (
        f'<svg role="img" aria-label="{escape(label)}" viewBox="0 0 {WIDTH} {height}">'
        f"{''.join(parts)}</svg>"
    )


def svg_text(kind: str, x: float, y: int, text: str, room: float = WIDTH) -> str:
    """Draw text, shortened in the middle if it does not fit. The table shows it in full."""
    half = int(room / (9 if kind == "name" else 7)) // 2
    shown = text if len(text) <= 2 * half else f"{text[:half]}…{text[1 - half :]}"
    return f'<text class="{kind}" x="{x:.0f}" y="{y}">{escape(shown)}</text>'
