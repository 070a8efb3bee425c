"""Report what the loss of each site would mean."""

from dataclasses import replace

from failoverd.core.readiness import decisions
from failoverd.core.readiness.fixes import here
from failoverd.core.readiness.survey import Check, OfCluster, Row, Survey, not_known, passes, warns


def sites(survey: Survey) -> Check | None:
    """Writes would go on after the loss of any [site](sites.md) other than the primary's."""
    home = survey.policy.site_of(survey.primary)
    if not home:
        return None
    if not survey.site_losses or not survey.found.own.in_daemon:
        return not_known("only a daemon with a working primary can predict the loss of a site")
    text = " ".join(loss.sentence for loss in survey.site_losses)
    if all(loss.is_survived for loss in survey.site_losses if loss.site != home):
        return replace(passes(text), is_note=True)
    return warns(
        decisions.SITE_NOT_SURVIVED,
        text,
        here("run failoverd and its keeper in a third site (docs/sites.md)"),
    )


ROWS: tuple[Row, ...] = (OfCluster(sites),)
