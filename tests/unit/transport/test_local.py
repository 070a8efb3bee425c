"""Operator-supplied programs always end in time, and their output is safe to display."""

from __future__ import annotations

import sys
import tracemalloc

import pytest

from failoverd.transport.local import OUTPUT_LIMIT, run_program


async def ran(script, **limits):
    return await run_program(("sh", "-c", script), **{"timeout_s": 20, **limits})


async def test_one_that_prints_without_end_takes_no_memory_and_is_ended():
    tracemalloc.start()
    try:
        done = await ran("yes", timeout_s=1)
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (done.exit_status, done.output) == (None, "no end within 1 s: it was killed")
    assert most < 10_000_000


async def test_of_much_the_beginning_and_the_end_are_told():
    done = await ran("echo it begins; yes | head -c 20000000; echo; echo it fails; exit 7")
    assert done.exit_status == 7
    assert done.output.startswith("it begins\ny\ny\n")
    assert "\n[...]\n" in done.output
    assert done.output.endswith("\ny\n\nit fails")
    assert len(done.output) < OUTPUT_LIMIT + 10


@pytest.mark.parametrize(
    ("printed", "told"),
    [
        (r"a\000b", r"a\x00b"),
        (r"gr\366\337e", r"gr\xf6\xdfe"),
        (r"\033[32mOK\033[0m", r"\x1b[32mOK\x1b[0m"),
        ("größe\\n\\tjust so", "größe\n\tjust so"),
    ],
)
async def test_what_cannot_be_shown_is_spelled_out(printed, told):
    assert (await ran(f"printf '{printed}'")).output == told


async def test_a_secret_that_it_prints_is_not_told_even_where_the_rest_is_cut():
    script = "yes hunter2 | head -c 1000000; echo hunter2"
    assert "unter" not in (await ran(script, hidden=["hunter2"])).output


async def test_one_that_cannot_be_run_says_why():
    done = await run_program(("/no/such/program",), timeout_s=5)
    assert done.exit_status is None
    assert "No such file" in done.output
    done = await run_program((sys.executable, "a\0b"), timeout_s=5)
    assert done.exit_status is None
