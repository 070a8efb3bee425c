"""Find the pages of tables and indexes that a server lacks although it has replayed their WAL.

A shorter file proves nothing by itself: the relation may be growing, or may end in empty pages that
were never logged. So the first page that the copy lacks is read on the original. If that page last
changed before the position up to which the copy is complete, replay must have created it.

The original may be stopped. Nothing is changed, and no table is locked or scanned.
"""

import asyncio
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.readiness.comparison.missing_data import MissingData
from failoverd.effects.attempt import failure_text
from failoverd.effects.context import EffectContext, Node
from failoverd.transport.host import HostAnswer

Sizes = Mapping[str, tuple[int, int]]
"""The kilobytes of each file in the original and in the copy."""
Lists = tuple[HostAnswer, HostAnswer]
"""The lists of the files of the original and of the copy."""

MOST_FILES = 1000
"""How many of the shorter files are examined."""

FIRST_POSITION = 1 << 20
"""No WAL record has a lower position. A page with one is new, or belongs to an index build."""

MOST_ATTEMPTS = 10
"""How often a comparison is repeated if a host does not answer. It may be too slow every time."""

ROUND_TRIP_S, SHARED_FOR_S, STEP_LIMIT_S = 3.0, 5.0, 30.0

_FILE = re.compile(r"([0-9]{1,10}(?:\.[0-9]{1,10})?):([0-9]{1,12})")
_PAGE = re.compile(r"(\S+) +([0-9]{1,10}) +([0-9]{1,10}) *")


class NotCompared(Exception):  # noqa: N818  # named after the outcome
    """Raised with the reason why the data of two servers could not be compared."""

    def __init__(self, reason: str, *, is_transient: bool = False, timed_out: bool = False) -> None:
        super().__init__(reason)
        self.timed_out = timed_out
        self.is_transient = is_transient
        """Whether a host or server did not answer, so that another attempt may succeed."""


async def missing_data(original: Node, copy: Node, limit_s: float) -> tuple[MissingData, ...]:
    """Return the data that `copy` lacks and `original` has. Raises NotCompared.

    `copy` is a standby of `original`, or has been promoted in its place. Each of up to four steps
    takes at most `limit_s` on the hosts.
    """
    return await _missing_in_copy(original, copy, await _list(original, copy, limit_s), limit_s)


async def missing_on_successor(
    context: EffectContext, old: NodeName, new: NodeName
) -> tuple[MissingData, ...]:
    """Return the data that a new primary lacks and the stopped old one has. Raises NotCompared.

    The report and the rejoin ask at about the same time, and then share one comparison.
    """
    last, subject = context.comparison, (old, new, context.memory.timeline)
    async with last.lock:
        if last.subject != subject or context.monotonic() - last.finished_at > SHARED_FOR_S:
            last.missing = await missing_data(context.nodes[old], context.nodes[new], STEP_LIMIT_S)
            last.subject, last.finished_at = subject, context.monotonic()
        return last.missing


async def missing_on_either(
    primary: Node, standby: Node, limit_s: float
) -> tuple[tuple[MissingData, ...], tuple[MissingData, ...]]:
    """Return the data that the standby lacks, and the data that the primary lacks."""
    lists = await _list(primary, standby, limit_s)
    return (
        await _missing_in_copy(primary, standby, lists, limit_s),
        await _missing_on_primary(primary, standby, lists, limit_s),
    )


async def _list(original: Node, copy: Node, limit_s: float) -> Lists:
    originals, copies = await asyncio.gather(
        _call(original, "relation_sizes", limit_s),
        _call(copy, "relation_sizes", limit_s, mode="position"),
    )
    _require_done(original, originals)
    _require_done(copy, copies)
    return originals, copies


async def _missing_in_copy(
    original: Node, copy: Node, lists: Lists, limit_s: float
) -> tuple[MissingData, ...]:
    position = _shared_position(*lists)
    if position is None:
        raise NotCompared(
            f"{copy.name} is not a standby or the direct successor of {original.name}"
        )
    shorter = await asyncio.to_thread(_shorter_files, *lists)
    paths = await _with_replayed_pages(original, shorter, position, limit_s)
    missing, _ = await _confirmed(copy, {path: shorter[path] for path in paths}, limit_s)
    _require_conclusive(missing, shorter)
    return missing


def _require_conclusive(missing: Sequence[MissingData], shorter: Sizes) -> None:
    if not missing and len(shorter) > MOST_FILES:
        raise NotCompared(f"{len(shorter)} files differ in size, and {MOST_FILES} were examined")


async def _missing_on_primary(
    primary: Node, standby: Node, lists: Lists, limit_s: float
) -> tuple[MissingData, ...]:
    """Return the pages that only the standby has, although it has replayed every truncation."""
    shorter = await asyncio.to_thread(_shorter_files, lists[1], lists[0])
    paths = await _with_replayed_pages(standby, shorter, _position(lists[1]) or 0, limit_s)
    suspects = {path: shorter[path] for path in paths}
    missing, flushed = await _confirmed(primary, suspects, limit_s, mode="position")
    _require_conclusive(missing, shorter)
    if not missing or flushed is None:
        return ()
    again = await _call(standby, "relation_sizes", limit_s, mode="position")
    _require_done(standby, again)
    if (_position(again) or 0) < flushed:
        return ()
    sizes = await asyncio.to_thread(_sizes_of, suspects, again)
    return tuple(item for item in missing if sizes.get(item.path, 0) << 10 == item.expected_bytes)


