"""An operator behind HAProxy does only what failoverd prints, from `setup` to `setup --undo`."""

import itertools
import re
import signal
import time

import pytest

from tests.lab.harness.checks.terminal_output import assert_plans, rows
from tests.lab.harness.hosts.host import Host, signal_all, wait_until_listening
from tests.lab.harness.hosts.powered import DebianServer, PoweredMonitor
from tests.lab.harness.operators.add_and_remove import Growing

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

BALANCER, YES = "4", "y"
MOST_EXTRA_S = 3.5
"""How much longer than a direct client HAProxy's client may wait during a switchover."""


def run_haproxy(operator, proxy, configuration):
    signal_all(proxy, "haproxy", signal.SIGKILL)
    operator.sees(lambda: not proxy.processes("haproxy"), "HAProxy has ended")
    proxy.run(["tee", "/etc/haproxy.cfg"], input=configuration)
    assert proxy.run(["haproxy", "-c", "-f", "/etc/haproxy.cfg"]).stderr == ""
    proxy.run(
        ["sh", "-c", "setsid haproxy -f /etc/haproxy.cfg >/run/haproxy.log 2>&1 </dev/null &"]
    )
    wait_until_listening(proxy, 5432)


def log_of(proxy):
    return proxy.run(["cat", "/run/haproxy.log"]).stdout


def answer(operator, command, *answers):
    return operator.checked(operator.answers(f"failoverd {command}", *answers))


def switch_over(operator, node, direct, balanced):
    operator.sees(lambda: not operator.status()["switchover_obstacles"], "a switchover would work")
    since = time.time()
    operator.sees(lambda: direct.commits_since(since) and balanced.commits_since(since), "writes")
    output = operator.runs(f"failoverd switchover --to {node} --yes")
    assert "No failover would follow" not in output
    ended, outages = time.time(), []
    for ledger in (direct, balanced):
        operator.sees(lambda c=ledger: c.commits_since(ended + 2), "the client writes again")
        times = sorted(commit.at for commit in ledger.commits_since(since))
        outages.append(max(later - at for at, later in itertools.pairwise(times)))
    print(f"outage: {outages[0]:.2f} s direct, {outages[1]:.2f} s through HAProxy")  # noqa: T201
    assert outages[1] <= outages[0] + MOST_EXTRA_S


def test_printed_configuration_follows_switchovers_and_changes_of_nodes(lab):
    operator = Growing(lab, PoweredMonitor, DebianServer, empty=2)
    pg1, _, pg3 = lab.servers
    proxy = lab.connected(Host("proxy", "192.0.2.51", lab.directory / "proxy"))

    output = answer(operator, "setup pg1 pg2", BALANCER, YES)
    assert_plans(output, 16)
    assert "A failover would lose no commit." in output
    assert not re.search("Checked on|: valid|checked by", output)
    assert output.count("Inspecting") == 2
    assert output.splitlines()[-1] == "main: All is well: pg1 is the primary."
    (configuration,) = re.findall(r"(?m)^listen postgres_main\n(?:    .*\n)+", output)
    run_haproxy(operator, proxy, configuration)
    operator.sees(lambda: "main/pg2 is DOWN" in log_of(proxy), "HAProxy has checked the standby")
    writer = lab.application_host("writer", "192.0.2.4")
    direct = lab.app.start_ledger(lab.servers, rate=20, connect_timeout_s=2)
    balanced = writer.start_ledger([proxy], rate=20, connect_timeout_s=2)

    # The primary stays in service although each answer takes several check intervals.
    responder = "$(find /usr/local /opt -type f -name failoverd-health)"
    pg1.run(["sh", "-c", f"sed -i '1a sleep 3' {responder}; sleep 12; sed -i 2d {responder}"])
    assert "main/pg1 is DOWN" not in log_of(proxy)
    switch_over(operator, "pg2", direct, balanced)

    output = answer(operator, "add pg3", YES)
    assert_plans(output, 14)
    assert output.splitlines()[-1] == "main: All is well: pg2 is the primary."
    configuration += re.search(r"(?m)^    server .*\n", output)[0]
    run_haproxy(operator, proxy, configuration)
    switch_over(operator, "pg3", direct, balanced)

    output = answer(operator, "remove pg1", YES)
    assert_plans(output, 15)
    assert rows(output) <= 30
    assert "delete each `server pg1` line" in output
    assert output.splitlines()[-1] == "main: All is well: pg3 is the primary."
    assert "main/pg3 is DOWN" not in log_of(proxy).partition("main/pg3 is UP")[2]
    assert balanced.check(pg3).lost == ()

    output = answer(operator, "setup --undo", YES)
    assert_plans(output, 16, effect="WARNING: your load balancer will refuse all connections")
    assert rows(output) <= 45
    assert "First point it at pg3" in output
    assert output.endswith("no longer fails over. pg3 is the primary.\n")
    operator.sees(lambda: "main/pg3 is DOWN" in log_of(proxy).partition("pg3 is UP")[2], "it fails")


def test_replacement_monitor_recognizes_the_balancer(lab):
    operator = Growing(lab, PoweredMonitor, DebianServer)
    operator.runs("failoverd setup pg1 pg2 --yes --applications balancer --keeper")
    operator.runs("systemctl stop failoverd failoverd-keeper")
    operator.runs("find /etc/failoverd /var/lib/failoverd/ -mindepth 1 -delete")
    output = answer(operator, "setup pg1 pg2", BALANCER, YES)
    assert "so it is probably 4" in output
    assert operator.status()["mode"] == "automatic"
    assert_plans(output, 16)
