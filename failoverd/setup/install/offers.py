"""Offers the keeping of logical slots."""

from __future__ import annotations

from dataclasses import replace

from failoverd.setup.hosts.findings import Member
from failoverd.setup.install import logical_slots
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.draft import Draft


def with_kept_slots(dialogue: Dialogue, draft: Draft, primary: Member) -> Draft:
    """Offer `logical_slots: keep` if the primary has logical slots, and add it if accepted."""
    if not (offer := logical_slots.offer_text(draft.cluster, primary)):
        return draft
    dialogue.say(f"\n{offer}")
    text = logical_slots.with_kept_slots(draft.text, draft.name)
    if not (text and dialogue.asks and dialogue.ask("Keep the logical slots?", default=False)):
        dialogue.say(f"To keep them, add `{logical_slots.SETTING}` to the cluster's configuration.")
        return draft
    cluster = draft.cluster.model_copy(update={"logical_slots": "keep"})
    stored = draft.stored or draft.text
    return replace(draft, text=text, cluster=cluster, stored=stored, keeps_slots=True)
