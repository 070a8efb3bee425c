"""Plans the last steps, which write the configuration and start the service on this host."""

from collections.abc import Sequence

from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.editing.yaml_edit import without
from failoverd.setup.hosts import keeper_service
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.install.draft import Draft
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step


def final_steps(draft: Draft, local: Shell, earlier: Sequence[Step], *, starts: bool) -> list[Step]:
    """Return the setup steps that write the configuration file and start the failoverd service.

    They run after all other steps, so that the file exists only once it is usable.
    """
    path, text, final = str(draft.file), draft.text, []
    if not draft.exists:
        group = f":{daemon}" if (daemon := daemon_user(local)) else ""
        step = steps.new_file("", f"{path}: the configuration", path, text, mode="640", owner=group)
        final.append(step.routine(path))
    else:
        if draft.stored:
            what = "synchronous replication" if draft.replication_settings else "settings"
            lines = [f"{path}: {what} for cluster {draft.name}", *draft.replication_settings]
            lines += draft.recovery_changes
            final.append(steps.edited_file("\n".join(lines), path, draft.stored, draft.text))
        if draft.drops_mode:
            final.append(_mode_step(draft, text))
    changes_locally = any(step.node == "" for step in (*earlier, *final))
    is_stopped = local.run("systemctl is-active failoverd").status != 0
    is_stopped |= draft.cluster.keeper is not None and keeper_service.is_stopped(local)
    if starts and has_service(local) and (changes_locally or is_stopped):
        title = "enable and start failoverd.service"  # That also starts the keeper's unit.
        final.append(Step("", title, Kind.SERVICE, summary="failoverd.service"))
    return final


def _mode_step(draft: Draft, text: str) -> Step:
    """Return the step that removes `failover.mode` from this text. Raises SetupError."""
    mode, place = draft.cluster.failover.mode, ("clusters", draft.name, "failover")
    is_alone = load_text(text).clusters[draft.name].failover.model_fields_set == {"mode"}
    edited = without(text, place if is_alone else (*place, "mode"))
    if edited is None:
        raise SetupError(
            f"setup cannot edit {draft.file} safely, for example because it uses YAML anchors."
            f"\nRemove `mode: {mode}` by hand, then run this again. Nothing was changed."
        )
    title = f"{draft.file}: remove `mode: {mode}`, so that {draft.name} fails over automatically"
    return steps.edited_file(title, str(draft.file), text, edited)


def daemon_user(local: Shell) -> str:
    return "failoverd" if local.run("id -u failoverd").status == 0 else ""


def has_service(local: Shell) -> bool:
    script = "[ -d /run/systemd/system ] && systemctl cat failoverd >/dev/null 2>&1"
    return local.run(script).status == 0
