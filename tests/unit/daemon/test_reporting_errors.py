"""A defect in reporting is logged once and does not end the daemon."""

import pytest
from structlog.testing import capture_logs

from failoverd.daemon.reporting_errors import MESSAGE, ReportingErrors


def test_recurring_error_is_logged_once_for_each_cluster():
    errors = ReportingErrors()
    with capture_logs() as lines:
        for cluster in ("a", "a", "b"):
            with errors.contained(cluster):
                raise KeyError(cluster)
    assert [(line["event"], line["cluster"]) for line in lines] == [(MESSAGE, "a"), (MESSAGE, "b")]


def test_lack_of_memory_still_ends_the_daemon():
    with pytest.raises(MemoryError), ReportingErrors().contained("a"):
        raise MemoryError
