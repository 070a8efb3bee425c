"""Finds and ends the keepers that failoverd-keeper.service runs for one daemon.

This uses setup's shell, because the operator may have access to the orders only through sudo.
"""

from pathlib import Path

from failoverd.keeper import standing_order
from failoverd.setup.hosts.shell import Shell

UNIT = "failoverd-keeper.service"


def is_stopped(local: Shell) -> bool:
    """Return whether the unit is installed and not masked, but does not run."""
    state = local.run(f"systemctl show -p LoadState -p ActiveState {UNIT}").output.split()
    return "LoadState=loaded" in state and "ActiveState=active" not in state


def runs_keeper(local: Shell, state_dir: Path) -> bool:
    """Return whether a keeper of the daemon with this state directory would outlive it."""
    return local.run(_process_test(state_dir)).status == 0


def ending_script(state_dir: Path) -> str:
    """Return a script that ends a stopped daemon's keepers, and fails if one goes on running.

    It also stops the unit, unless another daemon runs or has left an order.
    """
    directory = standing_order.SERVICE_DIRECTORY
    return f"""\
rm -f {directory}/{standing_order.order_prefix(state_dir)}*
set -- {directory}/*{standing_order.ORDER}
if [ -r {directory} ] && [ ! -e "$1" ] && systemctl is-active --quiet {UNIT} 2>/dev/null &&
\t! systemctl is-active failoverd 'failoverd@*' | grep -q -e ^activ -e ^reloading; then
\tsystemctl stop {UNIT}
fi
for pause in 0 0.2 0.3 0.5 1 1 2 5; do
\tsleep $pause
\t{_process_test(state_dir)} || exit 0
done
exit 1
"""


def _process_test(state_dir: Path) -> str:
    prefix = standing_order.SERVICE_DIRECTORY / standing_order.order_prefix(state_dir)
    return f"grep -qszx '{prefix}[0-9a-f]*{standing_order.ORDER}' /proc/[0-9]*/cmdline"
