"""The pages that are generated from the source, so that they cannot drift from it."""

from collections.abc import Callable, Mapping
from pathlib import Path

from failoverd.core.diagnosis.diagnosis import ROWS
from failoverd.core.readiness.checks import NAMES
from failoverd.core.readiness.checks import ROWS as CHECKS
from failoverd.core.readiness.concerns import Weight
from failoverd.core.readiness.recovery_time import MEANING
from failoverd.core.readiness.server_checks import SETTINGS, concern_of_setting
from failoverd.core.state.effect_traits import TRAITS
from tests.docs.configuration_page import page as configuration
from tests.docs.manual import completion, manual
from tests.docs.metrics_page import page as metrics
from tests.docs.rehearsals import REHEARSALS, Rehearsal
from tests.support.concerns import declared_concerns

DOCS = Path(__file__).parents[2] / "docs"

WHEN = {
    "never": "never",
    "at_once": "at once",
    "after_two_looks": "after two probes, or after the threshold if one was inconclusive",
    "after_threshold": "after the threshold",
    "after_recovery_limit": "after `detection.recovery_limit`",
    "by_clean_stop_policy": "after the threshold, if `failover.on_clean_stop: failover` and"
    " [nothing is lost](data-loss.md#planned-work-keeps-it)",
    "by_half_hung_policy": (
        "after `detection.half_hung_after`, if `failover.on_half_hung: failover`"
    ),
    "when_shutting_down_for_ever": (
        "never, but a shutdown that takes longer than `detection.recovery_limit` counts as"
        " `stopped`"
    ),
    "by_unwritable_policy": "after the threshold, if `failover.on_unwritable: failover`",
}


def diagnoses() -> str:
    """Return a table of the diagnoses, in the order in which they are tested."""
    lines = ["| diagnosis | the primary's condition | triggers a failover |", "|---|---|---|"]
    lines += [f"| `{row.diagnosis}` | {row.sentence} | {WHEN[row.fails_over]} |" for row in ROWS]
    return "\n".join(lines)


def rehearsals() -> str:
    """Return a table of the actions, with their rehearsals and the checks that report them."""
    actions: dict[Rehearsal, list[str]] = {}
    for effect, rehearsal in REHEARSALS.items():
        actions.setdefault(rehearsal, []).append(TRAITS[effect].description.format(node="a node"))
    lines = ["| action | rehearsal | checks |", "|---|---|---|"]
    for rehearsal, names in actions.items():
        checks = ", ".join(f"`{check}`" for check in rehearsal.checks)
        lines.append(f"| {'; '.join(dict.fromkeys(names))} | {rehearsal.how} | {checks} |")
    return "\n".join(lines)


def with_part(page: str, name: str, part: Callable[[], str]) -> str:
    """Return a written page with the part between the markers called `name` regenerated."""
    begin, end = f"<!-- {name}: begin -->", f"<!-- {name}: end -->"
    before, _, rest = (DOCS / page).read_text().partition(begin)
    _, found, after = rest.partition(end)
    assert found, f"{page} has no {end}"
    return f"{before}{begin}\n{part()}\n{end}{after}"


DEGRADES = {Weight.HAZARD: "yes", Weight.POLLED: "yes", Weight.CAUTION: "no"}


def degrading_warnings(check: str) -> str:
    """Return the faults for which this check warns, and which degrade the verdict."""
    concerns = (c for c in declared_concerns() if c.check == check)
    texts = (c.text.format(node="pg2") for c in concerns if c.weight is not Weight.CAUTION)
    return " ".join(dict.fromkeys(texts))


