"""Run a standard fence agent on the failoverd host.

Options are passed as key=value lines on standard input, so none appears in the process list. Exit
status 0 means success (for `status`: on), 1 means failure, and 2 from `status` means off. Source:
ClusterLabs, "Fence Agent API" (doc/FenceAgentAPI.md).
"""

import enum
from collections.abc import Mapping

from failoverd.config.files import SecretMissing, reveal
from failoverd.config.models import Agent
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import Instant, NodeName
from failoverd.transport.local import FinishedProgram, run_program
from failoverd.transport.postgres import Monotonic


class PowerState(enum.StrEnum):
    ON = "on"
    OFF = "off"
    UNKNOWN = "unknown"


_STATES: Mapping[int | None, PowerState] = {0: PowerState.ON, 2: PowerState.OFF}


async def act(agent: Agent, action: str, node: NodeName, monotonic: Monotonic) -> CommandRun:
    """Run one action of the agent. The result's exit status is None if it did not finish."""
    began = monotonic()
    try:
        revealed = {option: reveal(secret) for option, secret in agent.secrets.items()}
        text = _stdin_options({**agent.options, **revealed, "action": action})
    except (SecretMissing, ValueError) as error:
        finished = FinishedProgram(None, f"the fence agent could not be run: {error}")
    else:
        finished = await run_program(
            [str(agent.path)], timeout_s=agent.timeout, stdin=text, hidden=[*revealed.values()]
        )
    command = f"{agent.path} action={action}{_shown(agent.options)}"
    return CommandRun(node, command, finished.output, monotonic() - began, finished.exit_status)


async def power(
    agent: Agent, node: NodeName, monotonic: Monotonic
) -> tuple[PowerState, CommandRun, Instant]:
    """Ask the fence agent whether the host is powered on.

    Return the power state, the command that was run, and the time at which it started.
    """
    asked_at = monotonic()
    run = await act(agent, "status", node, monotonic)
    return _STATES.get(run.exit_status, PowerState.UNKNOWN), run, asked_at


def _stdin_options(options: Mapping[str, str]) -> bytes:
    """Encode the options for standard input. Raises ValueError if a value has a line break."""
    for option, value in options.items():
        if "\n" in value or "\r" in value:
            raise ValueError(f"the option {option} contains a line break")
    return "".join(
        f"{option}={_quoted_if_needed(value)}\n" for option, value in options.items()
    ).encode()


def _quoted_if_needed(value: str) -> str:
    """Quote a value that the agent would otherwise alter by stripping spaces or quotes.

    Agents strip trailing spaces and one pair of quotes. Source: fence-agents, lib/fencing.py.py,
    _parse_input_stdin.
    """
    stripped = value != value.rstrip() or (len(value) > 1 and value[0] == value[-1] == '"')
    return f'"{value}"' if stripped else value


def _shown(options: Mapping[str, str]) -> str:
    return "".join(f" {option}={value}" for option, value in sorted(options.items()))
