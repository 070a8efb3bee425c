"""Invalid options of `failoverd rebuild` are rejected by the command line and by the API."""

import pytest
from click.testing import CliRunner
from pydantic import ValidationError

from failoverd.api.commands import COMMANDS
from failoverd.cli.main import cli
from failoverd.config.models import Rebuild


@pytest.mark.parametrize(
    ("rate", "expected"), [("fast", "is not a size"), ("1kB", "32kB to 1GB"), ("2GB/s", "32kB")]
)
def test_invalid_rate_is_a_usage_error(rate, expected, tmp_path):
    words = ["--socket", str(tmp_path / "none"), "rebuild", "pg2", "--max-rate", rate]
    result = CliRunner().invoke(cli, words)
    assert result.exit_code == 2
    assert expected in result.output


@pytest.mark.parametrize(
    "fields",
    [{"node": None}, {"from": 1}, {"in_place": "no"}, {"cancel": 1}, {"max_rate_bytes": 5}],
)
def test_invalid_request_names_its_field(fields):
    with pytest.raises(ValueError, match=next(iter(fields))):
        COMMANDS["rebuild"]("ann", {"node": "pg2", **fields})


@pytest.mark.parametrize(
    ("section", "expected"),
    [
        ({"max_rate": "1kB"}, "32kB to 1GB"),
        ({"pgbackrest": {"stanza": "main"}, "command": ["true"]}, "only one of the two keys"),
        ({"pgbackrest": {"stanza": "a b"}}, "the value is not a pgBackRest stanza name"),
    ],
)
def test_invalid_configuration_is_explained(section, expected):
    with pytest.raises(ValidationError, match=expected):
        Rebuild.model_validate(section)
