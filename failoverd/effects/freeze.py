"""Detach a standby from its upstream (freeze it), and reattach it later (thaw it).

The standby's settings are saved in the journal before it is detached, without a password.
"""

import base64
from collections.abc import Iterable

from failoverd.config.conninfo import parse_conninfo
from failoverd.core.facts.evidence import Frozen, SavedSettings
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.state.effects import Freeze, ReadSettings, Thaw
from failoverd.core.state.results import FROZEN_ALREADY, STALE_EPOCH, FrozenAt, SettingsRead, Thawed
from failoverd.effects.attempt import Attempt, failure_text
from failoverd.effects.conninfo import (
    PASSFILE,
    passfile_line,
    passfile_password,
    split_password,
    write_conninfo,
)
from failoverd.effects.context import EffectContext
from failoverd.transport.host import HostAnswer, HostExit

SETTINGS = (
    "primary_conninfo",
    "primary_slot_name",
    "max_standby_archive_delay",
    "max_standby_streaming_delay",
)


async def read_settings(effect: ReadSettings, context: EffectContext) -> SettingsRead:
    """Read the settings that detaching a standby would overwrite."""
    attempt = Attempt(context, effect.node, "not_read")
    answer = await _ask_settings(attempt)
    values = {name: _saved(answer, name) for name in SETTINGS}
    options, password = split_password(values["primary_conninfo"] or "")
    if password and await _store_password(attempt, password):
        values["primary_conninfo"] = write_conninfo({**options, "passfile": PASSFILE})
    saved = SavedSettings(tuple(values.items()))
    return SettingsRead(saved, attempt.evidence(f"Saved the settings of {effect.node}"))


async def read_login(attempt: Attempt) -> dict[str, str]:
    """Return a standby's connection options with its password. Raises NotDone or NotUnderstood."""
    answer = await _ask_settings(attempt, method="login")
    options = parse_conninfo(_saved(answer, "primary_conninfo") or "")
    if options.get("passfile") == PASSFILE and (line := _saved(answer, "passfile")):
        options.setdefault("password", passfile_password(line))
    return options


async def _ask_settings(attempt: Attempt, **arguments: str) -> HostAnswer:
    answer = await attempt.ask("settings", attempt.context.limits.freeze_s, **arguments)
    if answer.field("already_frozen") == "yes":
        raise attempt.not_done(failure_text(answer), FROZEN_ALREADY)
    return attempt.done(answer)


async def _store_password(attempt: Attempt, password: str) -> bool:
    """Have the host keep the password, so that the journal need not. Return whether it does."""
    limit_s = attempt.context.limits.freeze_s
    answer = await attempt.ask("settings", limit_s, secret_passfile=passfile_line(password))
    return answer.done and answer.field("stored_password") == "yes"


def _saved(answer: HostAnswer, setting: str) -> str | None:
    if answer.field(f"saved_{setting}_unset") == "yes":
        return None
    return base64.b64decode(answer.field(f"saved_{setting}_b64")).decode(errors="surrogateescape")


async def freeze(effect: Freeze, context: EffectContext) -> FrozenAt:
    """Detach a standby from its upstream, so that its WAL position stops advancing."""
    attempt = Attempt(context, effect.node, "not_frozen", effect.epoch)
    method = {"method": "hold"} if effect.ignores_archive else {}
    answer = await attempt.act_now("freeze", context.limits.freeze_s, **method)
    attempt.done(answer, STALE_EPOCH if answer.exit_status == HostExit.STALE_EPOCH else "")
    try:
        position = Lsn.parse(answer.field("position"))
        timeline = Timeline(int(answer.field("timeline") or "0"))
    except ValueError:
        raise attempt.not_done("the standby's WAL position could not be parsed") from None
    context.frozen_at[effect.node, effect.epoch] = context.boottime()
    frozen = Frozen(effect.node, position, timeline, effect.saved)
    return FrozenAt(frozen, attempt.evidence(f"{effect.node} has WAL up to {position}"))


async def thaw(effect: Thaw, context: EffectContext) -> Thawed:
    """Reattach a detached standby to its upstream by restoring its saved settings."""
    attempt = Attempt(context, effect.node, "not_thawed", effect.epoch)
    for key in [key for key in context.frozen_at if key[0] == effect.node]:
        del context.frozen_at[key]
    restore = settings_to_restore(effect.saved.values) or {"forgotten": "yes"}
    attempt.done(await attempt.act_now("thaw", context.limits.freeze_s, **restore))
    return Thawed(attempt.evidence(f"{effect.node}'s replication settings were restored"))


def settings_to_restore(settings: Iterable[tuple[str, str | None]]) -> dict[str, str]:
    """Encode settings as host program arguments. A value of None resets the setting."""
    return {
        f"restore_{name}_{'unset' if value is None else 'b64'}": "yes"
        if value is None
        else base64.b64encode(value.encode(errors="surrogateescape")).decode()
        for name, value in settings
    }
