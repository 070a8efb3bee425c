"""Writes what `--no-auto-recovery`, `--auto-recovery` and `--no-start-gate` ask for."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from failoverd.config.document import ConfigurationErrors
from failoverd.core.facts.acceptance import is_accepted
from failoverd.core.readiness.recovery_checks import WITHOUT_GATE
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.editing.yaml_edit import flow, with_additions, without
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.install.draft import Draft

BY_OPERATOR: Mapping[tuple[str, str], Any] = {
    ("failover", "max_commit_stall"): None,
    ("failover", "cooldown_mode"): "strict",
    ("failover", "restart_without_standbys"): False,
    ("fencing", "ladder"): ["stop"],
    ("rebuild", "automatic"): False,
}
"""The value for each section and key with which failoverd waits for an operator."""


def with_recovery_option(draft: Draft, *, is_wanted: bool | None) -> Draft:
    """Return the draft as the option demands. Raises SetupError if the edit is unsafe."""
    if is_wanted is None:
        return draft
    written = draft.cluster.model_dump(mode="json", exclude_unset=True)
    values = {(s, key): written[s][key] for s, key in BY_OPERATOR if key in written.get(s, ())}
    if not is_wanted:
        for (section, key), value in BY_OPERATOR.items():
            draft = draft if (section, key) in values else _with_key(draft, section, key, value)
    elif values == BY_OPERATOR:  # Fewer of them are the operator's own, and stay.
        for section, key in BY_OPERATOR:
            is_last = getattr(draft.cluster, section).model_fields_set == {key}
            place = ("clusters", draft.name, section, *(() if is_last else (key,)))
            draft = _edited(draft, without(draft.text, place), f"remove {section}.{key}")
    elif draft.cluster.fencing.dead_man is None:
        draft = _with_switch(draft, values["fencing", "ladder"])
    return draft


def with_accepted_absence_of_gate(draft: Draft) -> Draft:
    """Return the draft for `--no-start-gate`, whose hosts then pass `check`. Raises SetupError."""
    accepted = draft.cluster.accept_differences
    if is_accepted(WITHOUT_GATE, accepted):
        return draft
    keys = {"clusters": {draft.name: {"accept_differences": [*accepted, WITHOUT_GATE]}}}
    change = f"add {WITHOUT_GATE} to accept_differences"
    draft = _edited(draft, with_additions(draft.text, keys), change)
    if "ladder" in draft.cluster.fencing.model_fields_set:
        return draft
    # The default switch needs the gate. An existing cluster must not gain one that does not.
    draft = _with_key(draft, "fencing", "ladder", ["stop"])
    return draft if draft.exists else _with_switch(draft, ["stop"])


def _with_switch(draft: Draft, ladder: Sequence[Any]) -> Draft:
    keys = _keys(draft, "fencing", "ladder", [*ladder, {"dead_man": {}}])
    change = "add {dead_man: {}} at the end of fencing.ladder"
    try:
        return _edited(draft, with_additions(draft.text, keys), change)
    except ConfigurationErrors:  # The switch needs `stop`.
        return draft


def _keys(draft: Draft, section: str, key: str, value: Any) -> Mapping[str, Any]:
    return {"clusters": {draft.name: {section: {key: value}}}}


def _with_key(draft: Draft, section: str, key: str, value: Any) -> Draft:
    text = with_additions(draft.text, _keys(draft, section, key, value))
    return _edited(draft, text, f"set {section}.{key} to {flow(value)}")


def _edited(draft: Draft, text: str | None, change: str) -> Draft:
    if text is None:
        raise SetupError(
            f"setup cannot edit {draft.file} safely, for example because it uses YAML anchors."
            f" Nothing was changed.\nMake this change by hand, then run this again: {change}"
        )
    edited = load_text(text).clusters[draft.name]
    sections = {
        key: getattr(edited, key)
        for key in ("failover", "fencing", "rebuild", "accept_differences")
    }
    return replace(
        draft, text=text, cluster=draft.cluster.model_copy(update=sections),
        stored=draft.stored or draft.text, recovery_changes=(*draft.recovery_changes, change),
    )  # fmt: skip
