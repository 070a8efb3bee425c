"""Operator-supplied programs always end in time, and their output is safe to display."""

import sys
import tracemalloc

import pytest

from failoverd.transport import local
from failoverd.transport.local import OUTPUT_LIMIT, run_program


async def ran(script, **limits):
    return await run_program(("sh", "-c", script), **{"timeout_s": 20, **limits})


@pytest.mark.long
async def test_program_with_endless_output_is_killed_with_bounded_memory():
    tracemalloc.start()
    try:
        result = await ran("yes", timeout_s=1)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (result.exit_status, result.output) == (None, "timed out after 1 s and was killed")
    assert peak_bytes < 10_000_000


async def test_long_output_keeps_beginning_and_end():
    result = await ran("echo it begins; yes | head -c 20000000; echo; echo it fails; exit 7")
    assert result.exit_status == 7
    assert result.output.startswith("it begins\ny\ny\n")
    assert "\n[...]\n" in result.output
    assert result.output.endswith("\ny\n\nit fails")
    assert len(result.output) < OUTPUT_LIMIT + 10


@pytest.mark.parametrize(
    ("printed", "expected"),
    [
        (r"a\000b", r"a\x00b"),
        (r"gr\366\337e", r"gr\xf6\xdfe"),
        (r"\033[32mOK\033[0m", r"\x1b[32mOK\x1b[0m"),
        ("größe\\n\\tjust so", "größe\n\tjust so"),
    ],
)
async def test_unprintable_output_is_escaped(printed, expected):
    assert (await ran(f"printf '{printed}'")).output == expected


async def test_secret_is_hidden_even_in_truncated_output():
    script = "yes hunter2 | head -c 1000000; echo hunter2"
    assert "unter" not in (await ran(script, hidden=["hunter2"])).output


async def test_program_that_cannot_start_reports_reason():
    result = await run_program(("/no/such/program",), timeout_s=5)
    assert result.exit_status is None
    assert "No such file" in result.output
    result = await run_program((sys.executable, "a\0b"), timeout_s=5)
    assert result.exit_status is None


@pytest.mark.parametrize("argument", ["s3cret", "--password=s3cret", "-ps3cret", "KEY=s3cret"])
async def test_arguments_are_masked_in_the_output(argument):
    script = 'echo "$1"; echo s3cret was refused; exit 1'
    result = await run_program(("sh", "-c", script, "sh", argument), timeout_s=20)
    assert "s3cret" not in result.output
    assert result.failure == "exited with status 1: *** was refused"


async def test_daemon_keeps_a_failing_programs_output_in_a_private_file(tmp_path, monkeypatch):
    monkeypatch.setattr(local, "FAILED_OUTPUTS", local.FailedOutputs())
    local.FAILED_OUTPUTS.keep_in(tmp_path / "output", lambda work: work())
    result = await run_program(("sh", "-c", "echo s3c''ret was refused; exit 1"), timeout_s=20)
    file = tmp_path / "output/sh.txt"
    assert result.failure == f"exited with status 1; its output is in {file}"
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("s3cret was refused\n", 0o600)
