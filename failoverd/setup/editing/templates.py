"""Keeps `setup`, `add` and `remove` from editing the files that templates own.

The commands plan their steps as usual. `Templates.unmet` then drops each step for pg_hba.conf whose
rules are in effect, and `ConfirmedPlan` refuses any step that is left for a templated file, with
the lines that it would have written.

The key `templated` decides. Each database host also gets a marker for a templated pg_hba.conf,
because the replacement of a lost monitor and `setup --undo` may run without the configuration.
"""

import posixpath
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from failoverd.config.encryption import binds_channel
from failoverd.config.models import Cluster, Replication, Sql
from failoverd.setup.editing.missing_lines import (
    CONFIG,
    HBA,
    Lines,
    MissingLinesError,
    configuration_lines,
    grouped,
    reported,
)
from failoverd.setup.editing.yaml_edit import flow, with_additions
from failoverd.setup.health import health_responder
from failoverd.setup.hosts.findings import Found, Member, free_name
from failoverd.setup.hosts.hba_file import HbaFile, Login, parse_rule
from failoverd.setup.hosts.shell import in_parallel
from failoverd.setup.planning.plan import cluster_of
from failoverd.setup.planning.requirements import Requirements
from failoverd.setup.record.record_entry import Entry
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.text import hba_rule

MARKER = "failoverd-templated"
_MARKER_TEXT = "A template owns this host's pg_hba.conf, so failoverd does not edit it.\n"


@dataclass(frozen=True, slots=True)
class Templates:
    """The files that failoverd must not write."""

    files: Sequence[str] = ()
    configuration: Path = Path()

    def require(self, files: Sequence[str]) -> None:
        """Raise MissingLinesError unless the configuration lists these files too."""
        if not set(files) <= set(self.files):
            line = f"templated: {flow(sorted({*self.files, *files}))}"
            raise MissingLinesError(reported([Lines(CONFIG, str(self.configuration), add=(line,))]))

    def completed(self, text: str, name: str, newcomers: Sequence[Found]) -> str:
        """Return a new configuration with the key `templated`, and any nodes that `add` needs."""
        for host in newcomers if CONFIG in self.files else ():
            node = free_name(host, None, list(cluster_of(text).nodes))
            ssh = {"ssh": {"port": host.machine.port}} if host.machine.port != 22 else {}
            nodes = {node: {"host": host.machine.address, **ssh}}
            text = with_additions(text, {"clusters": {name: {"nodes": nodes}}}) or text
        return f"templated: {flow(list(self.files))}\n{text}" if self.files else text

    def owns(self, change: Step | Entry) -> bool:
        """Return whether a step, or the undoing of a recorded change, would write such a file."""
        if change.kind == Kind.ACCESS_RULES:
            return HBA in self.files
        is_configuration = change.arguments.get("path") == str(self.configuration)
        return CONFIG in self.files and is_configuration and not change.node

    def refuse_edits(self, plan: Sequence[Step], optional: Sequence[Lines] = ()) -> None:
        """Raise MissingLinesError if any of the steps would write a templated file.

        The error then also lists the `optional` changes, which are no reason to refuse.
        """
        if owned := list(filter(self.owns, plan)):
            lines = grouped(lines for step in owned for lines in _lines_of(step))
            raise MissingLinesError(reported([*lines, *optional]))

    def unmet(
        self,
        plan: Sequence[Step],
        cluster: Cluster,
        members: Sequence[Member],
        newcomers: Sequence[Found] = (),
    ) -> list[Step]:
        """Return the plan with only those rules that a templated pg_hba.conf lacks.

        `newcomers` are the hosts that are added next. Their rules are asked for at the same time.
        """
        rule_steps = [step for step in plan if step.kind is Kind.ACCESS_RULES and self.owns(step)]
        later = [rule for host in newcomers for rule in _rules_for(host, cluster, rule_steps)]

        def unmet_on(member: Member) -> list[Step]:
            own = [step for step in rule_steps if step.node == member.name]
            rules = [rule for step in own for rule in step.arguments["rules"].splitlines()]
            return list(_missing_rules(member, [*rules, *later], cluster)) if rules else []

        missing = [step for own in in_parallel(unmet_on, members) for step in own]
        return [*missing, *(step for step in plan if step not in rule_steps)]

    def host_steps(self, members: Sequence[Member]) -> Iterator[Step]:
        """Yield the steps that mark the hosts, and that load what a template has written."""
        for member in members:
            if HBA in self.files:
                yield marker_step(member)
                yield from [_reload_step(member)] if _is_running(member) else ()
            elif member.host.has_templated_rules:
                yield marker_step(member).removal("let failoverd edit pg_hba.conf again")

    def around(self, plan: Sequence[Step], members: Sequence[Member]) -> list[Step]:
        """Return setup's plan with the `host_steps`, and without removals from a templated file."""
        kept = (step for step in plan if not (step.removes and self.owns(step)))
        return [*self.host_steps(members), *kept]

    def without_own_files(self, needs: Requirements, new: Member) -> Requirements:
        """Leave out of the files to copy to a new host those that a template has put there."""
        if HBA not in self.files:
            return needs
        own = HbaFile(new.host.machine, new.server.sql["hba_file"]).paths
        own = {path for path in own if not needs.is_in_data_dir(path)}
        lines = zip(needs.values.get("config", ()), needs.files("config"), strict=True)
        copied = [line for line, file in lines if file.path not in own]
        return replace(needs, values={**needs.values, "config": copied})

    def obsolete_rules(
        self, cluster: Cluster, members: Sequence[Member], addresses: Collection[str]
    ) -> list[Lines]:
        """Return the templated rules that admit only failoverd's roles from a host that leaves."""
        users = [cluster.sql.user, cluster.replication.user, health_responder.ACCOUNT]

        def obsolete_on(member: Member) -> Lines:
            path, shell = member.server.sql["hba_file"], member.host.machine
            leaving = [address for address in addresses if address != shell.seen_from]
            rules = (
                rule for rule in HbaFile(shell, path).rules if rule.is_only_for(users, leaving)
            )
            return Lines(HBA, path, (member.name,), remove=tuple(map(str, rules)))

        lines = in_parallel(obsolete_on, members) if addresses and HBA in self.files else []
        return reported(grouped(entry for entry in lines if entry.remove))


