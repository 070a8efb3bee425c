"""Asks all questions of `failoverd setup` in their order, before any change is planned."""

from collections.abc import Sequence
from dataclasses import dataclass

from failoverd.config.models import Cluster
from failoverd.setup.editing.templates import Templates
from failoverd.setup.hosts.findings import Member
from failoverd.setup.install.access import Access, choose_access
from failoverd.setup.install.answers import gather_answers
from failoverd.setup.install.discovery import Discovery
from failoverd.setup.install.draft import Draft, draft_configuration
from failoverd.setup.install.recovery_option import (
    with_accepted_absence_of_gate,
    with_recovery_option,
)
from failoverd.setup.install.run import Run
from failoverd.setup.install.safeguards import Safeguards, choose_safeguards
from failoverd.setup.install.synchronous import with_synchronous
from failoverd.setup.planning.plan import with_found
from failoverd.text import they


@dataclass(frozen=True, slots=True)
class Choices:
    """Everything that was decided before the changes can be worked out."""

    templates: Templates
    draft: Draft
    access: Access
    safeguards: Safeguards

    @property
    def servers(self) -> Sequence[Member]:
        return self.safeguards.servers

    @property
    def cluster(self) -> Cluster:
        """Return the drafted settings, completed with what was found on the servers."""
        return with_found(self.draft.cluster, self.servers)


def make_choices(run: Run, discovery: Discovery) -> Choices:
    """Decide what to set up. Raises SetupError if the options cannot be met."""
    options, dialogue, servers = run.options, run.dialogue, discovery.servers
    if (hosts := [host.target for host in discovery.newcomers]) and run.existing is None:
        dialogue.say(
            f"{they(hosts, 'runs', 'run')} no server of this cluster."
            " Setup will offer to create a standby there."
        )
    answers = gather_answers(run, discovery)
    draft = draft_configuration(run, discovery, answers)
    draft = with_synchronous(run, draft, servers, answers.templates)
    access = choose_access(run, answers, draft, discovery)
    safeguards = choose_safeguards(run, answers, draft, servers, access.replacement)
    draft = with_recovery_option(draft, is_wanted=options.auto_recovery)
    if options.start_gate is False and not any(m.host.has_start_gate for m in safeguards.servers):
        draft = with_accepted_absence_of_gate(draft)
    return Choices(answers.templates, draft, access, safeguards)
