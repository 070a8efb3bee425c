"""Asks how applications find the primary."""

from __future__ import annotations

import io
import os
import select
import sys

import click

QUESTION = """
How do applications find the primary? With 2 or 3, automatic failover stays off for now.
  1  Their connection strings list all nodes, with target_session_attrs=read-write
  4  Through HAProxy or another load balancer with health checks, as with Patroni
  2  failoverd must redirect PgBouncer, a virtual IP, DNS or another target
  3  Not decided yet"""
_ANSWERS = {"1": "direct", "2": "other", "3": "other", "4": "balancer"}
"""Scripts pipe these numbers, so their meaning must not change."""


def ask_for_applications(*, has_responders: bool, err: bool) -> str:
    """Return a value of --applications. Installed health checks make the question unnecessary."""
    if has_responders and not _is_number_typed_ahead():
        click.echo("The hosts already answer a load balancer's health checks.", err=err)
        return "balancer"
    click.echo(QUESTION, err=err)
    return _ANSWERS[click.prompt("Which", type=click.Choice(list(_ANSWERS)), err=err)]


def _is_number_typed_ahead() -> bool:
    """Return whether a script has already answered the question, and leave its input unread."""
    if not select.select([sys.stdin], [], [], 0)[0]:
        return False
    # On the original descriptor, input() would bypass the buffer that holds the peeked line.
    buffer = io.BufferedReader(io.FileIO(os.dup(sys.stdin.fileno())))
    sys.stdin = io.TextIOWrapper(buffer, sys.stdin.encoding)
    if not (line := buffer.peek()):
        raise click.Abort  # A terminal reports the end of input only once.
    return line[:1].isdigit()
