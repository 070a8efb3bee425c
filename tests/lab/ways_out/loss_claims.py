"""Compares what `status` and the reports say about lost data with what is really missing."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from failoverd.core.facts.unreplicated import UnreplicatedKind

_CERTAIN = (
    UnreplicatedKind.UNLOGGED_TABLE,
    UnreplicatedKind.UNLOGGED_SEQUENCE,
    UnreplicatedKind.LOGICAL_SLOT,
)
"""The kinds whose loss a report states as a fact."""


@dataclass(frozen=True, slots=True)
class Truth:
    lost: Collection[str] = ()
    """The objects whose data is missing, without those that PostgreSQL alone would have lost."""
    intact: Collection[str] = ()
    lost_commits: int = 0
    is_complete: bool = True
    """Whether nothing else can be missing, such as a row that was committed asynchronously."""


@dataclass(frozen=True, slots=True)
class Report:
    document: Mapping[str, Any]
    text: str

    @property
    def losses(self) -> dict[str, str]:
        """The kind of each object that is listed as lost. A mention elsewhere does not count."""
        return {item["name"]: item["kind"] for item in self.document["unreplicated"]}

    @property
    def denies_loss(self) -> bool:
        return "succeeded" in self.text.partition("\n")[0] or "no data was lost" in self.text

    @property
    def counts_commits(self) -> bool:
        """Whether a former primary has commits of its own, even if none was acknowledged."""
        return any(side["commits"] for side in self.document["divergences"])


def loss_problem(verdict: Mapping[str, Any]) -> str:
    """Return the sentence in which the verdict of `status` reports a loss, or ""."""
    return next((p["sentence"] for p in verdict["problems"] if p["subject"] == "data_loss"), "")


def wrong_claims(truth: Truth, verdict: Mapping[str, Any], reports: Sequence[Report]) -> list[str]:
    """Return each false or missing statement. `reports` are those of the changes of primary."""
    return [*_wrong_reports(truth, reports), *_wrong_verdict(truth, verdict, reports)]


def _wrong_reports(truth: Truth, reports: Sequence[Report]) -> Iterator[str]:
    if unnamed := [name for name in truth.lost if not any(name in r.losses for r in reports)]:
        yield f"no report lists {unnamed} as lost"
    if truth.lost_commits and all(report.denies_loss for report in reports):
        yield f"no report admits that {truth.lost_commits} commits may be lost"
    for report in reports:
        number, losses = report.document["id"], report.losses
        if losses and report.denies_loss:
            yield f"report {number} claims success, although it lists {list(losses)}"
        if intact := [name for name in truth.intact if losses.get(name) in _CERTAIN]:
            yield f"report {number} lists {intact} as lost, which is not true"


def _wrong_verdict(
    truth: Truth, verdict: Mapping[str, Any], reports: Sequence[Report]
) -> Iterator[str]:
    problem = loss_problem(verdict)
    if truth.lost or truth.lost_commits:
        if not problem or verdict["level"] == "well":
            yield "status is not degraded by the loss"
    elif truth.is_complete and not any(report.counts_commits for report in reports):
        claims = [problem, *(report.text.partition("\n")[0] for report in reports)]
        for claim in claims:
            if "Data was lost" in claim or "with data loss" in claim:
                yield f"nothing is missing, but failoverd says: {claim}"
