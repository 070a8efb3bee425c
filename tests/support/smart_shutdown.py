"""Describes a server in a smart shutdown: it refuses new sessions, and waits for the open ones."""

from dataclasses import replace

from failoverd.core.facts.cluster import Outcome
from tests.support.builders import look
from tests.support.lease import primary


def shutting_down(node=None, **facts):
    """Describe that node, or by default the primary, while it still answers the open session."""

    def report(name, at):
        before = (node or primary())(name, at)
        server = replace(before.server, **facts)
        return replace(before, fresh=look(Outcome.SHUTTING_DOWN, at), server=server)

    return report
