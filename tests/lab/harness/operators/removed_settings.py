"""Remove settings from the configuration, and paste the commands that failoverd prints."""

import re
import shlex
from collections.abc import Iterable, Mapping

import yaml

from tests.lab.harness.hosts.host import Host
from tests.lab.harness.hosts.monitor import CLUSTER, Monitor

CHECK = "removed_settings"


def drop_keys(monitor: Monitor, *keys: str) -> str:
    """Write the configuration without these keys of the cluster, and return its former text."""
    file = monitor.etc / "config.yaml"
    before = file.read_text()
    document = yaml.safe_load(before)
    for key in keys:
        del document["clusters"][CLUSTER][key]
    file.write_text(yaml.safe_dump(document, sort_keys=False))
    return before


def write_unmanaged(monitor: Monitor) -> str:
    """Write the configuration with `synchronous: unmanaged`, and return its former text."""
    file = monitor.etc / "config.yaml"
    before = file.read_text()
    document = yaml.safe_load(before)
    document["clusters"][CLUSTER].pop("keeper", None)
    document["clusters"][CLUSTER]["synchronous"] = "unmanaged"
    file.write_text(yaml.safe_dump(document, sort_keys=False))
    return before


def refused_steps(monitor: Monitor) -> list[str]:
    """Request a reload that must be refused, and return the commands that undo the settings."""
    reload = monitor.failoverd("reload", check=False)
    assert reload.returncode != 0, reload.stdout
    steps = re.search(r"Otherwise:\n((?:  .*\n)+)", reload.stderr)
    assert steps, reload.stderr
    return [line.strip() for line in steps[1].splitlines()]


def paste(
    lines: Iterable[str],
    monitor: Monitor,
    hosts: Iterable[Host],
    env: Mapping[str, str] | None = None,
) -> None:
    """Run each line on the host, and as the user, that its comment names."""
    by_name = {name: host for host in hosts for name in (host.name, host.address)}
    for line in lines:
        if place := re.search(r"# on (\S+) as (\w+)", line):
            by_name[place[1]].run(["sh", "-ec", line], user=place[2], env=env)
        elif line.startswith("failoverd "):
            monitor.failoverd(*shlex.split(line, comments=True)[1:])
        else:
            monitor.run(["sh", "-ec", line])


def has_leftover(monitor: Monitor) -> bool:
    """Return whether the verdict is degraded by a removed setting."""
    return any(problem["subject"] == CHECK for problem in monitor.status()["verdict"]["problems"])


def wait_until_well(monitor: Monitor) -> None:
    def is_well() -> bool:
        monitor.failoverd("check", check=False, timeout_s=100)
        return bool(monitor.status()["verdict"]["level"] == "well")

    monitor.wait_until(is_well, 60, "all is well", interval_s=1)


def reported_fixes(monitor: Monitor) -> list[str]:
    """Wait until the verdict has a removed setting, and return the fixes that `check` prints."""
    monitor.wait_until(lambda: has_leftover(monitor), 60, "the verdict has a removed setting")
    output = monitor.failoverd("check", check=False, timeout_s=100).stdout
    fixes = re.search(rf"{CHECK}: .*\n((?: +fix: .*\n)+)", output)
    assert fixes, output
    return [line.strip().removeprefix("fix: ") for line in fixes[1].splitlines()]


def write_key(monitor: Monitor, key: str, value: str) -> str:
    """Write the configuration with this key of the cluster, and return its former text."""
    file = monitor.etc / "config.yaml"
    before = file.read_text()
    document = yaml.safe_load(before)
    document["clusters"][CLUSTER][key] = value
    file.write_text(yaml.safe_dump(document, sort_keys=False))
    return before
