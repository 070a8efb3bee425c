"""Chooses `synchronous` and `keeper` for a configuration that does not have them.

The default is `managed`, with the keeper wherever one can run. Without `--keeper`, a written
`synchronous` and an operator's own synchronous_standby_names stay as they are, and nothing that
prevents the default fails the setup. A value that Patroni maintains is not the operator's own:
once Patroni is gone, nobody would drop a lost standby from it.
"""

from collections.abc import Sequence
from dataclasses import replace

from failoverd.config.replication import is_synchronous_written
from failoverd.core.failover.default_replication import is_operators_own
from failoverd.core.failover.sync_setting import is_in_own_format
from failoverd.setup.editing.config_edit import load_text
from failoverd.setup.editing.missing_lines import CONFIG, configuration_lines
from failoverd.setup.editing.templates import Templates
from failoverd.setup.editing.yaml_edit import with_additions
from failoverd.setup.execution.installed import live_daemons
from failoverd.setup.hosts.findings import Member, known_addresses
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.install import keeper
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.other_tools import patroni_replication
from failoverd.setup.install.run import Run
from failoverd.setup.steps import steps
from failoverd.setup.steps.synchronous import SETTING, names_keeper, noted_mode
from failoverd.text import hba_rule, listed


def with_synchronous(
    run: Run, draft: Draft, servers: Sequence[Member], templates: Templates
) -> Draft:
    """Return the draft with its kind of replication. Raises SetupError only for `--keeper`."""
    inherited = "" if draft.exists else inherited_mode(servers)
    if patroni := None if draft.exists else patroni_replication(servers[0]):
        inherited, draft = patroni[0], _with_count(draft, patroni[1])
    cluster, say = draft.cluster, run.dialogue.say
    is_written = is_synchronous_written(cluster)
    if run.options.keeper and not (is_written and cluster.keeper):
        mode = inherited or "strict"
        try:
            offer = keeper.offer_keeper(draft.text, draft.name, servers, run.local, mode)
        except SetupError as error:
            raise SetupError(f"cannot add the keeper: {error}\nNothing was changed.") from None
        say(f"\n{offer.explanation}")
        return draft.with_replication(offer)
    if is_written:
        for warning in keeper.commit_warnings(cluster, servers) if cluster.keeper else ():
            say(warning)
        return draft
    if draft.exists and _lacks_a_server(draft, servers):
        return draft  # This run is a repair, and the keeper could not log in to that server.
    if not patroni and (reason := _why_unmanaged(run, draft, servers)):
        say(f"\n{reason}")
        if draft.exists:
            return draft
        return draft.with_replication(keeper.without_keeper(draft.text, draft.name, "unmanaged"))
    return _with_default(run, draft, servers, templates, inherited or "managed")


def inherited_mode(servers: Sequence[Member]) -> str:
    """Return the `synchronous` value with which another host managed the servers, or ""."""
    settings = [member.server.sql["synchronous"] for member in servers]
    if (mode := noted_mode(servers[0])) and any(map(is_in_own_format, settings)):
        return mode
    if not any(map(names_keeper, settings)):
        return ""
    # Version 0.5.0 left no note, and wrote the setting on standbys only for `strict`.
    return "strict" if all(map(names_keeper, settings[1:])) else "managed"


def _with_count(draft: Draft, count: int) -> Draft:
    """Return a new draft with that `synchronous_count`, or with as many as there are standbys."""
    count = min(count, len(draft.cluster.nodes) - 1)
    keys = {"clusters": {draft.name: {"synchronous_count": count}}}
    text = (count > 1 and with_additions(draft.text, keys)) or draft.text
    return replace(draft, text=text, cluster=load_text(text).clusters[draft.name])


def _lacks_a_server(draft: Draft, servers: Sequence[Member]) -> bool:
    """Return whether a node was skipped. One that this run is going to build does not count."""
    to_build = len(draft.newcomers) - len(draft.unconfigured)
    return len(servers) + to_build < len(draft.cluster.nodes)


def _why_unmanaged(run: Run, draft: Draft, servers: Sequence[Member]) -> str:
    """Return why failoverd must leave synchronous_standby_names alone and what to do, or ""."""
    status = run.daemon.status() if draft.exists else None
    is_managed = bool(status and status["synchronous"]["mode"] != "unmanaged")
    is_managed = is_managed or bool(noted_mode(servers[0]))
    advice = f"write `synchronous: managed` in {draft.file}, then run: failoverd setup --keeper"
    for member in servers:
        setting = member.server.sql["synchronous"]
        if is_operators_own(setting, is_new=not is_managed):
            return (
                f"failoverd leaves your {SETTING} = '{setting}' on {member.name} as it is.\n"
                f"To let failoverd manage it, {advice}"
            )
    late = [m.name for m in servers if m.server.sql["apply_delay"] and not m.is_primary]
    if late and servers[0].server.sql["synchronous_commit"] == "remote_apply" and not is_managed:
        return (
            "Replication stays asynchronous, because commits would wait for the delayed replay on"
            f" {listed(late)} (synchronous_commit = remote_apply).\nEnd the delay, {advice}"
        )
    return ""


