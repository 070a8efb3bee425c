"""Exchange data with the host program over its standard input and output.

The program announces output data with a line `data=COUNT`, where COUNT is the size in bytes. If
COUNT is omitted, the data ends before the line that starts with `verdict=`. Data is read only as
fast as it is consumed, so only a few megabytes are in memory at a time.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol

from failoverd.transport.bounded_reader import BoundedReader

BLOCK = 256 * 1024
LINES_LIMIT = 64 * 1024
"""Maximum bytes of text that a program may print in addition to its data."""

Take = Callable[[bytes], Awaitable[None]]
Hear = Callable[[str], None]
"""A callback that receives each line of a reply as it arrives."""


class Reader(Protocol):
    async def read(self, n: int = -1, /) -> bytes: ...

    async def readline(self) -> bytes: ...


class Writer(Protocol):
    def write(self, data: bytes, /) -> None: ...

    async def drain(self) -> None: ...

    def write_eof(self) -> None: ...


Exchange = Callable[[bytes, Writer, Reader], Awaitable[str]]
"""A function that sends a shell program and any data to a host, and returns its text output."""

ANSWER_LIMIT = 4 * 1024 * 1024
"""Maximum size of a reply. The largest replies include a megabyte of WAL."""


async def read_answer(text: bytes, stdin: Writer, stdout: Reader, limit: int = ANSWER_LIMIT) -> str:
    """Write `text` to a process's standard input, and return the process's output."""
    stdin.write(text)
    stdin.write_eof()
    return (await read_ends(stdout, limit)).decode(errors="backslashreplace")


async def read_ends(stdout: Reader, limit: int) -> bytes:
    """Read all of a program's output, dropping the middle if it is far over `limit` bytes."""
    begin, end, half = bytearray(), bytearray(), limit // 2
    cut = b""
    while block := await stdout.read(BLOCK):
        room = half - len(begin)
        begin += block[:room]
        end += block[room:]
        if len(end) > limit:
            del end[:-half]
            cut = b"\n[...]\n"
    return bytes(begin + cut + end)


async def read_stream(program: bytes, stdin: Writer, stdout: Reader, take: Take) -> str:
    """Run the program, and pass the data that it streams to the callback `take` in blocks.

    Return the rest of its output, which is text.
    """
    stdin.write(program)
    await stdin.drain()
    stdin.write_eof()
    output = BoundedReader(stdout.read, LINES_LIMIT)
    lines: list[bytes] = []
    while line := await output.readline():
        lines.append(line)
        if sum(map(len, lines)) > LINES_LIMIT:
            break
        if line == b"data=\n":
            lines.append(await _forward_to_verdict(output, take))
        elif line.startswith(b"data="):
            await _forward(int(line.removeprefix(b"data=")), output, take)
    return b"".join(lines).decode(errors="replace")


async def _forward(count: int, output: BoundedReader, take: Take) -> None:
    """Pass `count` bytes of output to the callback `take`.

    Full blocks are used, because they are cheaper than many small ones.
    """
    while count:
        try:
            block = await output.readexactly(min(BLOCK, count))
        except asyncio.IncompleteReadError:
            return
        count -= len(block)
        await take(block)


async def _forward_to_verdict(output: BoundedReader, take: Take) -> bytes:
    """Pass the host program's output to `take` up to the `verdict=` line, and return the rest.

    Returns empty bytes if that line is missing, which means that the output was cut off.
    """
    # The `verdict=` line may begin in the last full block, so each block is held back until the
    # next one has arrived.
    held = b""
    try:
        while True:
            block = await output.readexactly(BLOCK)
            if held:
                await take(held)
            held = block
    except asyncio.IncompleteReadError as end:
        held += end.partial
    data, verdict, rest = held.rpartition(b"\nverdict=")
    if data:
        await take(data)
    return verdict + rest if verdict else b""


async def write_stream(
    program: bytes, stdin: Writer, stdout: Reader, blocks: AsyncIterator[bytes], hear: Hear
) -> str:
    """Send a script to a shell on a database host, then stream data to it, and return its output.

    The parameter `program` is the script, and `blocks` yields the data, such as WAL. The callback
    `hear` gets each line of output as it arrives. Progress lines are left out of the result.
    """
    begun = asyncio.Event()
    feeding = asyncio.create_task(_feed(program, stdin, blocks, begun))
    try:
        output = ""
        while len(output) <= LINES_LIMIT and (line := await stdout.readline()):
            if b"begin=" in line:  # a login shell may have printed part of a line before it
                begun.set()
            # Progress lines are not kept, because their number grows with the size of the transfer.
            if not line.startswith(b"received="):
                output += line.decode(errors="replace")
            hear(line.decode(errors="replace").rstrip("\n"))
        return output
    finally:
        # The program's reply states how much data arrived, so the sending task's result is not
        # needed.
        feeding.cancel()
        await asyncio.gather(feeding, return_exceptions=True)


async def _feed(
    program: bytes, stdin: Writer, blocks: AsyncIterator[bytes], begun: asyncio.Event
) -> None:
    """Send the shell program to the host, and send its input data only once it is running.

    The host reads the program with `head`. BusyBox's `head` reads ahead, so it would swallow data
    that is sent earlier.
    """
    try:
        stdin.write(program)
        await stdin.drain()
        await begun.wait()
        async for block in blocks:
            stdin.write(block)
            await stdin.drain()
        stdin.write_eof()
    except BrokenPipeError, ConnectionResetError:
        pass  # the program has already printed why it stopped reading
