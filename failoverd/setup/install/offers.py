"""Offers automatic recovery and the keeping of logical slots."""

from __future__ import annotations

from dataclasses import replace

from failoverd.config.replication import is_synchronous_written
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.install import auto_recovery, logical_slots
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.options import Options


def should_recover(options: Options, dialogue: Dialogue, draft: Draft) -> bool:
    """Return whether to write the settings for automatic recovery, asking if necessary.

    The default is yes for a new configuration, and no for an existing one.
    """
    if not draft.offer or options.auto_recovery is False:
        return False
    cluster = draft.cluster
    is_managed = is_synchronous_written(cluster) and cluster.synchronous != "unmanaged"
    dialogue.say(f"\n{auto_recovery.explanation(draft.offer, is_synchronous=is_managed)}")
    if options.verbose or draft.exists:
        dialogue.say("\n  ".join(["The settings:", *auto_recovery.as_lines(draft.offer)]))
    if draft.text_with_offer is None:
        advice = (
            f"setup cannot add these settings to {draft.file} safely, for example because YAML"
            " anchors share the section. Add them by hand, then run: failoverd reload"
        )
        if options.auto_recovery:
            raise SetupError(f"{advice}\nNothing was changed.")
        dialogue.say(advice)
        return False
    if options.auto_recovery:
        return True
    if dialogue.asks:
        return dialogue.ask("Recover automatically?", default=not draft.exists)
    if draft.exists:
        dialogue.say(
            "The settings for automatic recovery were not added. To add them:\n"
            "  failoverd setup --auto-recovery"
        )
    return not draft.exists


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
