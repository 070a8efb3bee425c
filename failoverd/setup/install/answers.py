"""Settles the choices on which a configuration rests, from options, hosts and the operator."""

from dataclasses import dataclass

from failoverd.setup.editing.missing_lines import HBA
from failoverd.setup.editing.templates import NO_TEMPLATES, Templates
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.install.applications import ask_for_applications
from failoverd.setup.install.discovery import Discovery, other_managers
from failoverd.setup.install.run import Run


@dataclass(frozen=True, slots=True)
class Answers:
    """The choices on which the configuration rests. They begin with the command-line options."""

    templates: Templates = NO_TEMPLATES
    applications: str | None = None
    """How applications find the primary, as a value of --applications."""
    has_balancer: bool = False


def gather_answers(run: Run, discovery: Discovery) -> Answers:
    """Complete the options from the configuration and the hosts, and by asking."""
    options = run.options
    if run.existing:
        templates = run.existing.templates
    else:
        # The new configuration may replace that of a lost monitor.
        inherited = [HBA] * any(member.host.has_templated_rules for member in discovery.servers)
        templates = Templates(sorted({*options.templated, *inherited}), options.file)
    applications = _applications(run, discovery)
    has_balancer = options.has_balancer or applications == "balancer"
    return Answers(templates, applications, has_balancer)


def _applications(run: Run, discovery: Discovery) -> str | None:
    """Return how applications find the primary. Only a first setup asks."""
    options, servers = run.options, discovery.servers
    if options.applications is not None:
        return options.applications
    if options.health_port is not None:
        return "balancer"
    if run.existing or discovery.imported or other_managers(servers) or not run.dialogue.asks:
        return None
    has_responders = bool(servers[0].host.health_address) and options.start_gate is not False
    answer = ask_for_applications(has_responders=has_responders, err=run.dialogue.uses_stderr)
    if answer == "balancer" and options.start_gate is False:
        raise SetupError("health checks require the start gate: leave out --no-start-gate")
    return answer
