"""The pages of docs/ that are made from the source, so that they cannot drift from it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

from failoverd.core.diagnosis.diagnosis import ROWS
from failoverd.core.readiness.checks import NAMES
from failoverd.core.readiness.checks import ROWS as CHECKS
from failoverd.core.readiness.recovery_time import MEANING
from failoverd.core.readiness.server_checks import SETTINGS
from failoverd.core.reporting.explanation import RULES
from failoverd.core.state.states import StateName
from tests.docs.configuration_page import page as configuration
from tests.docs.manual import completion, manual
from tests.docs.metrics_page import page as metrics

DOCS = Path(__file__).parents[2] / "docs"

WHEN = {
    "never": "never",
    "after_two_looks": "after two looks; if one of them was less clear, after the threshold",
    "after_threshold": "after the threshold",
    "after_recovery_limit": "when `detection.recovery_limit` is spent",
    "by_clean_stop_policy": "after the threshold, if `failover.on_clean_stop: failover`",
    "by_half_hung_policy": (
        "after `detection.half_hung_after`, if `failover.on_half_hung: failover`"
    ),
    "when_shutting_down_for_ever": (
        "never; but one that is shutting down for longer than `detection.recovery_limit` counts as"
        " `stopped`"
    ),
    "by_unwritable_policy": "after the threshold, if `failover.on_unwritable: failover`",
}


def states() -> str:
    """Every state, with what decides in it."""
    lines = ["| state | what holds |", "|---|---|"]
    return "\n".join([*lines, *(f"| `{state}` | {RULES[state]} |" for state in StateName)])


def diagnoses() -> str:
    """Every row of evidence, in the order in which they are tried."""
    lines = ["| diagnosis | what is seen | calls for a failover |", "|---|---|---|"]
    lines += [f"| `{row.diagnosis}` | {row.sentence} | {WHEN[row.fails_over]} |" for row in ROWS]
    return "\n".join(lines)


def with_part(page: str, name: str, part: Callable[[], str]) -> str:
    """A page written by hand, with what stands between its two marks of that name made anew."""
    begin, end = f"<!-- {name}: begin -->", f"<!-- {name}: end -->"
    before, _, rest = (DOCS / page).read_text().partition(begin)
    _, found, after = rest.partition(end)
    assert found, f"{page} has no {end}"
    return f"{before}{begin}\n{part()}\n{end}{after}"


def readiness() -> str:
    """Every check, with its meaning and its fix; and the kinds of fault with an objective."""
    means = (" ".join((row.judge.__doc__ or "").split()) for row in CHECKS)
    checks = "\n".join(f"| `{name}` | {one} |" for name, one in zip(NAMES, means, strict=True))
    faults = "\n".join(f"| `{fault}` | {meaning} |" for fault, meaning in MEANING.items())
    settings = "\n".join(f"| `{name}` | {where} | {harm} |" for name, harm, where, _ in SETTINGS)
    return f"""\
# Would a failover work now?

`failoverd check` says so, with a fix to paste for what is missing. It changes nothing, works with
or without a daemon, and ends with 1 if something fails. The daemon asks the same of each node every
two minutes (every 45 s while something fails), at once after a change of roles, and never during a
failover (`failoverd_ready`). What fails on a standby is a warning if another one could take over;
`?` means unknown, since something else failed first.

| check | passes if |
|---|---|
{checks}

## The longest outage

`failoverd check --all` tells how long an outage can be for each kind of fault. It adds up the time
limits of the configuration, and what the WAL takes that there is now to bring over (at 10 MB a
second) and to replay (at 30 MB). The check `rto` fails if that is longer than `failover.rto`.
[Measured](performance.md) outages are shorter.

| fault | what happens |
|---|---|
{faults}

## Settings that harm a failover

| setting of PostgreSQL | warned of if it is | because |
|---|---|---|
{settings}
"""


PAGES: Mapping[str, Callable[[], str]] = {
    "design.md": lambda: with_part("design.md", "states", states),
    "detection.md": lambda: with_part("detection.md", "diagnoses", diagnoses),
    "configuration.md": configuration,
    "readiness.md": readiness,
    "metrics.md": metrics,
    "../packaging/failoverd.8": manual,
    "../packaging/completions/failoverd.bash": lambda: completion("bash"),
    "../packaging/completions/_failoverd": lambda: completion("zsh"),
    "../packaging/completions/failoverd.fish": lambda: completion("fish"),
}
