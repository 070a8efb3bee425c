"""Check each node as it would be in the other role, and after a reboot."""

from collections.abc import Iterator
from functools import partial

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.fixes import as_postgres, as_root, psql
from failoverd.core.readiness.rehearsal_checks import rehearsal_of, would_hang_without
from failoverd.core.readiness.rehearsal_results import RoleFacts
from failoverd.core.readiness.survey import (
    Check,
    OfNode,
    Row,
    Survey,
    combined,
    fails,
    passes,
    unfinished,
    warns,
)
from failoverd.text import listed, shell_word

_STOPS = "stop replaying WAL at that target"
DORMANT_SETTINGS = {
    **{f"recovery_target{kind}": ("", _STOPS) for kind in ("", "_lsn", "_name", "_time", "_xid")},
    "recovery_target_timeline": ("latest", "not follow a new primary"),
    "recovery_min_apply_delay": ("0", "replay WAL late"),
    "hot_standby": ("on", "refuse queries"),
}
"""The settings that only a standby obeys, with a harmless value and the effect of another."""

_SPELLINGS = {"true": "on", "yes": "on", "1": "on", "0s": "0", "0ms": "0", "0min": "0", "0h": "0"}


def other_role(survey: Survey, node: NodeName) -> Check | None:
    """The node's settings and files would work in the other role.

    It would also come up in its present role after a reboot.
    """
    rehearsal = rehearsal_of(survey, node)
    if isinstance(rehearsal, Check):
        return rehearsal
    if rehearsal.role is None:
        return unfinished("the node's host has not completed this test")
    is_standby, directory = rehearsal.in_recovery, rehearsal.data_dir
    problems = [
        *_directory_problems(node, rehearsal.role, directory, is_standby=is_standby),
        *_signal_problems(survey, node, rehearsal.role, directory, is_standby=is_standby),
        *_setting_problems(survey, node, rehearsal.role),
    ]
    return combined(problems) or passes(
        "this node's settings and files would also work in the other role"
    )


def _directory_problems(
    node: NodeName, role: RoleFacts, data_dir: str, *, is_standby: bool
) -> Iterator[Check]:
    for path in role.volatile_directories:
        rule = shell_word(f"d {path} 2775 postgres postgres")
        yield warns(
            decisions.BREAKS_AT_RESTART,
            f"nothing creates the socket directory {path} at boot, so the server would not start",
            as_root(node, f"echo {rule} >> /etc/tmpfiles.d/postgresql-sockets.conf"),
        )
    if not role.unusable_directories:
        return
    paths = " ".join(map(shell_word, role.unusable_directories))
    effect = "a promotion or a restart" if is_standby else "a restart"
    yield (fails if is_standby else partial(warns, decisions.BREAKS_AT_RESTART))(
        f"the server cannot write to {listed(role.unusable_directories)}: {effect} could fail",
        as_root(
            node,
            f"cd {shell_word(data_dir)} && mkdir -p {paths} && chown -R --reference=. {paths}"
            f" && chmod u+rwx {paths}",
        ),
    )


def _signal_problems(
    survey: Survey, node: NodeName, role: RoleFacts, data_dir: str, *, is_standby: bool
) -> Iterator[Check]:
    # The node may have been promoted during its rehearsal.
    if is_standby and not role.signal_files and not survey.view.report(node).writable:
        yield warns(
            decisions.BREAKS_AT_RESTART,
            "standby.signal is missing: after a restart this standby would be a second primary",
            as_postgres(node, f"touch {shell_word(f'{data_dir}/standby.signal')}"),
        )
    if not is_standby and node == survey.primary and not survey.view.report(node).has_our_guard:
        for name in role.signal_files:
            yield warns(
                decisions.BREAKS_AT_RESTART,
                f"{name} exists: after a restart this primary would go into recovery",
                as_postgres(node, f"rm {shell_word(f'{data_dir}/{name}')}"),
            )


def _setting_problems(survey: Survey, node: NodeName, role: RoleFacts) -> Iterator[Check]:
    server = survey.found.servers.get(node)
    running = dict[str, str]() if server is None else server.settings
    for name, (harmless, effect) in DORMANT_SETTINGS.items():
        value = role.next_settings.get(name, harmless)
        if harmless in (value, _SPELLINGS.get(value.lower(), value.lower())):
            continue
        is_standby = node != survey.primary
        if is_standby and (survey.policy.nodes[node].never or name == "recovery_min_apply_delay"):
            continue  # A standby may lag on purpose.
        # The checks `hot_standby` and `primary_conninfo` report the values in force.
        if running.get(name, harmless) != harmless and (is_standby or name == "hot_standby"):
            continue
        when = "after a restart" if is_standby else "as a standby"
        hanging = would_hang_without(survey, node) if is_standby and name != "hot_standby" else []
        hang = f", and commits would hang after a failover to {listed(hanging)}" if hanging else ""
        yield warns(
            decisions.BREAKS_AT_RESTART,
            f"{name} is {value}: {when} this node would {effect}{hang}",
            as_postgres(node, psql(f"alter system set {name} = '{harmless}'")),
        )


ROWS: tuple[Row, ...] = (OfNode(other_role),)
