"""YAML merge keys (`<<`) in the configuration."""

import random
from collections import ChainMap

import pytest

from failoverd.config.document import read
from failoverd.config.load import load
from tests.support.config_errors import told
from tests.support.config_files import write

TWO_CLUSTERS = """\
clusters:
  first: &first
    postgres: &postgres
      port: 5433
      data_dir: /data
    nodes: {pg1: {host: 192.0.2.11}, pg2: {host: 192.0.2.12}}
  second:
    postgres:
      data_dir: /other
      <<: *postgres
    <<: *first
    nodes: {pg1: {host: 192.0.2.21}, pg2: {host: 192.0.2.22}}
"""


def errors(tmp_path, text):
    return told(write(tmp_path, text), check_files=False)


def test_merged_keys_apply_unless_the_mapping_sets_them(tmp_path):
    second = load(write(tmp_path, TWO_CLUSTERS), check_files=False).clusters["second"]
    assert (second.postgres.port, str(second.postgres.data_dir)) == (5433, "/other")
    assert second.nodes["pg1"].host == "192.0.2.21"


@pytest.mark.parametrize("seed", range(20))
def test_own_keys_win_and_then_the_first_merged_mapping(tmp_path, seed):
    rng, text, expected = random.Random(seed), "", {}
    for number in range(8):
        own = dict.fromkeys(rng.sample("abcdef", rng.randint(0, 3)), number)
        sources = rng.sample(list(expected), rng.randint(0, min(number, 3)))
        aliases = ", ".join(f"*{source}" for source in sources)
        entries = [f"{key}: {value}" for key, value in own.items()]
        entries.append(f"<<: {aliases}" if len(sources) == 1 else f"<<: [{aliases}]")
        rng.shuffle(entries)
        text += f"m{number}: &m{number} {{{', '.join(entries)}}}\n"
        expected[f"m{number}"] = dict(ChainMap(own, *(expected[source] for source in sources)))
    document = read(write(tmp_path, text))
    assert (document.data, document.messages) == (expected, [])


def test_error_in_a_merged_key_points_at_the_line_that_has_it(tmp_path):
    messages = errors(tmp_path, TWO_CLUSTERS.replace("5433", "many"))
    assert [message.partition(": the value is not")[0] for message in messages] == [
        "config.yaml:4:7: clusters.first.postgres.port",
        "config.yaml:4:7: clusters.second.postgres.port",
    ]


def test_error_in_an_overriding_key_points_at_the_override(tmp_path):
    (message,) = errors(tmp_path, TWO_CLUSTERS.replace("/other", "relative"))
    assert message.startswith("config.yaml:9:7: clusters.second.postgres.data_dir: ")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a:\n  <<: base\n", ":2:3: a.<<: only mappings can be merged; write <<: *NAME"),
        ("a:\n  <<:\n", ":2:3: a.<<: only mappings can be merged"),
        ("a:\n  <<: [{b: 1}, [c]]\n", ":2:3: a.<<: only mappings can be merged"),
        ("a:\n  <<: !x {b: 1}\n", ":2:3: a.<<: only mappings can be merged"),
        ("a:\n  <<: {}\n  <<: {}\n", ":3:3: a.<<: this key is written twice (first on line 2)"),
        ("a:\n  <<: {b: 1,\n    b: 2}\n", ":3:5: a.b: this key is written twice (first on line 2)"),
        ("a: &a\n  <<: *a\n", ":2:3: a.<<: this value contains itself"),
        ("a: &a\n  b:\n    <<: *a\n", ":3:5: a.b.<<: this value contains itself"),
        ("a:\n  <<: &x {b: {<<: *x}}\n", "a.b.b: this value contains itself"),
    ],
)
def test_invalid_merge_is_reported_with_its_position(tmp_path, text, expected):
    assert expected in "\n".join(errors(tmp_path, text))


@pytest.mark.parametrize("innermost", ["{}", "{a: 1}"])
@pytest.mark.long
def test_exponential_merge_is_stopped(tmp_path, innermost):
    text = f"m0: &m0 {innermost}\n" + "".join(
        f"m{n + 1}: &m{n + 1} {{<<: [{', '.join([f'*m{n}'] * 10)}]}}\n" for n in range(30)
    )
    (message,) = errors(tmp_path, text)
    assert "has more than 100000 values after expanding aliases" in message
