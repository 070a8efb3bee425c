"""Decides whether the database hosts get the start gate and the health check responder."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from failoverd.durable_file import exists
from failoverd.setup.health import balancer, health_responder
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.install.answers import Answers
from failoverd.setup.install.dialogue import Dialogue
from failoverd.setup.install.draft import Draft
from failoverd.setup.install.options import Options
from failoverd.setup.install.reinstall import with_recorded_safeguards
from failoverd.setup.install.replacement import Replacement
from failoverd.setup.install.run import Run
from failoverd.setup.planning.plan import start_gates, with_found
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.steps import Step


@dataclass(frozen=True, slots=True)
class Safeguards:
    servers: Sequence[Member]
    """The servers, with the safeguards that only the record shows and without revoked passwords."""
    gates: Sequence[StartGate]
    steps: Sequence[Step]
    """The steps that install the gates and the responders."""


def choose_safeguards(
    run: Run, answers: Answers, draft: Draft, servers: Sequence[Member], replacement: Replacement
) -> Safeguards:
    """Return the start gates, and the responders if they were asked for or are installed."""
    options, cluster = run.options, with_found(draft.cluster, servers)
    servers = with_recorded_safeguards(replacement.without_passwords(servers), run.record)
    if servers[0].host.health_address and (
        health_responder.ACCOUNT in replacement.roles or exists(options.health_file)
    ):
        answers = replace(answers, has_balancer=True)
    if options.start_gate is False:
        return Safeguards(servers, (), ())
    gates = start_gates(cluster, servers)
    steps = [gate.step() for gate in gates]
    if gates and answers.has_balancer:
        steps += _health_steps(options, run.dialogue, draft, run.local, gates)
    return Safeguards(servers, gates, steps)


def _health_steps(
    options: Options, dialogue: Dialogue, draft: Draft, local: Shell, gates: Sequence[StartGate]
) -> list[Step]:
    """Return the steps that install the responder. They wait while only Patroni starts a server."""
    if any("patroni" in gate.member.host.managers and not gate.unit for gate in gates):
        dialogue.say(
            "\nThe health checks need a systemd unit for PostgreSQL. Name it as postgres.service in"
            f"\n{options.file}, then run this again."
        )
        return []
    if any(node.has_tls for node in draft.imported):
        dialogue.say("WARNING: Patroni answers over HTTPS. Switch the balancer's checks to HTTP.")
    patroni = {node.host: node.listen for node in draft.imported if node.listen}
    return balancer.health_steps(gates, local, options.file, options.health_port, patroni)
