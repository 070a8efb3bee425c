"""`failoverd add` and `failoverd remove` with HAProxy, fence agents and cascading standbys."""

import json

import pytest

from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.server import APPLICATION_PASSWORD, APPLICATION_ROLE, DATABASE, PORT
from tests.lab.harness.operators.add_and_remove import Growing, our_files, slots
from tests.lab.harness.services import balancer, bmc

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(500)]

READ_PORT = 5433
UPSTREAM = "select sender_host from pg_stat_wal_receiver where status = 'streaming'"


def configure_proxy(proxy, writers, readers):
    """Restart HAProxy with these lines in its backends for writes and for reads."""
    lines = [*writers, "listen postgres_read", f"bind :{READ_PORT}", "balance roundrobin", *readers]
    text = balancer.CONFIGURATION.format(api=balancer.API_PORT, port=PORT, servers="\n".join(lines))
    proxy.run(["tee", "/etc/haproxy.cfg"], input=text)
    proxy.kill()
    proxy.start()


def readers(lab):
    """Return the names of the nodes that answer four sessions on HAProxy's port for reads."""
    conninfo = f"host={balancer.ADDRESS} port={READ_PORT} dbname={DATABASE} user={APPLICATION_ROLE}"
    script = 'for n in 1 2 3 4; do psql -XAt "$0" -c "select host(inet_server_addr())"; done'
    password = {"PGPASSWORD": APPLICATION_PASSWORD}
    addresses = lab.app.run(["sh", "-c", script, conninfo], env=password, check=False).stdout
    return [server.name for server in lab.servers if server.address in addresses.split()]


def suggested_line(refusal):
    """Return the one indented line of a refusal, which the operator is asked to paste."""
    (line,) = (line.strip() for line in refusal.splitlines() if line.startswith("  "))
    return line


def test_haproxy_must_know_an_added_node_and_stops_reads_before_its_removal(lab):
    operator = Growing(lab, empty=2)
    pg1, pg2, pg3 = lab.servers
    proxy = balancer.Balancer(lab)
    known = [f"server pg1 {pg1.address}:{PORT} disabled", f"server b {pg2.address}:{PORT} disabled"]
    configure_proxy(proxy, known, known)
    operator.sets_up("pg1")
    operator.runs("failoverd add pg2 --yes")
    target = balancer.target(servers={"pg2": "b"}, readers={"fallback": "primary"})
    before = f"{operator.config.read_text()}    redirect:\n      - {json.dumps(target)}\n"
    operator.config.write_text(before)
    operator.runs("failoverd reload")

    refusal = operator.runs("failoverd add pg3 --yes", 1)
    assert "backend postgres " in refusal
    complete = [*known, suggested_line(refusal)]
    configure_proxy(proxy, complete, known)
    assert "backend postgres_read " in operator.runs("failoverd add pg3 --yes", 1)
    assert (operator.config.read_text(), our_files(pg3), slots(pg1)) == (before, [], ["pg2"])
    configure_proxy(proxy, complete, complete)
    operator.runs("failoverd add pg3 --yes")
    operator.sees(lambda: readers(lab) == ["pg2", "pg3"], "both standbys serve reads")

    # At the moment that its server stops, HAProxy must already have taken it out of the pool.
    removing = operator.starts("failoverd remove pg2 --yes")
    operator.sees(lambda: pg2.postmaster is None, "pg2 has stopped")
    assert operator.status()["readers"]["haproxy"]["nodes"] == ["pg3"]
    output = removing.communicate(timeout=100)[0]
    assert removing.returncode == 0, output
    assert "server b " in output
    assert "pg2" not in operator.config.read_text()
    assert readers(lab) == ["pg3"]

    operator.runs("failoverd remove pg3 --yes")
    assert readers(lab) == ["pg1"]
    operator.runs("failoverd check")


def test_added_node_needs_its_own_fence_agent_options_and_is_fenced_with_them(lab):
    operator = Growing(lab, empty=1)
    pg1, pg2 = lab.servers
    first = lab.keep(bmc.Controller(lab, pg1, "192.0.2.111"))
    second = lab.keep(bmc.Controller(lab, pg2, "192.0.2.112"))
    # A base backup switches WAL segments, which raises the estimate of what a lost host wrote.
    limits = "    failover: {max_unseen_writes: 1min, max_data_loss: 128MB}\n"
    operator.sets_up("pg1", more=limits)
    operator.runs(
        f"umask 077; cd /etc/failoverd; echo {bmc.PASSWORD} >bmc; chown {UNPRIVILEGED} bmc"
    )
    fencing = bmc.ladder("")
    del fencing["ladder"][1]["agent"]["options"]["ip"]
    own = f"{pg1.address}, agent: {{options: {{ip: {first.address}}}}}"
    before = operator.config.read_text().replace(pg1.address, own, 1)
    operator.config.write_text(before := f"{before}    fencing: {json.dumps(fencing)}\n")
    operator.runs("failoverd reload")

    line = suggested_line(operator.runs("failoverd add pg2 --yes", 1))
    assert (operator.config.read_text(), our_files(pg2), slots(pg1)) == (before, [], [])
    line = line.replace("...", f"ip: {second.address}")
    operator.config.write_text(before.replace("    nodes:\n", f"    nodes:\n      {line}\n"))
    operator.runs("failoverd add pg2 --yes")
    operator.sees(lambda: not operator.status()["switchover_obstacles"], "a switchover would work")
    operator.runs("failoverd switchover --yes")
    pg1.wait_until_streaming(60)
    operator.sees(lambda: not operator.status()["outlook"]["obstacles"], "a failover would work")

    lab.link_down(pg2)
    pg1.wait_for_sql("select pg_is_in_recovery()", "f", 90)
    assert (first.is_on, second.is_on) == (True, False)

    # A host that was only powered off has no guard, so it would come back as a primary.
    operator.sees(lambda: operator.status()["state"] == "watching", "the failover is over")
    assert "failoverd confirm-fenced pg2" in operator.runs("failoverd remove pg2 --yes", 1)
    operator.runs("failoverd confirm-fenced pg2 --yes --reason 'it was scrapped'")
    operator.runs("failoverd remove pg2 --yes")
    assert (slots(pg1), list(operator.status()["nodes"])) == ([], ["pg1"])


def test_standby_of_a_removed_node_is_pointed_at_the_primary(lab):
    operator = Growing(lab, empty=2)
    pg1, pg2, pg3 = lab.servers
    operator.sets_up("pg1")
    operator.runs("failoverd add pg2 --yes")
    pg3.clone_from(pg2, slot="third")
    operator.runs("failoverd add pg3 --yes")
    assert pg3.sql(UPSTREAM) == pg2.address

    # A paused daemon would not repoint pg3, so pg2 must keep running.
    operator.runs("failoverd pause")
    assert "failoverd resume" in operator.runs("failoverd remove pg2 --yes", 1)
    assert pg3.sql(UPSTREAM) == pg2.address
    operator.runs("failoverd resume --yes")

    plan = operator.runs("failoverd remove pg2 --yes")
    assert "pg3 streams from pg2" in plan
    assert (pg3.sql(UPSTREAM), slots(pg1), our_files(pg2)) == (pg1.address, ["third"], [])
    pg1.sql("create table later as select 42 as answer")
    pg3.wait_for_sql("select answer from later", "42")
    operator.sees(lambda: operator.is_protected("pg3"), "the switch relies on pg3")
    operator.runs("failoverd check")
