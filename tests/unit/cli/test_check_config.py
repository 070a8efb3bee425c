"""`failoverd check --config-only` judges only the text of the file."""

import json
import os

import pytest
from click.testing import CliRunner

from failoverd.cli.main import cli
from tests.support.config_files import SHORT, write


def checked(file, folder, *options):
    words = ["-c", str(file), "--socket", f"{folder}/none", "check", "--config-only", *options]
    return CliRunner().invoke(cli, words)


def test_file_is_valid_without_a_daemon_or_the_files_that_it_names(tmp_path):
    result = checked(write(tmp_path, SHORT), tmp_path, "--json")
    expected = {"valid": True, "errors": [], "warnings": [], "running": None}
    assert (result.exit_code, json.loads(result.stdout)) == (0, expected)


@pytest.mark.parametrize(
    ("more", "error"),
    [
        ("    synchronus: strict\n", "did you mean synchronous?"),
        ("    redirect: [{command: {argv: [relative]}}]\n", "is not an absolute path"),
    ],
)
def test_invalid_file_gives_its_errors_with_their_lines(tmp_path, more, error):
    result = checked(write(tmp_path, SHORT + more), tmp_path, "--json")
    document = json.loads(result.stdout)
    assert (result.exit_code, document["valid"]) == (78, False)
    assert ["config.yaml:10:" in line and error in line for line in document["errors"]] == [True]


def test_pipe_is_read_only_once(tmp_path):
    reader, writer = os.pipe()
    os.write(writer, SHORT.encode())
    os.close(writer)
    result = checked(f"/dev/fd/{reader}", tmp_path)
    os.close(reader)
    assert result.exit_code == 0
    assert "It was not compared" in result.stdout
    assert "valid, 1 cluster" in result.stdout


def test_options_of_the_readiness_checks_are_a_usage_error(tmp_path):
    assert checked(write(tmp_path, SHORT), tmp_path, "--direct").exit_code == 2