NO_TEMPLATES = Templates()


def marker_step(member: Member, path: str = "") -> Step:
    path = path or posixpath.join(posixpath.dirname(member.host.program), MARKER)
    summary = "a note that pg_hba.conf is templated"
    step = steps.new_file(member.name, f"{path}: {summary}", path, _MARKER_TEXT, mode="644")
    return step.routine(summary)


def _reload_step(member: Member) -> Step:
    title = "a reload for the changed pg_hba.conf"
    files = HbaFile(member.host.machine, member.server.sql["hba_file"]).paths
    arguments = {**steps.server_arguments(member), "files": "\n".join(sorted(files))}
    return Step(member.name, title, Kind.RELOAD, arguments, reversible=False, summary=title)


def _is_running(member: Member) -> bool:
    """Return whether the member's server runs, which that of a future standby does not."""
    system = member.server.sql["system_identifier"]
    return any(server.sql.get("system_identifier") == system for server in member.host.servers)


def _rules_for(host: Found, cluster: Cluster, rule_steps: Sequence[Step]) -> Iterator[str]:
    address, replication = host.machine.own_address, cluster.replication
    if replication.user:
        yield hba_rule(replication.database, replication.user, address, replication=True)
    if any(step.arguments["from"] == health_responder.RULES_BLOCK for step in rule_steps):
        yield hba_rule("postgres", health_responder.ACCOUNT, address)


def _missing_rules(member: Member, rules: Sequence[str], cluster: Cluster) -> Iterator[Step]:
    """Yield a step for each of the rules that is not in effect, with the place that it needs."""
    sql = member.server.sql
    is_copied = sql["hba_file"].startswith(f"{member.server.data_dir}/")
    file = HbaFile(member.host.machine, sql["hba_file"])
    if not _is_running(member) and (is_copied or not file.paths):
        return  # It will get the file of its source, which is checked too.
    # The daemon and the nodes have their own TLS settings. The responder has libpq's defaults.
    both: tuple[Sql | Replication, ...] = cluster.sql, cluster.replication
    sections = {section.user: section for section in both}

    def obstacle(login: Login) -> int | None:
        """Return the position of the rule that refuses the login, or None if it is admitted."""
        section = sections.get(login.user)
        has_tls = sql["ssl"] and not (section and section.sslmode == "disable")
        if (rule := file.first_match(login, has_tls=has_tls)) is None:
            return len(file.rules)
        is_admitted = rule.admits(has_certificate=bool(section and section.sslcert))
        if login.address and (section is None or binds_channel(section)):
            is_admitted &= rule.method in ("scram-sha-256", "md5")  # The latter also uses SCRAM.
        return None if is_admitted else file.rules.index(rule)

    obstacles = {
        rule: positions
        for rule in rules
        if (positions := [at for at in map(obstacle, parse_rule(rule).logins) if at is not None])
    }
    if obstacles:
        first = min(min(positions) for positions in obstacles.values())
        step = steps.access_rules(member, list(obstacles), "the template")
        place = "".join(map(str, file.rules[first : first + 1]))
        yield replace(step, arguments={**step.arguments, "place": place})


def _lines_of(step: Step) -> Iterator[Lines]:
    arguments = step.arguments
    if step.kind is Kind.ACCESS_RULES:
        rules = tuple(arguments["rules"].splitlines())
        yield Lines(HBA, arguments["hba_file"], (step.node,), arguments["place"], rules)
    else:
        old = arguments.get("old_content", "")
        yield from configuration_lines(arguments["path"], old, arguments["content"])