def _with_default(
    run: Run, draft: Draft, servers: Sequence[Member], templates: Templates, mode: str
) -> Draft:
    say = run.dialogue.say
    try:
        offer = _default_offer(run, draft, servers, templates, mode)
    except SetupError as error:
        say(f"\nThe kind of replication stays as it is, because {error}")
        return draft
    say(f"\n{offer.explanation}")
    if not (draft.exists and CONFIG in templates.files):
        return draft.with_replication(offer)
    # The hosts are prepared, so that the template's new lines need only a reload.
    lines = tuple(configuration_lines(str(draft.file), draft.text, offer.text))
    return replace(draft, cluster=offer.cluster, suggested_lines=lines)


def _default_offer(
    run: Run, draft: Draft, servers: Sequence[Member], templates: Templates, mode: str
) -> keeper.Offer:
    """Return the offer with the keeper, if one can run. Raises SetupError if the edit is unsafe."""
    cluster, notes = draft.cluster, []
    is_declined = run.options.keeper is False or "keeper" in cluster.model_fields_set
    if cluster.keeper is not None or not is_declined:
        try:
            offer = keeper.offer_keeper(draft.text, draft.name, servers, run.local, mode)
            if cluster.keeper is None:
                _refuse_unfit_host(draft, servers, templates)
        except SetupError as error:
            if cluster.keeper is not None or isinstance(error, keeper.UnsafeEditError):
                raise
            notes = [
                f"There is no keeper (docs/keeper.md): {error}",
                "To add it later: failoverd setup --keeper",
            ]
        else:
            return offer
    if names_keeper(servers[0].server.sql["synchronous"]):
        mode = "managed"  # Without its keeper, `strict` would stall where it did not before.
    offer = keeper.without_keeper(draft.text, draft.name, mode)
    otherwise = "stall" if mode == "strict" else "become asynchronous"
    lines = [
        f"Commits will wait for a standby, and {otherwise} while none keeps up:",
        f"  - {_standby_latency(servers)}",
        f"  - The setting is `synchronous: {mode}`.",
    ]
    if load_text(draft.text).daemon.leadership.kind != "none":
        notes = [
            "There is no keeper, because it does not work with several daemons.",
            "The leader's file decides, so run this on each daemon's host: failoverd setup",
        ]
    return replace(offer, explanation="\n".join([*lines, *notes]))


def _standby_latency(servers: Sequence[Member]) -> str:
    cost = "a round trip to a standby and a flush there"
    if (lag_s := servers[0].server.sql["flush_lag_s"]) is None:
        return f"Each commit waits longer, by {cost}."
    return f"Each commit takes about {lag_s * 1000:.2f} ms longer: {cost}."


def _refuse_unfit_host(draft: Draft, servers: Sequence[Member], templates: Templates) -> None:
    """Raise SetupError if a keeper on this host is possible, but must not be added unasked."""
    cluster = draft.cluster
    hosts = {member.name: member.host for member in servers}
    hosts |= {host.target: host for host in draft.newcomers}
    for name, host in hosts.items():
        if host.machine.seen_from in known_addresses(host):
            raise SetupError(f"it would run on the host of {name}, and be lost together with it.")
    if not draft.exists and (others := live_daemons(servers, but_own=True)):
        raise SetupError(f"another failoverd, at {listed(others)}, monitors the cluster.")

    def unmet(rules: Sequence[str]) -> bool:
        plan = [steps.access_rules(m, [rule]) for m, rule in zip(servers, rules, strict=True)]
        return any(map(templates.owns, templates.unmet(plan, cluster, servers)))

    # A template that does not admit the daemon yet is about to be changed anyway.
    addresses = [member.host.machine.seen_from for member in servers]
    rules = [steps.keeper_rule(cluster.replication.user, address) for address in addresses]
    own_rules = [hba_rule(cluster.sql.database, cluster.sql.user, at) for at in addresses]
    if unmet(rules) and not unmet(own_rules):
        raise SetupError(f"your template for pg_hba.conf lacks its rule:\n    {rules[0]}")
