"""Generates the manual page and the shell completions from the CLI's commands."""

from __future__ import annotations

import re

import click
from click.shell_completion import get_completion_class

from failoverd.cli.main import cli

SIGNALS = {
    "SIGUSR1": "Fail over now. With several clusters this is refused; use failoverd failover.",
    "SIGUSR2": "Pause failovers, or resume them if paused. A pause survives restarts.",
    "SIGHUP": "Reload the whole configuration or none of it. Deferred during a failover.",
    "SIGTERM": "Stop. A failover in progress, from fencing to confirmation, is finished first.",
}
EXIT_STATUSES = {
    "0": "Success.",
    "1": "The command was refused or failed.",
    "2": "Usage error.",
    "3": "The daemon is not reachable.",
    "4": "Timed out.",
    "78": "The configuration is invalid.",
}
FILES = {
    "/etc/failoverd/config.yaml": "The configuration. Override with $FAILOVERD_CONFIG or -c.",
    "/run/failoverd/control.sock": "The control socket. Override with $FAILOVERD_SOCKET.",
    "/var/lib/failoverd": "The journal and the incident reports.",
}


def manual() -> str:
    """Return failoverd(8), using only the portable man macros."""
    # Use the CLI's own settings, because click caches the first help option that it creates.
    context = click.Context(cli, info_name="failoverd", **cli.context_settings)
    lines = [
        '.\\" This page is made from the source: make docs',
        ".TH FAILOVERD 8",
        ".SH NAME",
        "failoverd \\- automatic failover for PostgreSQL streaming replication",
        ".SH SYNOPSIS",
        ".B failoverd",
        "[\\fIOPTIONS\\fR] \\fICOMMAND\\fR [\\fIARGUMENTS\\fR]",
        ".SH DESCRIPTION",
        _text(cli.help or ""),
        ".SH OPTIONS",
        *_options(cli, context),
        ".SH COMMANDS",
    ]
    for name, command in sorted(cli.commands.items()):
        inner = click.Context(command, info_name=name, parent=context)
        usage = " ".join(command.collect_usage_pieces(inner))
        lines += [".SS", f"\\fB{_text(name)}\\fR {_text(usage)}", ".PP", _text(command.help or "")]
        lines += _options(command, inner)
    lines += [".SH SIGNALS", *_terms(SIGNALS), ".SH EXIT STATUS", *_terms(EXIT_STATUSES)]
    lines += [".SH FILES", *_terms(FILES)]
    return "\n".join([*lines, ""])


def completion(shell: str) -> str:
    """Return click's completion script for the shell, which calls failoverd for candidates."""
    completer = get_completion_class(shell)
    assert completer is not None, shell
    return completer(cli, {}, "failoverd", "_FAILOVERD_COMPLETE").source().strip() + "\n"


def _options(command: click.Command, context: click.Context) -> list[str]:
    lines: list[str] = []
    for parameter in command.get_params(context):
        record = parameter.get_help_record(context)
        if record is not None and isinstance(parameter, click.Option) and parameter.name != "help":
            lines += [".TP", f"\\fB{_text(record[0])}\\fR", _text(record[1])]
    return lines


def _terms(meanings: dict[str, str]) -> list[str]:
    return [
        line for name, text in meanings.items() for line in (".TP", f"\\fB{name}\\fR", _text(text))
    ]


def _text(text: str) -> str:
    """Return the text as one line, escaped so that roff does not interpret it."""
    line = re.sub(r"\s+", " ", text).strip()
    escaped = line.replace("\\", "\\e").replace("-", "\\-")
    return f"\\&{escaped}" if escaped.startswith((".", "'")) else escaped
