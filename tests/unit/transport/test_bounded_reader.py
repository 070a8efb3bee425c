"""BoundedReader returns the same bytes however the output is split on arrival."""

import asyncio
import random

import pytest

from failoverd.transport.bounded_reader import BoundedReader


def reader_of(parts):
    async def read(_):
        return parts.pop(0) if parts else b""

    return BoundedReader(read, line_limit=25)


@pytest.mark.parametrize("seed", range(20))
async def test_lines_and_blocks_do_not_depend_on_how_the_output_arrives(seed):
    generator = random.Random(seed)
    data = generator.randbytes(300)
    output = b"data=300\n" + data + b"\nno newline"
    cuts = sorted(generator.sample(range(1, len(output)), generator.randrange(40)))
    reader = reader_of([output[a:b] for a, b in zip([0, *cuts], [*cuts, None], strict=True)])
    assert await reader.readline() == b"data=300\n"
    assert await reader.readexactly(300) == data
    assert [await reader.readline() for _ in range(3)] == [b"\n", b"no newline", b""]


async def test_output_that_ends_early_is_returned_in_the_error():
    with pytest.raises(asyncio.IncompleteReadError) as error:
        await reader_of([b"ab", b"c"]).readexactly(4)
    assert error.value.partial == b"abc"


async def test_endless_line_is_not_buffered_whole():
    assert len(await reader_of([b"x" * 10] * 100).readline()) == 30