def readiness() -> str:
    """Return the page that lists the readiness checks, the fault kinds and harmful settings."""
    means = (" ".join((row.judge.__doc__ or "").split()) for row in CHECKS)
    checks = "\n".join(
        f"| `{name}` | {meaning} | {degrading_warnings(name)} |"
        for name, meaning in zip(NAMES, means, strict=True)
    )
    faults = "\n".join(f"| `{fault}` | {meaning} |" for fault, meaning in MEANING.items())
    settings = "\n".join(
        f"| `{name}` | {where} | {harm} | {DEGRADES[concern_of_setting(name).weight]} |"
        for name, harm, where, _ in SETTINGS
    )
    return f"""\
# Would a failover work now?

`failoverd check` answers this question, and prints a fix for each problem. It changes nothing,
works with or without a daemon, and exits with 1 if a check fails. Most failures on a standby count
only as warnings if another standby could take over. `?` means that a result is unknown, because
something else failed first.

The daemon runs the same checks every five minutes and right after a change of roles, but never
during a failover. It publishes the result as the metric `failoverd_ready`. So that it notices a
repair soon, it repeats the checks every 45 s while one fails, and for 15 minutes after a warning
has degraded [the verdict](monitoring.md#the-verdict). It runs the [rehearsals](#rehearsals) only
once an hour, like the steps whose cost grows with the number of tables and indexes.
It lists the primary's unlogged data every one or two minutes if there is any, and otherwise every
five. A slow host is asked less often.

A check that times out never passes. It shows its last completed result and that result's age, as a
failure if it was one, and otherwise as a warning. A stop, restart, reload or change of roles
discards that result. The verdict is degraded if a rehearsal, a comparison of the nodes, or the test
of a host's programs, disks or configuration has not completed for two hours (`overdue` in JSON).

In the last column, pg2 stands for any node.

| check | passes if | warnings that [degrade the verdict](#which-warnings-degrade-the-verdict) |
|---|---|---|
{checks}

## Which warnings degrade the verdict

A warning never prevents a failover, and changes neither the exit status nor `failoverd_ready`. It
degrades [the verdict](monitoring.md#the-verdict) if it is a known fault that one ordinary event,
such as a restart, a dropped connection or a failover, would turn into an outage, a loss, a broken
backup or a node that stays out of the cluster. `status` then shows the fault and its fix (`hazard`
in JSON). A standby's failure that is only a warning degrades the verdict too.

After a repair, run `failoverd check`, which updates the verdict at once. Otherwise the daemon
notices the repair within two minutes. That takes up to six for a difference between nodes, a
fencing method or a warning that is over 15 minutes old.

A warning does not count on a node in maintenance. On a node with `priority: never`, it does not
count if it would matter only to a primary. To accept a check's warnings, add `warning:CHECK` to
[`accept_differences`](differences.md#accepting-a-difference).

## The longest outage

`failoverd check --all` shows the worst-case outage for each kind of fault. It adds up the
configured timeouts and the time to copy (at 10 MB/s) and replay (at 30 MB/s) the WAL that the
standby lacks now. The check `rto` fails if the total exceeds `failover.rto`. The
[measured outages](performance.md) are much shorter, because a step rarely runs until its timeout.
An overloaded host can exceed the total, because failoverd then retries the steps that have
timed out.

| fault | what happens |
|---|---|
{faults}

## Settings that harm a failover

| PostgreSQL setting | warning if it is | reason | degrades the verdict |
|---|---|---|---|
{settings}

## Rehearsals

`check` *rehearses* the steps of a failover: each host tries them harmlessly, with the real
credentials and over the real network path. Only a [drill](switchover.md#rehearse-a-failover) really
promotes a standby.

- Each node logs in to the others as it would after a failover, with
  `application_name='failoverd rehearsal'`. If a new primary refuses a standby's own credentials
  after a real failover, that standby permanently gets those of the `replication` role.
- A trial postmaster loads the configuration, the libraries and the TLS files, and exits before it
  opens a socket. It cannot find damaged data, and skips the TLS files if `ssl_passphrase_command`
  is set.
- Each node's settings are judged as they would apply after a change of roles or a reboot. Nothing
  is archived, so `check` cannot show that your repository accepts writes.

After a real failover or switchover, failoverd verifies that the new primary has the old one's table
data and slots, and that it archives. The results are in the report (`handover` in JSON), and a
failure is [notified](monitoring.md#notifications).

{rehearsals()}
"""


PAGES: Mapping[str, Callable[[], str]] = {
    "detection.md": lambda: with_part("detection.md", "diagnoses", diagnoses),
    "configuration.md": configuration,
    "readiness.md": readiness,
    "metrics.md": metrics,
    "../packaging/failoverd.8": manual,
    "../packaging/completions/failoverd.bash": lambda: completion("bash"),
    "../packaging/completions/_failoverd": lambda: completion("zsh"),
    "../packaging/completions/failoverd.fish": lambda: completion("fish"),
}
