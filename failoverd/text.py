"""Formats values for people, and escapes untrusted text for terminals, shells, SQL and Markdown.

Names, paths, reasons and program output may contain any character. Use `html.escape` for HTML and
SVG, and failoverd.effects.conninfo for libpq connection strings.
"""

import re
import shlex
from collections.abc import Iterable, Sequence

_UNITS = {"TB": 1 << 40, "GB": 1 << 30, "MB": 1 << 20, "kB": 1 << 10}


def size(count: float) -> str:
    """Format a byte count with PostgreSQL's units, such as `1.8 kB` or `16 MB`."""
    for unit, bytes_ in _UNITS.items():
        if count >= bytes_:
            return f"{_short(count / bytes_)} {unit}"
    return f"{count:.0f} bytes"


def typed_size(count: int) -> str:
    """Format a byte count exactly, in the syntax of options and the configuration (`16MB`)."""
    for unit, bytes_ in _UNITS.items():
        if count and count % bytes_ == 0:
            return f"{count // bytes_}{unit}"
    return f"{count}B" if count else "0"


def span(seconds: float) -> str:
    """Format a duration approximately, such as `0.4 s`, `3 min` or `5 days`."""
    for unit, size_s in (("days", 86400.0), ("h", 3600.0), ("min", 60.0)):
        if seconds >= 2 * size_s:
            return f"{seconds / size_s:.0f} {unit}"
    return f"{_short(seconds)} s"


def _short(number: float) -> str:
    """Format a number with one decimal below 10, and as a whole number otherwise."""
    return f"{number:.1f}".removesuffix(".0") if number < 9.95 else f"{number:.0f}"


def listed(names: Iterable[str], none: str = "nobody") -> str:
    """Join names as in `pg1, pg2 and pg3`, or return `none` if there are no names."""
    *first, last = list(names) or [none]
    return f"{', '.join(first)} and {last}" if first else last


def they(names: Sequence[str], does: str, do: str) -> str:
    """Join names and append the matching verb form: `pg1 is`, `pg1 and pg2 are`."""
    return f"{listed(names)} {does if len(names) == 1 else do}"


def progress_suffix(done_bytes: int, total_bytes: int) -> str:
    """Return the amounts that end a sentence about a copy: ` (1 GB of 5 GB)`."""
    return f" ({size(done_bytes)} of {size(total_bytes)})"


def capital(text: str) -> str:
    """Capitalize the first letter. Do not use it on text that begins with a node name."""
    return text[:1].upper() + text[1:]


def as_sentence(text: str) -> str:
    """Append a period, unless the text is empty or already ends a sentence.

    Do not use it on advice, or on any other text that may end with a command to paste.
    """
    return text if not text or text.endswith((".", "?")) else f"{text}."


def visible(text: str) -> str:
    r"""Replace unprintable characters and non-UTF-8 bytes with escapes such as `\x1b`.

    Control characters could manipulate a terminal and are invalid in XML. Newlines and tabs are
    kept.
    """
    return _UNPRINTABLE.sub(_escape, text.replace("\r\n", "\n"))


_UNPRINTABLE = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff]"
)


def _escape(match: re.Match[str]) -> str:
    code = ord(match[0])
    if 0xDC80 <= code <= 0xDCFF:  # an undecodable byte, as stored by `surrogateescape`
        code -= 0xDC00
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"


def on_one_line(text: str) -> str:
    return " ".join(visible(text).split())


def shortened(text: str, most: int) -> str:
    """Shorten long text by replacing its middle with `[...]`.

    The `most` parameter is the maximum number of characters to keep. Both ends are kept, because an
    error message may be at either end.
    """
    if len(text) <= most:
        return text
    half = most // 2
    return f"{text[:half]}\n[...]\n{text[-half:]}"


def shell_word(text: str) -> str:
    """Quote text as one POSIX shell word, using double quotes if that is more readable."""
    if "'" in text and not _SPECIAL_IN_DOUBLE_QUOTES.search(text):
        return f'"{text}"'
    return shlex.quote(text)


_SPECIAL_IN_DOUBLE_QUOTES = re.compile(r'["$`\\!]')


def sql_identifier(name: str) -> str:
    """Quote an SQL identifier (PostgreSQL documentation, "Identifiers and Key Words")."""
    return '"' + name.replace('"', '""') + '"'


def sql_literal(text: str) -> str:
    """Quote an SQL string like quote_literal(), regardless of standard_conforming_strings."""
    quoted = "'" + text.replace("'", "''") + "'"
    return "E" + quoted.replace("\\", "\\\\") if "\\" in text else quoted


def hba_rule(database: str, user: str, address: str, *, replication: bool = False) -> str:
    """Return a pg_hba.conf line that admits a user from one address.

    Names are quoted, because an unquoted `all` would match everything. Source: PostgreSQL
    documentation, "The pg_hba.conf File".
    """
    databases = ("replication," if replication else "") + sql_identifier(database)
    width = 128 if ":" in address else 32
    return f"host {databases} {sql_identifier(user)} {address}/{width} scram-sha-256"


def markdown(text: str) -> str:
    """Escape inline text so that Markdown renders no tag, code, emphasis or link from it.

    Text that is already safe, such as `no_fence_proof`, is left unchanged.
    """
    return _MARKDOWN.sub(r"\\\g<0>", text)


_MARKDOWN = re.compile(
    r"""
    \\(?=[!-/:-@\[-`{-~])       # a backslash that would escape the next character
    | `
    | <(?=[A-Za-z/!?])          # a tag, or an autolink
    | &(?=\#?\w+;)              # an entity
    | \*(?=\S) | (?<=\S)\*      # emphasis; underscores inside a word are safe
    | (?<![^\W_])_ | _(?![^\W_])
    | ~(?=~) | (?<=~)~
    | \[(?=[^\]]*\][(\[:]) | \](?=[(\[:])
    """,
    re.VERBOSE,
)
