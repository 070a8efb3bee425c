"""The base of hosts whose answers are scripted."""

from failoverd import clock
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host import Host


class HostWithLanes(Host):
    """A host with the real lanes and budget. A subclass replaces `call`.

    A call that is not answered in time counts as lost in the network, so it is cancelled.
    """

    def __init__(self) -> None:
        super().__init__(NodeName("pg1"), lambda: clock.monotonic())  # noqa: PLW0108 - a test may patch it

    async def _run(self, *_, **__):
        raise NotImplementedError

    def _why(self, error: Exception) -> Failure:
        return Failure(Outcome.TIMED_OUT, "no answer in time")

    def _is_delivered(self) -> bool:
        return False
