"""Find out whether systemd would start the running daemon again after a reboot."""

from pathlib import Path

UNIT = "failoverd.service"
_UNIT_DIRECTORIES = ("etc/systemd/system", "usr/lib/systemd/system")


def runs_in_disabled_unit(root: Path = Path("/")) -> bool:
    """Return whether this process runs in the shipped unit, and no other unit wants that."""
    try:
        groups = (root / "proc/self/cgroup").read_text().splitlines()
        dependencies = [d for name in _UNIT_DIRECTORIES for d in (root / name).glob("*.*")]
        wanted = (d / UNIT for d in dependencies if d.suffix in (".wants", ".requires"))
        is_enabled = any(link.is_symlink() for link in wanted)
    except OSError:
        return False
    return any(group.endswith(f"/{UNIT}") for group in groups) and not is_enabled
