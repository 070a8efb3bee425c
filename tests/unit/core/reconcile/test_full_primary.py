"""A primary without a free connection is managed through what its host reports."""

from dataclasses import replace

from failoverd.core.facts.cluster import NOT_TRIED, Outcome
from failoverd.core.facts.dead_man import Phase
from tests.support.builders import gone, healthy, look, says, streaming
from tests.support.dead_man import BOTH, armed, well
from tests.support.keeper import WITH_KEEPER
from tests.support.strict_pair import StrictPair


def seen_on_host(primary):
    def node(name, at):
        refused = look(Outcome.TOO_MANY_CONNECTIONS, at)
        return replace(primary(name, at), held=NOT_TRIED, fresh=refused)

    return node


def test_switch_is_disarmed_once_that_has_lasted():
    daemon = armed(replace(BOTH, max_unseen_writes_s=30.0))
    phases = [
        daemon.sees(seen_on_host(well()), streaming()).machine.dead_man.phase for _ in range(6)
    ]
    assert (phases[0], phases[-1]) == (Phase.ARMED, Phase.DISARMING)


def test_hanging_commits_come_before_the_refused_connections():
    pair = StrictPair().runs().sees(seen_on_host(healthy(sync=WITH_KEEPER)), gone())
    first_line = pair.status["headline"][0]
    assert first_line.startswith("Commits hang")
    assert pair.status["next_steps"][-1]["command"] == "failoverd relax --for 1h"


def test_way_out_is_suggested_if_the_host_cannot_query_it_either():
    pair = StrictPair().runs().sees(says(Outcome.TOO_MANY_CONNECTIONS), gone())
    assert "Commits hang" not in pair.screen
    first_line = pair.screen.splitlines()[0]
    assert "commits may be waiting" in first_line
    assert ": failoverd relax --for 1h\n" in pair.screen
