"""Format an operator command as the line that an operator pastes into a shell."""

from failoverd.core.state import events
from failoverd.text import shell_word, typed_size

_WORDS: dict[type[events.Command], str] = {
    events.OperatorAccepts: "accept",
    events.OperatorAcknowledges: "ack",
    events.OperatorAdopts: "adopt",
    events.OperatorCancels: "switchover --cancel",
    events.OperatorCancelsRestart: "restart --cancel",
    events.OperatorFences: "fence",
    events.OperatorRejoins: "rejoin",
    events.OperatorResume: "resume",
    events.OperatorUnfences: "unfence",
}
"""The commands that take no options."""


def as_command(command: events.Command) -> str:
    """Format an operator command as a shell command line."""
    match command:
        case events.OperatorVouches(node=node, accept_loss_bytes=accepted, reason=reason):
            why = '"..."' if reason in ("", "...") else shell_word(reason)
            overrule = " --overrule-synchronous" if command.overrule_synchronous else ""
            options = f"{_accept_loss_option(accepted)}{overrule} --reason {why}"
            subject = f"--site {command.site}" if command.site else shell_word(node)
            return f"failoverd confirm-fenced {subject}{options}"
        case events.OperatorFailover(to=to, accept_loss_bytes=accepted):
            target = "" if to is None else f" --to {shell_word(to)}"
            reason = command.overrule_synchronous
            why = '"..."' if reason == "..." else shell_word(reason)
            overrule = f" --overrule-synchronous --reason {why}" if reason else ""
            return f"failoverd failover{target}{_accept_loss_option(accepted)}{overrule}"
        case events.OperatorRelaxes(until=until):
            return f"failoverd relax {'--cancel' if until is None else '--for 1h'}"
        case events.OperatorRebuilds(node=node, cancel=cancel):
            return f"failoverd rebuild {shell_word(node)}{' --cancel' if cancel else ''}"
        case events.OperatorSwitchover(to=to):
            return "failoverd switchover" + ("" if to is None else f" --to {shell_word(to)}")
        case events.OperatorMaintains(node=node, until=None):
            return f"failoverd maintenance off {shell_word(node)}"
        case events.OnNode(node=node) if type(command) in _WORDS:
            return f"failoverd {_WORDS[type(command)]} {shell_word(node)}"
        case _ if type(command) in _WORDS:
            return f"failoverd {_WORDS[type(command)]}"
        case _:
            raise ValueError(f"no command line is defined for {type(command).__name__}")


def _accept_loss_option(size: int | None) -> str:
    return "" if size is None else f" --accept-loss {typed_size(size)}"
