"""An upgrade is admitted only once the daemon knows the new server."""

from __future__ import annotations

import pytest

from failoverd.setup.upgrade.major_upgrade import why_new_server_is_unseen

OLD, NEW = "/usr/lib/postgresql/15/bin", "/usr/lib/postgresql/17/bin"


@pytest.mark.parametrize(
    ("changed", "known", "to_detect", "waits"),
    [
        ([], OLD, None, True),
        (["system_identifier"], OLD, None, False),
        (["system_identifier"], OLD, NEW, True),
        (["system_identifier"], NEW, NEW, False),
        (["system_identifier", "data_dir"], OLD, NEW, False),
    ],
)
def test_admission_waits_until_the_new_paths_are_detected(changed, known, to_detect, waits):
    node = {"changed": dict.fromkeys(changed, ""), "installation": {"bin_dir": known}}
    assert bool(why_new_server_is_unseen("pg1", node, to_detect)) == waits
