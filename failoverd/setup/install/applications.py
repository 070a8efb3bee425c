"""Asks how applications find the primary."""

import click

QUESTION = """
How do applications find the primary?
  1  Their connection strings list all nodes, with target_session_attrs=read-write
  2  failoverd must redirect PgBouncer, a virtual IP or DNS (no automatic failover yet)
  3  Not decided (no automatic failover yet)
  4  Through HAProxy or another load balancer with health checks, as with Patroni"""
_ANSWERS = {"1": "direct", "2": "other", "3": "other", "4": "balancer"}
"""Scripts pipe these numbers, so their meaning must not change."""


def ask_for_applications(*, has_responders: bool, err: bool) -> str:
    """Return a value of --applications.

    The question has no default, because setup cannot know the answer.
    """
    click.echo(QUESTION, err=err)
    if has_responders:
        click.echo("The hosts already answer health checks, so it is probably 4.", err=err)
    return _ANSWERS[click.prompt("Which", type=click.Choice(list(_ANSWERS)), err=err)]
