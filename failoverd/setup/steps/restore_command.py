"""Plans the removal of Barman's option --partial, with which a standby can lose commits."""

from collections.abc import Iterator

from failoverd.core.facts.barman import CORRECTED_COMMAND
from failoverd.setup.hosts.findings import Member
from failoverd.setup.steps.steps import RELOAD, UNLOGGED, Step, sql_step


def restore_command_steps(member: Member) -> Iterator[Step]:
    """Correct a command that is only Barman's. The daemon corrects one that may hold a secret."""
    if member.server.sql["restores_from_barman"]:
        yield sql_step(
            member,
            "remove Barman's option -P from restore_command, because it can lose commits",
            f"select not exists ({CORRECTED_COMMAND})",
            "select format('alter system set restore_command = %L', corrected)"
            f" from ({CORRECTED_COMMAND}) command \\gexec\n{RELOAD}",
            session_options=UNLOGGED,
        )
