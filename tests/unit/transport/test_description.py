"""A host's description of its server is parsed from any reply, and its values are normalized."""

import json
import random

import pytest

from failoverd.core.readiness.comparison.compare import compare
from failoverd.core.readiness.comparison.description import Pair
from failoverd.transport.description import parse_description
from failoverd.transport.setting_values import canonical

PARTS = {
    "settings": {
        "running": [["work_mem", "4096", "4096", "integer", "kB", "user", "default"],
                    ["ssl", "on", "off", "bool", None, "sighup", "default"]],
        "files": [["work_mem", "8MB", True, False, None], ["a.b", "c", True, False, "c"]],
        "overridden": ["ssl"],
    },
    "access": {
        "rules": [[1, "host", ["all"], ["+a"], "10.0.0.0", "255.0.0.0", "ident", ["map=m"]]],
        "members": [["+a", "b"]],
        "replication_roles": ["r"],
    },
    "user_maps": [["m", "a", "b"]],
    "tablespaces": [["t", "/t", True]],
    "libraries": {"installed": ["a.so"], "in_use": ["a"]},
    "locales": ["C"],
    "in_use": {"locale": ["C"], "library": ["a"], "text_search": ["stopwords a"]},
    "ssl_cert_file": "AAAA",
    "ssl_ca_file": ["a"],
}  # fmt: skip
ODD = [None, 1, 1e400, True, "", "1e99", "0x", "²", "\ud800", [], {}, [[]], ["x"], "::1"]


def fields_of(parts):
    encoded = {f"secret_{name}": [json.dumps(part).encode().hex()] for name, part in parts.items()}
    return {**encoded, "tls_files": ["ssl_cert_file"], "limit": ["open files  10  20  files"]}


def damaged(value, drawn):
    if drawn.random() < 0.03:
        return drawn.choice(ODD)
    if isinstance(value, dict):
        return {key: damaged(item, drawn) for key, item in value.items()}
    return [damaged(item, drawn) for item in value] if isinstance(value, list) else value


@pytest.mark.long
def test_damaged_reply_is_parsed_and_compared_without_an_exception():
    intact = parse_description(fields_of(PARTS))
    assert intact.settings["work_mem"].after_restart == "8192"
    assert intact.limits == {"open_files": "10"}
    for seed in range(1000):
        drawn = random.Random(seed)
        other = parse_description(fields_of({n: damaged(p, drawn) for n, p in PARTS.items()}))
        if other is not None:
            compare(Pair("a", "b", intact, other))
            compare(Pair("a", "b", other, intact))


@pytest.mark.parametrize(
    ("written", "value_type", "unit", "expected"),
    [
        ("1GB", "integer", "8kB", "131072"),
        (" 1.5 min", "integer", "s", "90"),
        ("0777", "integer", "", "511"),
        ("0x10", "integer", "", "16"),
        ("2ms", "real", "ms", "2"),
        ("1 parsec", "integer", "s", "1 parsec"),
        ("Tru", "bool", "", "on"),
        ("0", "enum", "", "off"),
        ("NOTICE", "enum", "", "notice"),
    ],
)
def test_value_is_converted_to_the_form_of_pg_settings(written, value_type, unit, expected):
    assert canonical("name", written, value_type, unit) == expected


@pytest.mark.parametrize(
    ("record", "own"),
    [({"own_slot_limit": "64"}, "64"), ({"own_slot_limit": None}, None)],
)
def test_slot_limit_counts_as_ours_only_by_its_record(record, own):
    row = ["max_slot_wal_keep_size", "1025", "-1", "integer", "MB", "sighup", "configuration file"]
    parts = {"settings": {**PARTS["settings"], "running": [row], **record}}
    assert parse_description(fields_of(parts)).settings[row[0]].own_value == own