async def _with_replayed_pages(
    original: Node, shorter: Sizes, position: int, limit_s: float
) -> list[str]:
    """Return the shorter files whose first missing page was written before `position`."""
    if not shorter:
        return []
    examined = islice(shorter.items(), MOST_FILES)
    pages = " ".join(f"{path}:{actual}" for path, (_, actual) in examined)
    positions = await _call(original, "page_positions", limit_s, pages=pages)
    _require_done(original, positions)
    return [
        page[1]
        for page in filter(None, map(_PAGE.fullmatch, positions.fields.get("page", ())))
        if page[1] in shorter and FIRST_POSITION <= (int(page[2]) << 32 | int(page[3])) <= position
    ]


async def _confirmed(
    copy: Node, suspects: Sizes, limit_s: float, **mode: str
) -> tuple[tuple[MissingData, ...], int | None]:
    """Name the files that belong to a relation of the copy and have not grown since.

    A database that is created or moved by copying files has old pages, and may have arrived since.
    With the mode `position`, a primary's present WAL position is returned too.
    """
    if not suspects:
        return (), None
    named = await _call(copy, "relation_names", limit_s, pages=" ".join(suspects))
    _require_done(copy, named)
    paths = [path for path in suspects if path not in named.fields.get("obsolete", ())]
    if not paths:
        return (), None
    again = await _call(copy, "relation_sizes", limit_s, **mode)
    _require_done(copy, again)
    sizes = await asyncio.to_thread(_sizes_of, suspects, again)
    names = dict(line.partition(" ")[::2] for line in named.fields.get("relation", ()))
    missing = tuple(
        MissingData(names.get(path, path), path, suspects[path][0] << 10, suspects[path][1] << 10)
        for path in paths
        if sizes.get(path, 0) <= suspects[path][1]
    )
    return missing, _position(again, "flushed")


async def _call(node: Node, verb: str, limit_s: float, **extra: str) -> HostAnswer:
    arguments = {**node.arguments, "seconds": f"{limit_s:.0f}", **extra}
    return await node.host.call_in_turn(verb, arguments, timeout_s=limit_s + ROUND_TRIP_S)


def _require_done(node: Node, answer: HostAnswer) -> None:
    if not answer.done:
        # A new primary may be too busy to name the suspect files, or have no free connection.
        is_transient = answer.outcome is not Outcome.OK or answer.field("verdict") == "not_named"
        reason = f"on {node.name}, {failure_text(answer)}"
        raise NotCompared(reason, is_transient=is_transient, timed_out=answer.timed_out)


def _shared_position(originals: HostAnswer, copies: HostAnswer) -> int | None:
    """Return the WAL position up to which the copy must have all of the original's pages.

    Return None if the original is on neither a promoted copy's timeline nor the one before. Its
    positions may then belong to another history, or a primary in between may have truncated tables.
    """
    lineage = copies.fields.get("lineage")
    if lineage and originals.field("timeline") not in lineage:
        return None
    return _position(copies)


def _position(answer: HostAnswer, field: str = "position") -> int | None:
    try:
        return Lsn.parse(answer.field(field)).bytes
    except ValueError:
        return None


def _shorter_files(originals: HostAnswer, copies: HostAnswer) -> Sizes:
    """Return the files that are shorter in the copy. Those that lack the most come first."""
    shorter: dict[str, tuple[int, int]] = {}
    lists = _directories(originals), _directories(copies)
    expected_count = actual_count = 0
    # Parsing one directory at a time keeps the daemon small.
    for directory in lists[0] | lists[1]:
        expected, actual = (dict(_sizes(directory, files.get(directory, ""))) for files in lists)
        expected_count, actual_count = expected_count + len(expected), actual_count + len(actual)
        for path, kilobytes in expected.items():
            if actual.get(path, 0) < kilobytes:
                shorter[path] = kilobytes, actual.get(path, 0)
    if (expected_count, actual_count) != (originals.number("files"), copies.number("files")):
        raise NotCompared("a list of files is incomplete")
    return dict(sorted(shorter.items(), key=lambda item: item[1][1] - item[1][0]))


def _sizes_of(paths: Sizes, answer: HostAnswer) -> dict[str, int]:
    sizes = (size for item in _directories(answer).items() for size in _sizes(*item))
    return {path: kilobytes for path, kilobytes in sizes if path in paths}


def _directories(answer: HostAnswer) -> dict[str, str]:
    """Return the unparsed list of the files in each directory."""
    directories: dict[str, str] = {}
    for line in answer.fields.get("secret_sizes", ()):
        directory, _, files = line.partition(" ")
        directories[directory] = f"{directories.get(directory, '')} {files}"
    return directories


def _sizes(directory: str, files: str) -> Iterator[tuple[str, int]]:
    return ((f"{directory}/{file[1]}", int(file[2])) for file in _FILE.finditer(files))
