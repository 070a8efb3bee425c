"""Finds what any failoverd has installed on a database host, without relying on setup's record.

Each finding is expressed as the setup step that would have made it, so that the step's own script
removes it. `setup --undo` removes all of them, and the replacement of a lost monitor some.
"""

import re
import shlex
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from failoverd.config.models import Postgres
from failoverd.setup.editing.templates import marker_step
from failoverd.setup.health import health_responder
from failoverd.setup.hosts.findings import Found, Member, Server
from failoverd.setup.hosts.inspection import look_at
from failoverd.setup.hosts.shell import SetupError, in_parallel
from failoverd.setup.planning.plan import MONITORING, REPLICATION
from failoverd.setup.scripts import read_scripts
from failoverd.setup.steps import steps
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.steps import Step

ROLES = (health_responder.ACCOUNT, REPLICATION, MONITORING)
"""The roles that setup names itself. A role with any other name may have other users."""

QUIET_S = 10
"""A daemon that has sent no query for this long counts as gone, even if its sessions remain."""

_SCRIPTS = (
    "hosts/say.sh",
    "steps/server.sh",
    "steps/sshd.sh",
    "steps/authorized_key.sh",
    "execution/find_installed.sh",
)
_BLOCK = re.compile(r"(?m)^# failoverd at (.+): begin\n((?:.*\n)*?)# failoverd at \1: end$")
_RULE = re.compile(r'host \S+ "[^"]+" \S+ scram-sha-256|local postgres failoverd_health peer')
_KEY = re.compile(r'restrict,from="([^"]+)",command="([^"]*/failoverd-host)" (\S+ \S+.*)')

Facts = Mapping[str, Sequence[str]]
"""The output of find_installed.sh: all values of each name."""


@dataclass(frozen=True, slots=True)
class Installed:
    """What is installed for one node. Unless its server answers, `member.server.sql` is empty."""

    member: Member
    facts: Facts

    def value(self, name: str) -> str:
        return next(iter(self.facts.get(name, ())), "")

    def has_file(self, name: str) -> bool:
        """Return whether the data directory contains this file."""
        return name in self.facts.get("data_file", ())

    @property
    def query_error(self) -> str:
        """Return why the server could not be queried although it runs, or ""."""
        own = (s for s in self.member.host.servers if s.data_dir == self.member.server.data_dir)
        return "" if self.member.server.sql else next((server.trouble for server in own), "")

    @property
    def is_gate_closed(self) -> bool:
        return bool(self.value("gate_closed") and self.value("start-gate"))

    @property
    def replication_user(self) -> str:
        """Return the role with which this node replicates, or "" if it is no standby."""
        if sql := self.member.server.sql:
            return str(sql["replication_user"]) if sql["in_recovery"] else ""
        return self.value("replication_user") if self.has_file("standby.signal") else ""

    @property
    def keys(self) -> list[Step]:
        """Return a step for each SSH key that is restricted to the host program."""
        matches = filter(None, map(_KEY.fullmatch, dict.fromkeys(self.facts.get("key", ()))))
        return [steps.authorized_key(self.member, m[3], m[1], m[2]) for m in matches]

    @property
    def has_marked_rules(self) -> bool:
        """Return whether pg_hba.conf has setup's comments, which a template may have copied."""
        return _BLOCK.search("\n".join(self.facts.get("hba", ()))) is not None

    @property
    def rule_blocks(self) -> list[Step]:
        """Return a step for each block of rules that setup has written to pg_hba.conf."""
        if self.member.host.has_templated_rules:
            return []  # The template may have been made from such a file.
        return [
            steps.access_rules(self.member, rules, name, self.value("hba_file"))
            for name, lines in _BLOCK.findall("\n".join(self.facts.get("hba", ())))
            if (rules := list(filter(_RULE.fullmatch, lines.splitlines())))
        ]

    @property
    def steps(self) -> list[Step]:
        """Return a step for everything on the host, in the order in which to remove it."""
        return [*self._gates(), *self._responders(), *self.rule_blocks, *self.keys, *self._files()]

    @property
    def roles(self) -> Iterator[Step]:
        """Yield a step for each of setup's roles on this running primary."""
        member = self.member
        health = steps.role(member, ROLES[0], "which answers health checks", "", "", "", "")
        candidates = (
            health,
            steps.replication_role(member, REPLICATION, ""),
            steps.monitoring_role(member, MONITORING, ""),
        )
        for role, step in zip(ROLES, candidates, strict=True):
            if role in member.server.sql["passwords"]:
                yield replace(step, arguments={**step.arguments, "query": "select true"})

    def _programs(self, name: str) -> Iterator[tuple[str, str]]:
        """Yield the path and checksum of each copy of the program failoverd-NAME."""
        for line in self.facts.get(name, ()):
            checksum, _, path = line.partition("  ")
            yield path, checksum

    def _gate_beside(self, path: str) -> StartGate:
        """Return the start gate as it is installed, in the same directory as `path`."""
        server = replace(self.member.server, unit=self.value("gate_unit"))
        member = replace(self.member, host=replace(self.member.host, program=path), server=server)
        return StartGate(member, Postgres(host_state_dir=_pinned(self.facts).get("state_dir", "")))

    def _gates(self) -> Iterator[Step]:
        for path, checksum in self._programs("start-gate"):
            step = self._gate_beside(path).step()
            yield replace(step, arguments={**step.arguments, "path": path, "sum": checksum})

    def _responders(self) -> Iterator[Step]:
        for path, _ in self._programs("health"):
            yield health_responder.responder_step(self._gate_beside(path), "")

    def _files(self) -> Iterator[Step]:
        if "sudoers" in self.facts:
            yield steps.sudo_rules(self.member, self.value("sudoers") or self.member.server.unit)
        yield from (marker_step(self.member, path) for path, _ in self._programs("templated"))
        for path, checksum in self._programs("host"):
            member = replace(self.member, host=replace(self.member.host, program=path))
            step = steps.host_program(member, "")
            yield replace(step, arguments={"path": path, "sum": checksum})


