"""The figures that are settled at their measured values, and when a run has regressed from them.

Each figure is judged beside a baseline from the same run, because machines differ in speed. The
values do not follow docs/performance.md, since every run rewrites that page, and a series of small
regressions would then pass.
"""

import sys
from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Bound:
    name: str
    settled: float
    settled_baseline: float
    margin: float = 0.25
    """The allowance for noise, as a share of the expected figure."""
    unit: str = "s"

    def limit(self, baseline: float) -> float:
        """Return the highest figure that passes beside this baseline.

        Part of a figure is work, which grows with the baseline, and part is timers, which do not.
        The expected figure keeps either the settled ratio or the settled difference, whichever
        gives more.
        """
        by_ratio = baseline * self.settled / self.settled_baseline
        by_difference = baseline + self.settled - self.settled_baseline
        return max(by_ratio, by_difference) * (1 + self.margin)

    def regressions(self, figure: float, baseline: float) -> list[str]:
        """Return a sentence if the figure exceeds the limit, and otherwise nothing."""
        limit = self.limit(baseline)
        if figure <= limit:
            return []
        return [
            f"{self.name} is {figure:.2f} {self.unit}, above the limit of {limit:.2f} {self.unit}"
            f" for a baseline of {baseline:.2f} {self.unit}."
        ]


IDLE_CPU = Bound("The idle CPU", 2.30, 2.93, unit="%")
"""The baseline is Patroni with `loop_wait: 1`."""
REMOTE_STANDBY = Bound("The outage with a remote standby", 0.58, 0.34)
"""The baseline is a local pair."""
COPIED_SLOT = Bound("The outage with a copied slot", 0.90, 0.31)
SYNCHRONIZED_SLOT = Bound("The outage with a synchronized slot", 0.32, 0.31, margin=0.5)
"""The baseline of both has no slot. This one is so short that scheduling alone adds a quarter."""
VIRTUAL_IP = {
    "switchover": Bound("The virtual IP's outage in a switchover", 2.95, 0.99),
    "crash": Bound("The virtual IP's outage after a crash", 3.32, 1.23),
    "lost host": Bound("The virtual IP's outage after a lost host", 7.20, 4.29, margin=0.15),
}
"""The baseline is the direct client."""
LARGE_OUTAGE = {
    "crash": Bound("The outage after a crash", 1.2, 1.4, margin=0.5),
    "lost host": Bound("The outage after a lost host", 9.7, 22.1),
    "switchover": Bound("The outage in a switchover", 1.3, 1.4, margin=0.5),
}
"""The baseline is Patroni, whose short outages vary by its polling period of one second."""
LARGE_REJOIN = {
    "crash": Bound("The rejoin after a crash", 6.3, 5.9, margin=0.5),
    "lost host": Bound("The rejoin after a lost host", 9.5, 17.5),
    "switchover": Bound("The rejoin after a switchover", 3.1, 2.7, margin=0.6),
}
"""The baseline is Patroni, measured later, when the machine's speed may differ by a quarter."""
LARGE_FOOTPRINT = {
    "mb": Bound("The daemon's memory", 111, 104, margin=0.15, unit="MB"),
    "cpu": Bound("The daemon's CPU", 0.61, 0.61, unit="%"),
}
"""The baseline is a daemon that watches an empty database."""


def exit_on(regressions: Iterable[str]) -> None:
    """Print the regressions and exit with status 1, if there are any."""
    if lines := [f"Regression: {regression}" for regression in regressions]:
        sys.exit("\n".join(lines))
