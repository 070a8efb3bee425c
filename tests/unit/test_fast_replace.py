import dataclasses

import pytest

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import NOT_TRIED, Look, Outcome
from failoverd.fast_replace import replace


@pytest.mark.parametrize(
    ("value", "changes"),
    [(Memory(version=150020), {"blinded": True}), (NOT_TRIED, {"outcome": Outcome.OK})],
    ids=["of many fields", "with slots"],
)
def test_replace_matches_dataclasses_replace(value: Memory | Look, changes: dict[str, object]):
    before = dataclasses.replace(value)
    changed = replace(value, **changes)  # type: ignore[arg-type]
    assert changed == dataclasses.replace(value, **changes)  # type: ignore[arg-type]
    assert value == before != changed
    with pytest.raises(dataclasses.FrozenInstanceError):
        setattr(changed, next(iter(changes)), None)
