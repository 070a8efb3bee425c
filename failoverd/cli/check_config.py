"""`failoverd check --config-only`: validate a file, and compare it with the running daemon's."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn, cast

import click

from failoverd.cli.client import Remote, TimedOut, Unreachable, ask
from failoverd.cli.context import EXIT_CONFIG, Context
from failoverd.config.document import ConfigurationErrors, read_text
from failoverd.config.load import load
from failoverd.observability.documents import CandidateComparison
from failoverd.text import visible


def check_config(obj: Context, *, as_json: bool) -> NoReturn:
    """Print the result, and exit with 78 if the file is invalid, and otherwise with 0."""
    file = Path(obj.config)
    errors: list[str] = []
    lines: list[str] = []
    running: CandidateComparison | str = "the file is invalid"
    try:
        text = read_text(file)  # It may be a pipe, which can be read only once.
        configuration = load(file, check_files=False, text=text)
    except ConfigurationErrors as invalid:
        errors = [str(message) for message in invalid.messages]
    else:
        running = _comparison(obj.address_for(text), text)
        lines = [f"{file}: valid, {len(configuration.clusters)} cluster(s)"]
    if as_json:
        document = {
            "valid": not errors, "errors": errors, "warnings": [],
            "running": None if isinstance(running, str) else running,
        }  # fmt: skip
        click.echo(json.dumps(document, indent=1))
    elif lines:
        click.echo(visible("\n".join([*lines, *_comparison_lines(running)])))
    for line in errors:
        click.echo(line, err=True)
    sys.exit(EXIT_CONFIG if errors else 0)


def _comparison(daemon: str | Remote, text: str) -> CandidateComparison | str:
    """Return the daemon's comparison of the text with its configuration, or why there is none."""
    try:
        status, answer = ask(daemon, "POST", "/api/v1/configuration", {"text": text})
    except Unreachable, TimedOut:
        return f"no daemon answers on {daemon.url if isinstance(daemon, Remote) else daemon}"
    if status == 200:
        return cast("CandidateComparison", answer)
    return f"the daemon answered with HTTP {status}"


def _comparison_lines(running: CandidateComparison | str) -> Iterator[str]:
    if isinstance(running, str):
        yield f"It was not compared with a running configuration: {running}."
        return
    subject = f"the configuration that the daemon has loaded from {running['file']}"
    if running["differences"]:
        yield f"Differences from {subject}:"
    else:
        yield f"It does not differ from {subject}."
    for item in running["differences"]:
        old, new = (item[side] or "(not set)" for side in ("running", "candidate"))
        yield f"  {item['key']}: {old} -> {new}{' (needs a restart)' * item['needs_restart']}"
    if running["reload_refusal"]:
        yield "A reload would be refused now:"
        yield from (f"  {line}" for line in running["reload_refusal"].splitlines())
    if running["needs_restart"]:
        yield "A reload cannot change the daemon section, so the file needs a restart of failoverd."
        if running["reload_refusal"]:
            yield "First fix the problem above, because it may also keep the daemon from starting."
    elif running["differences"] and not running["reload_refusal"]:
        yield "A reload would apply them."
