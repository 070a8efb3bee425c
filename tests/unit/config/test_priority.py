"""`priority: 0` means `never`, as it does in Patroni and repmgr."""

import pytest

from failoverd.config.load import load
from failoverd.config.policy import to_policy

TEXT = """\
clusters:
  main:
    nodes:
      pg1: {host: 127.0.0.2}
      pg2: {host: 127.0.0.3, priority: %s}
"""


@pytest.mark.parametrize(("priority", "is_excluded"), [(0, True), ("never", True), (1, False)])
def test_zero_priority_excludes_the_node(tmp_path, priority, is_excluded):
    file = tmp_path / "config.yaml"
    file.write_text(TEXT % priority)
    cluster = load(file, check_files=False).clusters["main"]
    assert to_policy(cluster).nodes["pg2"].never is is_excluded


def test_pair_with_zero_priority_may_keep_the_ladder_that_setup_wrote(tmp_path):
    file = tmp_path / "config.yaml"
    file.write_text(TEXT % 0 + "    fencing: {ladder: [stop, {dead_man: {ttl: 5s}}]}\n")
    assert to_policy(load(file, check_files=False).clusters["main"]).nodes["pg2"].never
