"""Keeps a daemon whose configuration has an outdated list of nodes from becoming the leader.

Such a daemon would not know about a standby that holds acknowledged commits, or would promote a
node that was removed. The leader therefore publishes its list in etcd. Another daemon may lead only
if it has the same list, or if it had that list and its configuration was edited since.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel, Field, ValidationError

from failoverd.daemon.leadership.etcd_records import Count, DisplayName
from failoverd.durable_file import write_file
from failoverd.journal.codec import RecordError
from failoverd.journal.errors import JournalFailed
from failoverd.text import listed
from failoverd.transport.etcd import KeyValue


class _Published(BaseModel):
    number: Count
    nodes: Annotated[dict[DisplayName, DisplayName], Field(min_length=1)]


@dataclass(frozen=True, slots=True)
class NodeList:
    """The list of a cluster's nodes that the leading daemon has published in etcd."""

    number: int
    """The version of the node list, which increases with every change.

    It distinguishes a list that was changed back from the earlier list with the same nodes.
    """
    nodes: Mapping[str, str]
    """Maps each node's name to its host, or to "" if the host is not to be compared.

    The nodes in the first published list have "", because daemons may reach them at different
    addresses. A node that was added later has its host recorded, because it may reuse the name of a
    node that was removed.
    """

    @property
    def text(self) -> str:
        return json.dumps({"number": self.number, "nodes": dict(self.nodes)}, sort_keys=True)

    def matches(self, own: Mapping[str, str]) -> bool:
        """Return whether a daemon's configured nodes and hosts (`own`) agree with this list."""
        same_names = own.keys() == self.nodes.keys()
        return same_names and all(host in ("", own[name]) for name, host in self.nodes.items())


def read_node_list(stored: KeyValue | None) -> NodeList | None:
    """Parse the list of nodes stored in etcd, or return None if there is none.

    Raises RecordError if the list is invalid.
    """
    if stored is None:
        return None
    try:
        parsed = _Published.model_validate_json(stored.value)
    except ValidationError:
        raise RecordError("the list of nodes in etcd is invalid") from None
    return NodeList(parsed.number, parsed.nodes)


def next_node_list(published: NodeList | None, own: Mapping[str, str]) -> NodeList:
    """Return the node list that the leader should publish, given its configured nodes (`own`).

    If the published list already agrees with them, it is returned unchanged.
    """
    if published is None:
        return NodeList(1, dict.fromkeys(own, ""))
    if published.matches(own):
        return published
    nodes = {name: "" if published.nodes.get(name) == "" else host for name, host in own.items()}
    return NodeList(published.number + 1, nodes)


class KnownNodeList:
    """Stores on disk the last node list from etcd that agreed with this daemon's configuration.

    If the configuration later differs from that same list, it was edited since and is not outdated.
    """

    def __init__(self, directory: Path, cluster: str) -> None:
        self._file = directory / f"nodes-{cluster}.json"
        try:
            self._text = self._file.read_text(encoding="ascii")
        except OSError, ValueError:
            self._text = ""

    def is_known(self, published: NodeList) -> bool:
        return published.text == self._text

    def keep(self, published: NodeList) -> None:
        """Record on disk that this daemon's configuration agrees with the published node list.

        Raises JournalFailed if the file cannot be written.
        """
        try:
            write_file(self._file, published.text)
        except OSError as error:
            raise JournalFailed(f"{self._file} cannot be written: {error}") from error
        self._text = published.text

    def why_outdated(self, published: NodeList | None, own: Mapping[str, str]) -> str:
        """Return why this daemon's list of nodes is too old for it to lead, or "" if it is not."""
        if published is None or published.matches(own) or self.is_known(published):
            return ""
        nodes = sorted(published.nodes.items())
        wanted = listed(f"{name} (at {host})" if host else name for name, host in nodes)
        return (
            f"this daemon's list of nodes is outdated: the cluster has {wanted}. Copy `nodes` from"
            " the leader's configuration, then run: failoverd reload"
        )
