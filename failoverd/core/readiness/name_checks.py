"""Check that the nodes' host names resolve on failoverd's host."""

from failoverd.core.facts.addresses import is_name
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.fixes import here
from failoverd.core.readiness.survey import Check, OfNode, Row, Survey, fails, passes, warns
from failoverd.text import shell_word


def host_name(survey: Survey, node: NodeName) -> Check | None:
    """The node's host name resolves, so failoverd does not depend on its last known address."""
    name = survey.found.missing_names.get(node)
    if name is None:
        host = survey.policy.nodes[node].host
        was_probed = node in survey.found.server_looks
        return passes(f"{host} resolves") if is_name(host) and was_probed else None
    problem = f"the name {name.host} does not resolve ({name.reason})"
    fix = here(
        f"getent ahosts {shell_word(name.host)}",
        "repair the name service or add the name to /etc/hosts, until this prints its address",
    )
    if name.address:
        return warns(
            decisions.LAST_KNOWN_ADDRESS,
            f"{problem}, so failoverd uses its last known address {name.address}",
            fix,
        )
    return fails(f"{problem}, so failoverd cannot connect to this node", fix)


ROWS: tuple[Row, ...] = (OfNode(host_name),)
