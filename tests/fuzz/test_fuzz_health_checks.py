"""Mutated requests must get the same status from the shell responder and the daemon's parser."""

import json
import random
import subprocess

import pytest

from failoverd.api import health_checks
from failoverd.setup.health.health_responder import responder_program
from tests.support.health_checks import request, status_of

pytestmark = pytest.mark.long

PIECES = [
    *(b"$(touch x)", b"`touch x`", b"';touch x;'", b'"', b"\\", b"%s%n", b"*", b"[a-z]", b"${IFS}"),
    *(b" ", b"\t", b"\r", b"\n", b"\r\n\r\n", b"\xff", b"\x81", b"\x01", b"?", b"&", b"=", b"/"),
    *(b"lag=", b"&lag=1h", b"tag_", b"0", b"9" * 9, b"9" * 18, b"-1", b"1+1", b"GB", b"A" * 4090),
    *(b".", b".5", b"%20", b"+", b"TB", b"&replication_state=", b"&replication_state=streaming"),
]
LAGS = ["", "?lag=0", "?lag=16MB", "?lag=5s", "?lag=1048576", "?a=b&lag=250ms", "/?lag=1.5gb"]


def mutated_request(rng):
    method = rng.choice([*health_checks.METHODS, "POST"])
    target = rng.choice(list(health_checks.PATHS)) + rng.choice(LAGS)
    data = f"{method} {target} HTTP/1.1\r\nHost: pg1\r\n\r\n".encode()
    for _ in range(rng.randrange(3)):
        at = rng.choice([rng.randrange(len(data) + 1), len(method) + 1 + len(target)])
        data = data[:at] + rng.choice([b"", *PIECES]) + data[at + rng.choice([0, 0, 1, 3]) :]
    return data


def expected_status(data):
    """Return the daemon's verdict, with 503 for a valid check because no server is running."""
    head = data[: health_checks.MAX_REQUEST_BYTES]
    if b"\n\n" not in head and b"\n\r\n" not in head:
        return 400
    try:
        health_checks.parse_target(health_checks.parse_request(head)[1])
    except health_checks.InvalidRequestError as error:
        return error.status
    return 503


@pytest.mark.parametrize("shell", ["sh", "bash --posix"])
@pytest.mark.parametrize("count", [100, pytest.param(5000, marks=pytest.mark.campaign)])
@pytest.mark.campaign
def test_both_parsers_agree_and_no_request_has_an_effect(tmp_path, shell, count):
    program = tmp_path / "responder"
    names = ("bin_dir", "socket_dir", "port", "role", "passfile", "cache_file")
    program.write_text(responder_program(dict.fromkeys(names, str(tmp_path / "missing"))))
    rng, statuses = random.Random(f"{shell} {count}"), set()
    for _ in range(count):
        data = mutated_request(rng)
        result = subprocess.run(
            [*shell.split(), program],
            input=data, cwd=tmp_path, capture_output=True, timeout=30, check=False,
        )  # fmt: skip
        assert (result.returncode, result.stderr) == (0, b""), data
        assert status_of(result.stdout) == expected_status(data), data
        body = result.stdout.partition(b"\r\n\r\n")[2]
        assert b"touch" not in result.stdout
        assert not body or json.loads(body).keys() == {"role", "reason"}
        statuses.add(status_of(result.stdout))
    assert statuses == {400, 404, 405, 503}
    assert list(tmp_path.iterdir()) == [program]


@pytest.mark.parametrize(
    ("lag", "max_bytes", "max_ms"),
    [
        ("1TB", 1 << 40, None),
        ("999999.5TB", 1999999 << 39, None),
        ("1.5GB", 3 << 29, None),
        ("10%20MB", 10 << 20, None),
        ("10+MB", 10 << 20, None),
        ("10mb", 10 << 20, None),
        ("9" * 18, 10**18 - 1, None),
        ("0.08s", None, 80),
        ("1.125min", None, 67500),
    ],
)
def test_both_parsers_compute_the_same_lag_limit(lag, max_bytes, max_ms):
    check = health_checks.parse_target(f"/replica?lag={lag}")
    assert (check.max_lag_bytes, check.max_lag_ms) == (max_bytes, max_ms)
    script = responder_program({}).removesuffix("run_check\n") + 'echo "$MAX_BYTES,$MAX_MS"'
    result = subprocess.run(
        ["sh", "-c", script], input=request(f"/replica?lag={lag}"), capture_output=True, check=True
    )
    assert result.stdout.decode() == f"{max_bytes or ''},{max_ms or ''}\n"
