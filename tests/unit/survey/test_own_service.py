"""The daemon notices that its unit would not start at boot."""

import pytest

from failoverd.survey.own_service import runs_in_disabled_unit


@pytest.mark.parametrize(
    ("group", "link", "is_disabled"),
    [
        ("failoverd.service", "sshd.service", True),
        ("failoverd.service", "failoverd.service", False),
        ("session-1.scope", "sshd.service", False),
    ],
)
def test_only_the_shipped_unit_without_a_link_is_disabled(tmp_path, group, link, is_disabled):
    own, wants = tmp_path / "proc/self", tmp_path / "etc/systemd/system/multi-user.target.wants"
    for directory in (own, wants):
        directory.mkdir(parents=True)
    (own / "cgroup").write_text(f"0::/system.slice/{group}\n")
    (wants / link).symlink_to(f"/lib/systemd/system/{link}")
    assert runs_in_disabled_unit(tmp_path) is is_disabled
