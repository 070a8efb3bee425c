"""The published figures pass their benchmarks, and a regression fails them."""

import re

import pytest

from bench import bounds, idle, production, routes, slots
from bench.unattended import FAILOVERD, PATRONI
from tests.support.written import ROOT

PAGE = (ROOT / "docs" / "performance.md").read_text()


def section(name):
    return re.search(rf"<!-- {name}: begin -->(.*?)<!-- {name}: end", PAGE, re.DOTALL)[1]


def numbers(text):
    return [float(number) for number in re.findall(r"\d[\d.]*", text)]


def rows(name):
    """Return the first cell of each row of a section's table, with the numbers that follow it."""
    table = re.findall(r"^\| (.+?) \|(.*)\|$", section(name), re.MULTILINE)
    return [(title, numbers(cells)) for title, cells in table[1:]]


def idle_regressions(factor, _):
    percents = {setup: percent for setup, (percent,) in rows("idle")}
    return idle.regressions(percents | {FAILOVERD: factor * percents[FAILOVERD]})


def sites_regressions(factor, _):
    local_s, remote_s = (figures[-1] for _, figures in rows("sites"))
    return bounds.REMOTE_STANDBY.regressions(factor * remote_s, local_s)


def slots_regressions(factor, _):
    (_, baseline), *others = rows("slots")
    outages_s = {int(major): factor * figures[-1] for major, figures in others}
    return slots.regressions(outages_s, baseline[-1])


def routes_regressions(factor, _):
    return routes.regressions({
        fault: {"direct": [figures[1]], "virtual IP": [factor * figures[4]]}
        for fault, figures in rows("routes")
    })  # fmt: skip


def production_regressions(factor, directory):
    results = production.Results(directory)
    for fault, figures in rows("production"):
        for tool, scale, own in ((FAILOVERD, factor, figures[::2]), (PATRONI, 1, figures[1::2])):
            results.add(tool, fault, {"outage_s": scale * own[0], "rejoin_s": scale * own[1]})
    mb, cpu, empty_mb, empty_cpu = numbers(section("production").partition("Daemon:")[2])
    results.add(production.FOOTPRINT, production.LARGE, {"mb": factor * mb, "cpu": factor * cpu})
    results.add(production.FOOTPRINT, production.EMPTY, {"mb": empty_mb, "cpu": empty_cpu})
    return production.regressions(results)


BOUNDED_FIGURES = {
    idle_regressions: 1,
    sites_regressions: 1,
    slots_regressions: 2,
    routes_regressions: 3,
    production_regressions: 8,
}


@pytest.mark.parametrize("regressions", BOUNDED_FIGURES)
def test_published_figures_pass(regressions, tmp_path):
    assert list(regressions(1, tmp_path)) == []


@pytest.mark.parametrize(("regressions", "count"), BOUNDED_FIGURES.items())
def test_every_figure_fails_if_it_doubles(regressions, count, tmp_path):
    assert len(list(regressions(2, tmp_path))) == count


@pytest.mark.parametrize(("baseline", "limit"), [(1, 3.75), (2, 7.5), (0.5, 3.125)])
def test_limit_follows_the_baseline_of_the_same_run(baseline, limit):
    bound = bounds.Bound("The outage", settled=3, settled_baseline=1, margin=0.25)
    assert bound.regressions(limit, baseline) == []
    assert bound.regressions(limit + 0.01, baseline) != []


def test_only_a_regression_ends_the_benchmark_with_an_error():
    bounds.exit_on([])
    with pytest.raises(SystemExit, match="Regression: The idle CPU is 4"):
        bounds.exit_on(bounds.IDLE_CPU.regressions(4, 2.93))