def installed_on(member: Member, state_dir: str = "") -> Installed:
    """Return what is installed for a node whose data directory is known. Raises SetupError."""
    variables = {
        **steps.server_arguments(member), "state_dir": state_dir, "sudoers": steps.SUDOERS,
        "from": member.host.machine.seen_from, "hba_file": member.server.sql.get("hba_file", ""),
    }  # fmt: skip
    script = steps.assignments(variables)
    script += read_scripts(*_SCRIPTS)
    result = member.host.machine.run(f"cd /\n{script}")
    if result.status != 0:
        raise SetupError(f"cannot inspect {member.host.target}: {result.complaint}")
    facts = defaultdict(list)
    for line in result.output.splitlines():
        name, _, value = line.partition("=")
        facts[name].append(value)
    pinned_dir = _pinned(facts).get("state_dir")
    if pinned_dir and not state_dir and member.server.data_dir:
        return installed_on(member, pinned_dir)
    if state_dir:
        facts["pinned"].append(f"state_dir={shlex.quote(state_dir)}")
    server = replace(member.server, owner=facts["owner"][0], home=facts["home"][0])
    return Installed(replace(member, server=server), dict(facts))


def find_on(host: Found, name: str, known: Mapping[str, str]) -> Installed:
    """Return what is installed on a host whose server may be stopped. Raises SetupError.

    `known` holds what the configuration and the record say about the server, under the names of
    the steps' arguments.
    """
    running = [s for s in host.servers if s.sql and known.get("port") in (None, str(s.port))]
    owner = known.get("owner") or (running[0].owner if running else "postgres")
    first = installed_on(Member(name, host, Server("", owner=owner)))
    pinned = _pinned(first.facts)
    if "port" in known and pinned.get("port", known["port"]) != known["port"]:
        raise SetupError(f"failoverd's files there belong to the server on port {pinned['port']}")
    values = {**known, **pinned}
    if "data_dir" not in values and len(running) == 1:
        values["data_dir"] = running[0].data_dir
    if "data_dir" not in values:
        if first.steps:
            raise SetupError("failoverd's files are there, but their server is unknown. Start it")
        return first
    stopped = Server(
        values["data_dir"], values.get("bin_dir", ""), int(values.get("port", 0)),
        values.get("socket_dir", ""), owner, superuser=values.get("superuser", "postgres"),
        debian_cluster=values.get("debian_cluster", ""),
    )  # fmt: skip
    server = next((s for s in host.servers if s.sql and s.data_dir == stopped.data_dir), stopped)
    return installed_on(Member(name, host, server), values.get("state_dir", ""))


def _pinned(facts: Facts) -> dict[str, str]:
    """Return the server's settings that are written in the start gate's drop-in or host program."""
    values = {}
    for command in facts.get("gate_command", ())[:1]:
        words = shlex.split(command.replace("%%", "%").replace("$$", "$"))
        values["data_dir"] = words[-1]
        if "--state-dir" in words:
            values["state_dir"] = words[words.index("--state-dir") + 1]
    for line in facts.get("pinned", ()):
        name, _, value = line.partition("=")
        if not name.endswith("command") and (value := "".join(shlex.split(value))):
            values[name] = value
    return values


def live_daemons(members: Sequence[Member], *, but_own: bool = False) -> list[str]:
    """Return the addresses from which a failoverd daemon is querying one of these servers.

    The sessions of a host that vanished stay open for hours, so a daemon counts only if it sends a
    query while this function watches, which takes up to QUIET_S.
    """

    def last_queries(member: Member, server: Server) -> dict[str, float]:
        own = member.host.machine.seen_from if but_own else None
        daemons = server.sql.get("daemons", {})
        return {at: last for at, last in daemons.items() if at != own}

    def watch(member: Member) -> set[str]:
        server, live = member.server, set[str]()
        before = latest = last_queries(member, server)
        while any(server.sql["now"] - t < QUIET_S for at, t in latest.items() if at not in live):
            time.sleep(0.5)
            servers = look_at(member.host.machine, ()).servers
            server = next((s for s in servers if s.pid == server.pid), Server(""))
            latest = last_queries(member, server)
            live |= {at for at, last in latest.items() if last > before.get(at, 0)}
        return live

    return sorted(set().union(*in_parallel(watch, members)))
