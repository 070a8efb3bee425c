"""Keeps a defect in metrics, logs, notifications or reports from ending the daemon.

A restarted daemon would meet the same defect at the same step, and never finish the failover.
"""

import contextlib
import traceback
from collections.abc import Iterator

from failoverd.daemon.cluster_tasks import is_out_of_memory
from failoverd.observability import log

MESSAGE = "Internal error while reporting. Failover is not affected, but output may be missing."


class ReportingErrors:
    """Logs an error once for each cluster and place, because it may recur at every poll."""

    def __init__(self) -> None:
        self._logged: set[tuple[str, str]] = set()

    @contextlib.contextmanager
    def contained(self, cluster: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if is_out_of_memory(error):
                raise
            frame = traceback.extract_tb(error.__traceback__)[-1]
            place = f"{frame.filename}:{frame.lineno}"
            if (cluster, place) not in self._logged:
                self._logged.add((cluster, place))
                log.logger().exception(MESSAGE, cluster=cluster)
