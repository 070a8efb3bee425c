"""Keys and list items are added to YAML without changing anything that is already there."""

import random

import pytest
import yaml

from failoverd.setup.editing.yaml_edit import with_additions

ADDITIONS = {"main": {"failover": {"restart": True}, "ladder": ["stop", {"dead_man": {}}]}}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (
            "# top\nmain:\n  nodes: 1  # ours\n\n# next\nother: 2",
            "# top\nmain:\n  nodes: 1  # ours\n  failover: {restart: true}\n"
            "  ladder: [stop, {dead_man: {}}]\n\n# next\nother: 2",
        ),
        (
            "main:\n  ladder:\n  - stop # first\n  failover:\n      mode: manual\n",
            "main:\n  ladder:\n  - stop # first\n  - {dead_man: {}}\n  failover:\n"
            "      mode: manual\n      restart: true\n",
        ),
        (
            "main: {failover: {}, ladder: [stop, ]}  # short\n",
            "main: {failover: {restart: true}, ladder: [stop, {dead_man: {}}, ]}  # short\n",
        ),
        (
            "main:\r\n  failover:{host: ::1}\r\n",
            "main:\r\n  failover:{host: ::1, restart: true}\r\n"
            "  ladder: [stop, {dead_man: {}}]\r\n",
        ),
    ],
)
def test_additions_follow_the_existing_layout(before, after):
    assert with_additions(before, ADDITIONS) == after


@pytest.mark.parametrize(
    "text",
    [
        "other:\n  failover: &shared {mode: manual}\nmain:\n  failover: *shared\n",
        "main:\n  failover: {restart: false}\n",
    ],
)
def test_shared_section_or_existing_value_is_not_edited(text):
    assert with_additions(text, ADDITIONS) is None


@pytest.mark.parametrize("seed", range(40))
def test_any_layout_gets_the_additions_and_keeps_every_character(seed):
    rng = random.Random(seed)
    sections = [("nodes", {"a": {"b": "x\ny"}}), ("failover", {"mode": "m"}), ("ladder", ["stop"])]
    main = dict(rng.sample(sections, rng.randint(1, 3)))
    text = yaml.safe_dump(
        {"main": main, "other": 1}, default_flow_style=rng.choice([True, False, None]),
        indent=rng.randint(2, 6), width=rng.choice([20, 200]), sort_keys=False,
    )  # fmt: skip
    edited = with_additions(text, ADDITIONS)
    assert edited is not None, text
    failover = {**main.get("failover", {}), "restart": True}
    expected = {**main, **ADDITIONS["main"], "failover": failover}
    assert yaml.safe_load(edited) == {"main": expected, "other": 1}
    remaining = iter(edited)
    assert all(character in remaining for character in text)
