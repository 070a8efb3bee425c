"""Offers automatic recovery, the keeper and the keeping of logical slots."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install import auto_recovery, keeper, logical_slots
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.options import Options


def should_recover(options: Options, dialogue: Dialogue, draft: Draft) -> bool:
    """Return whether to write the settings for automatic recovery, asking if necessary.

    The default is yes for a new configuration, and no for an existing one.
    """
    if not draft.offer or options.auto_recovery is False:
        return False
    is_strict = draft.cluster.synchronous == "strict"
    dialogue.say(f"\n{auto_recovery.explanation(draft.offer, is_strict=is_strict)}")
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


def with_requested_keeper(
    options: Options, dialogue: Dialogue, draft: Draft, servers: Sequence[Member], local: Shell
) -> Draft:
    """Add the keeper if `--keeper` was given, or if this host replaces one that ran a keeper."""
    inherited = "" if draft.exists or options.keeper is False else keeper.mode_in_use(servers)
    if draft.cluster.keeper is not None:
        for warning in keeper.commit_warnings(draft.cluster, servers):
            dialogue.say(warning)
        return draft
    if not (options.keeper or inherited):
        return draft
    if not options.keeper:
        dialogue.say("\nThis cluster has a keeper, which moves here unless you pass --no-keeper.")
    try:
        offer = keeper.offer_keeper(draft.text, draft.name, servers, local, inherited or "strict")
    except SetupError as error:
        raise SetupError(f"cannot add the keeper: {error}\nNothing was changed.") from None
    dialogue.say(f"\n{offer.explanation}" if options.keeper else offer.costs)
    return draft.with_keeper(offer)


def _offers_keeper(
    options: Options, dialogue: Dialogue, draft: Draft, servers: Sequence[Member]
) -> bool:
    is_pair = len(draft.cluster.nodes) + len(draft.unconfigured) == 2
    has_gates = any(member.host.has_start_gate for member in servers)
    repairs_gates = options.start_gate and (has_gates or not dialogue.asks)
    is_repair = draft.exists and (repairs_gates or len(servers) < len(draft.cluster.nodes))
    return is_pair and draft.cluster.keeper is None and options.keeper is None and not is_repair


def accepted_keeper(
    options: Options, dialogue: Dialogue, draft: Draft, servers: Sequence[Member], local: Shell
) -> keeper.Offer | None:
    """Offer the keeper to a cluster of two nodes, and return the offer if the operator accepts."""
    if not _offers_keeper(options, dialogue, draft, servers):
        return None
    try:
        offer = keeper.offer_keeper(draft.text, draft.name, servers, local)
    except SetupError as error:
        dialogue.say(f"\nThe keeper (docs/keeper.md) is not offered: {error}")
        return None
    dialogue.say(f"\n{offer.explanation}")
    if not dialogue.asks:
        dialogue.say("To add the keeper: failoverd setup --keeper")
        return None
    return offer if dialogue.ask("Add the keeper?", default=False) else None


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


def sets_up_keeper(options: Options, draft: Draft) -> bool:
    """Return whether this run adds the keeper, or was asked to complete its setup."""
    return bool(options.keeper or draft.keeper_settings)
