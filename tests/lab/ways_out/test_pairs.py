"""The seeds of `make ways-out` cover what the campaign claims to play."""

from tests.lab.ways_out.complications import COMPLICATIONS
from tests.lab.ways_out.endings import ENDINGS
from tests.lab.ways_out.pairs import Pair
from tests.lab.ways_out.situations import SITUATIONS


def test_first_hundred_seeds_cover_every_situation_ending_and_complication():
    pairs = [Pair.of_seed(seed) for seed in range(1, 101)]

    assert {pair.situation for pair in pairs} == set(SITUATIONS)
    assert {pair.complication for pair in pairs} == {"", *COMPLICATIONS}
    assert {(pair.ending, pair.layout.has_keeper) for pair in pairs} == {
        (ending, has_keeper) for ending in ENDINGS for has_keeper in (False, True)
    }
