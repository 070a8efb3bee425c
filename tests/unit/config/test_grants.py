"""`failoverd grants` prints a valid SCRAM verifier and never the password."""

import base64
import hashlib

import pytest
from asyncpg.protocol import protocol
from click.testing import CliRunner

from failoverd.cli.main import cli
from failoverd.config.grants import verifier
from failoverd.transport import postgres

SALT = base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")


def test_verifier_matches_rfc_7677():
    """The expected keys are those of the example exchange in RFC 7677, section 3."""
    actual = verifier("pencil", SALT)
    keys = (
        "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
    )
    assert actual == f"SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==${keys}"


def test_verifiers_of_same_password_differ():
    assert verifier("pencil") != verifier("pencil")


@pytest.mark.parametrize("password", ["größer", "a\tb", "a\u00a0b"])
def test_password_needing_saslprep_is_rejected_without_being_shown(password):
    with pytest.raises(ValueError, match="printable ASCII") as caught:
        verifier(password)
    assert password not in str(caught.value)


def test_sql_contains_verifier_and_not_password(tmp_path):
    file = tmp_path / "password"
    file.write_text("hunter2\n")
    result = CliRunner().invoke(cli, ["grants", "--version", "15", "--password-file", str(file)])
    assert result.exit_code == 0
    assert "PASSWORD 'SCRAM-SHA-256$4096:" in result.output
    assert "hunter2" not in result.output
    assert "\\password" not in result.output


def test_missing_password_file_is_usage_error(tmp_path):
    result = CliRunner().invoke(cli, ["grants", "--password-file", str(tmp_path / "none")])
    assert result.exit_code == 2
    assert "--password-file" in result.output


def test_second_login_reuses_cached_password_hash():
    login = protocol.SCRAMAuthentication(b"SCRAM-SHA-256")
    cached_hash = postgres.asyncpg.protocol.protocol.hashlib.pbkdf2_hmac
    before = cached_hash.cache_info()
    for _ in range(2):
        salted = login._generate_salted_password("pencil", base64.b64encode(SALT), 4096)
        assert salted == hashlib.pbkdf2_hmac("sha256", b"pencil", SALT, 4096)
    after = cached_hash.cache_info()
    assert (after.misses - before.misses, after.hits - before.hits) == (1, 1)
