"""Check that no other program restarts a server or keeps clients from finding it."""

from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.concerns import caution, hazard
from failoverd.core.readiness.end_to_end import RedirectProblem
from failoverd.core.readiness.fixes import RESTORE, as_root, here
from failoverd.core.readiness.neighbors import (
    KEEPING_STATIC_ADDRESSES,
    Needrestart,
    ResponderReply,
    keep_addresses,
    open_port,
    spare_unit,
)
from failoverd.core.readiness.steps import NEIGHBORS
from failoverd.core.readiness.survey import Check, OfNode, Row, Survey, not_known, passes, warns

RESTARTED_BY_UPGRADE = hazard(
    "needrestart", "A package upgrade would restart PostgreSQL on {node}."
)
UNREAD_NEEDRESTART = caution(
    "needrestart", "needrestart's configuration cannot be read, so it may well be right."
)
UNSEEN_BY_BALANCER = hazard(
    "responder", "Health checks do not reach the responder on {node}.", as_primary=True
)
UNCERTAIN_RESPONDER = caution(
    "responder",
    "If failoverd reaches no responder at all, the firewalls may admit only the load balancers."
    " A late answer may be due to the load.",
)
RESPONDER_LACKS_UPSTREAM = caution(
    "responder",
    "A standby's responder cannot log in to its upstream, which only some checks for reads need.",
)
_ANSWERS = frozenset({ResponderReply.ANSWERED, ResponderReply.NO_UPSTREAM})
NETWORKD_REMOVES_ADDRESS = hazard(
    "redirect_to_node",
    "Restarting systemd-networkd on {node} would remove the virtual IP.",
    as_primary=True,
)


def needrestart(survey: Survey, node: NodeName) -> Check | None:
    """If needrestart is installed, it does not restart PostgreSQL after a package upgrade."""
    host = survey.found.hosts.get(node)
    if host is None or host.neighbors.needrestart is Needrestart.ABSENT:
        has_timed_out = (node, NEIGHBORS) in survey.timeouts
        return not_known("the host's other programs are not known") if has_timed_out else None
    if host.neighbors.needrestart is Needrestart.SPARES:
        return passes(f"needrestart does not restart {host.unit} without asking")
    if host.neighbors.needrestart is Needrestart.UNREADABLE:
        return warns(
            UNREAD_NEEDRESTART,
            f"needrestart may restart {host.unit} after a package upgrade: its configuration has an"
            f" error, or {host.user} cannot read it",
            as_root(node, "chmod -R a+rX /etc/needrestart && needrestart -r l"),
        )
    return warns(
        RESTARTED_BY_UPGRADE,
        f"needrestart restarts {host.unit} without asking when a library is upgraded: on a primary,"
        " that ends all sessions and can cause a failover",
        spare_unit(node, host.unit),
    )


def responder(survey: Survey, node: NodeName) -> Check | None:
    """The responder for load balancers, if installed, answers a request from failoverd's host."""
    host, replies = survey.found.hosts.get(node), survey.found.responder_replies
    if host is not None and (part := host.neighbors.responder_lacks):
        return warns(UNSEEN_BY_BALANCER, f"the responder lacks {part}", RESTORE)
    if host is None or host.neighbors.responder is None or node not in replies:
        return None
    port = host.neighbors.responder.port
    # A standby believes for a while that it still streams from a lost server.
    upstream = survey.memory.upstreams.get(node) or survey.primary
    if replies[node] is ResponderReply.NO_UPSTREAM and survey.view.server(upstream) is not None:
        return warns(
            RESPONDER_LACKS_UPSTREAM,
            f"the responder cannot ask {upstream} about this standby, so /sync and /async fail, and"
            " lag limits may fail too",
            here("failoverd setup", "this updates its password and its pg_hba.conf rules"),
        )
    if replies[node] in _ANSWERS:
        return passes(f"health checks are answered on port {port}")
    consequence = "a load balancer would send no connections to this node"
    if host.neighbors.responder.is_stopped:
        return warns(
            UNSEEN_BY_BALANCER,
            f"failoverd-health.socket is not active, so {consequence}",
            as_root(node, "systemctl enable --now failoverd-health.socket"),
        )
    if host.neighbors.responder.is_misplaced:
        return warns(
            UNSEEN_BY_BALANCER,
            f"the responder listens on {host.neighbors.responder.address}, which is not an address"
            f" of its host, so {consequence}",
            here("failoverd setup"),
        )
    if replies[node] is ResponderReply.NO_ANSWER:
        return warns(
            UNCERTAIN_RESPONDER,
            f"the responder on port {port} accepted a connection, but did not answer in time",
            as_root(node, "journalctl -n 20 -u 'failoverd-health*'", "look for errors or overload"),
        )
    is_exception = not _ANSWERS.isdisjoint(replies.values())
    return warns(
        UNSEEN_BY_BALANCER if is_exception else UNCERTAIN_RESPONDER,
        f"failoverd cannot connect to the responder on port {port}; a load balancer that cannot"
        " connect either sends no connections to this node",
        open_port(node, port)
        if host.neighbors.has_firewalld
        else here(f"let load balancers and failoverd's host reach port {port} of {node}"),
    )


def networkd_problem(node: NodeName, network_file: str, setting: str) -> RedirectProblem | None:
    """Return a problem if systemd-networkd would remove the virtual IP from its interface.

    `setting` is the value of `KeepConfiguration=` for `network_file`, or `unreadable`.
    """
    if not network_file or setting.lower() in KEEPING_STATIC_ADDRESSES:
        return None
    reason = (
        f"unless {network_file}, which failoverd cannot read, sets KeepConfiguration"
        if setting == "unreadable"
        else f"because {network_file} lacks KeepConfiguration=static"
    )
    return RedirectProblem(
        "systemd-networkd removes the virtual IP when it restarts or reconfigures the interface,"
        f" {reason}",
        (keep_addresses(node, network_file, setting),),
        node,
        is_certain=False,
        hazard=NETWORKD_REMOVES_ADDRESS,
    )


ROWS: tuple[Row, ...] = (OfNode(needrestart), OfNode(responder))
