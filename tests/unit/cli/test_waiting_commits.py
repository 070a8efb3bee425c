"""`reload` warns of a configuration under which commits will wait."""

from __future__ import annotations

import pytest

from failoverd.cli.waiting_commits import reload_warning
from failoverd.config.load import load
from tests.support.config_files import SHORT, write
from tests.support.strict_pair import StrictPair


@pytest.mark.parametrize(
    ("mode", "has_standby", "warns"),
    [("strict", False, True), ("strict", True, False), ("managed", False, False)],
)
def test_removing_the_keeper_warns_if_it_is_the_last_receiver(mode, has_standby, warns, tmp_path):
    configuration = load(write(tmp_path, f"{SHORT}    synchronous: {mode}\n"), check_files=False)
    status = StrictPair().runs().runs(has_standby=has_standby).status
    assert bool(reload_warning(status, configuration)) is warns
