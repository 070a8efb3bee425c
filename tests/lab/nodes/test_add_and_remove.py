"""`failoverd add` and `failoverd remove` grow a cluster from one server, and shrink it again."""

import pytest

from failoverd.core.facts.reserved_names import MARKER_SLOT
from tests.lab.harness.checks.terminal_output import assert_plans
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer, PoweredMonitor
from tests.lab.harness.hosts.server import DATA_DIR, HOME
from tests.lab.harness.lab import make_synchronous
from tests.lab.harness.machine import BIN_DIR
from tests.lab.harness.operators.add_and_remove import Growing, our_files, slots
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(500)]

YES, NO = "y", "n"
ADD, REMOVE = (block("nodes.md", f"failoverd {verb}", __file__) for verb in ("add", "remove"))
COMMENTS = ("# Our production cluster.\n", "    synchronous: managed  # keeps commits safe\n")


def test_cluster_grows_from_one_server_and_shrinks_back(lab):
    operator = Growing(lab, empty=2)
    pg1, pg2, pg3 = lab.servers
    # The delay keeps the former primary fenced until it is removed.
    operator.sets_up("pg1", more="    rejoin_delay: 60s\n" + COMMENTS[1])
    operator.config.write_text(before := COMMENTS[0] + operator.config.read_text())
    assert "fix: failoverd add HOST" in operator.runs("failoverd check")

    pg2.run(["sh", "-c", f"mkdir -p {DATA_DIR}; echo mine >{DATA_DIR}/notes"], user="postgres")
    assert "holds files, which failoverd never overwrites" in operator.runs(
        "failoverd add pg2 --yes", 1
    )
    assert (operator.config.read_text(), our_files(pg2)) == (before, [])
    (pg2.data / "notes").unlink()
    plan = operator.runs("failoverd add pg2 --yes")
    assert "creates the replication slot pg2 on pg1" in " ".join(plan.split())
    assert (pg2.sql("select status from pg_stat_wal_receiver"), slots(pg1)) == (
        "streaming",
        ["pg2"],
    )
    assert pg1.sql("show max_slot_wal_keep_size") != "-1"
    after = operator.config.read_text()
    assert "".join(line for line in after.splitlines(True) if "pg2:" not in line) == before

    pg3.clone_from(pg1, slot="by_hand")
    fix = "failoverd add 192.0.2.13 --name pg3"
    operator.sees(lambda: fix in operator.types("failoverd check").stdout, "check suggests add")
    adopted = operator.checked(operator.answers("failoverd setup pg3", YES))
    assert "runs a standby of this cluster" in adopted
    assert "Monitor them too?" not in adopted
    assert_plans(adopted, 12)
    assert "Everything is already set up" in operator.runs("failoverd setup --yes pg3")
    operator.sees(lambda: operator.is_protected("pg2", "pg3"), "the switch relies on both")
    pg1.wait_for_sql("show synchronous_standby_names", 'ANY 1 ("pg2", "pg3")')

    assert "pg1 is the primary" in operator.runs("failoverd remove pg1 --yes", 1)
    assert "failoverd remove pg3" in operator.runs("failoverd setup --undo --yes pg3", 2)
    ledger = lab.app.start_ledger(lab.servers, rate=50)
    ledger.wait_for(10)
    assert_plans(operator.checked(operator.answers(REMOVE, YES)), 15)
    assert (slots(pg1), our_files(pg3), pg3.postmaster) == (["pg2"], [], None)
    assert (pg3.data / "PG_VERSION").exists()
    assert pg1.sql("show synchronous_standby_names") == 'ANY 1 ("pg2")'
    assert "pg3" not in operator.status()["dead_man"]["standbys"]
    for file in (
        pg1.data / "pg_hba.conf",
        pg2.data / "pg_hba.conf",
        lab.monitor.etc / "known_hosts",
    ):
        assert "192.0.2.13" not in file.read_text()
    assert operator.config.read_text() == after

    # The added node takes over. The former primary can then be removed, and stays fenced.
    operator.sees(lambda: operator.is_protected("pg2"), "the switch relies on pg2")
    pg1.kill9_postmaster()
    ledger.wait_for_node("pg2", 60)
    operator.sees(lambda: operator.status()["state"] == "watching", "the failover is over")
    assert "pg2 will be the only node" in operator.runs("failoverd remove pg1 --yes")
    assert ledger.check(pg2, enough=10).lost == ()
    assert [file.rpartition("/")[2] for file in our_files(pg1)] == ["failoverd-start-gate"]
    assert {"standby.signal", "failoverd.guard"} <= {file.name for file in pg1.data.iterdir()}
    assert list((pg1.home / ".failoverd/gate").rglob("closed"))
    assert (slots(pg2), list(operator.status()["nodes"])) == ([], ["pg2"])
    operator.runs("failoverd check")

    undone = operator.runs("failoverd setup --undo --yes")
    assert "kept" not in undone
    assert "max_slot_wal_keep_size" in undone
    assert pg2.sql("select count(*) from pg_roles where rolname like 'failoverd%'") == "0"
    assert [file.name for file in lab.monitor.etc.iterdir()] == ["config.yaml"]


@pytest.mark.systemd
@pytest.mark.parametrize("kind", [DebianServer, PgdgServer])
def test_setup_creates_standby_in_place_of_default_cluster_only_after_a_question(lab, kind):
    listens = {"listen_addresses": "localhost, 192.0.2.11"}
    operator = Growing(lab, PoweredMonitor, kind, settings=listens)
    pg1, pg2 = lab.servers
    if kind is DebianServer:
        pg2.run(["sh", "-c", "pg_createcluster 15 main --start -- -N >/dev/null 2>&1 </dev/null"])
        pg2.wait_for_sql("select 1", "1")
    else:
        pg2.run([f"{BIN_DIR}/initdb", "-N", "-D", DATA_DIR], user="postgres")
    control = (pg2.data / "global/pg_control").read_bytes()[:8]

    setup = "failoverd setup --applications direct --health-port 8008 pg1 pg2"
    assert "failoverd add pg2 --move-aside" in operator.runs(f"{setup} --yes", 1)
    assert "Nothing was done" in operator.checked(operator.answers(setup, YES, NO), 1)
    assert ((pg2.data / "global/pg_control").read_bytes()[:8], our_files(pg2)) == (control, [])
    output = operator.checked(operator.answers(setup, YES, YES))
    assert "FAIL" not in output
    plan, _, rest = output.partition("Continue?")
    assert ("health check responder" in plan, "Continue?" in rest) == (True, False)
    assert (pg2.home / "15/main.default/global/pg_control").read_bytes()[:8] == control
    assert pg2.show("ActiveState") == "active"
    assert pg2.sql("show listen_addresses") == "localhost, 192.0.2.12"
    assert pg2.sql("show config_file") == pg1.sql("show config_file")
    assert pg2.show("ActiveState", "failoverd-health.socket") == "active"
    assert "Everything is already set up" in operator.runs(f"{setup} --yes")

    pg2.power_off(lab.network)
    pg2.power_on(lab.network)
    pg2.wait_for_systemd()
    pg2.wait_until_streaming(90)
    operator.sees(lambda: operator.is_protected("pg2"), "the cluster is protected")
    assert "start_gate" not in operator.runs("failoverd check")
    operator.runs("failoverd switchover --yes")
    pg1.wait_until_streaming(60)
    operator.sees(lambda: operator.is_protected("pg1"), "the cluster is protected again")

    assert "in addition" not in operator.runs("failoverd remove pg1 --yes")
    assert (our_files(pg1), pg1.postmaster) == ([], None)
    pg1.power_off(lab.network)
    pg1.power_on(lab.network)
    pg1.wait_for_systemd()
    operator.sees(lambda: pg1.show("ActiveState", "lab.target") == "active", "pg1 has booted")
    assert pg1.show("ActiveState") == "inactive"
    # This setting has been unused since pg2's promotion, and `setup` did not write it.
    pg2.sql("alter system reset primary_conninfo")
    assert "kept" not in operator.runs("failoverd setup --undo --yes")
    assert (our_files(pg2), list(lab.monitor.etc.iterdir())) == ([], [])


def hide(host, directory):
    host.run(["mount", "-t", "tmpfs", "-o", "mode=755,size=1m", "hidden", directory])


def test_unsuitable_host_is_refused_with_every_reason_before_any_change(lab):
    operator = Growing(lab, empty=1)
    pg1, pg2 = lab.servers
    pg1.sql("create database shop")
    pg1.sql("\\c shop\ncreate extension pg_trgm")
    pg1.run(["install", "-d", "-o", "postgres", f"{HOME}/space"])
    pg1.sql(f"create tablespace space location '{HOME}/space'")
    pg1.sql("create table apart tablespace space as select 42 as answer")
    operator.sets_up("pg1")
    before = operator.config.read_text()

    hide(pg2, BIN_DIR)
    assert "Install the same packages" in operator.runs("failoverd add pg2 --yes", 1)
    pg2.run(["umount", BIN_DIR])
    pg2.run([f"{BIN_DIR}/initdb", "-N", "-D", DATA_DIR], user="postgres")
    pg2.start()
    pg2.sql("create table precious ()")
    pg2.run(["mkdir", f"{HOME}/space"])
    hidden = ("/usr/share/postgresql/15/extension", "/usr/lib/locale", f"{HOME}/space")
    for directory in hidden:
        hide(pg2, directory)
    pg2.run(["sh", "-c", "echo 'echo glibc 2.17' >/opt/getconf; chmod 755 /opt/getconf"])
    pg2.run(["mount", "--bind", "/opt/getconf", "/usr/bin/getconf"])
    refusal = operator.runs("failoverd add pg2 --yes --move-aside", 1)
    for reason in (
        "extension pg_trgm",
        "locale C.UTF-8",
        "glibc 2.17",
        "are free",
        "has been used",
    ):
        assert reason in refusal
    assert (operator.config.read_text(), our_files(pg2)) == (before, [])

    pg2.pg_ctl_stop()
    pg2.run(["umount", *hidden])
    assert "has been used" in operator.runs("failoverd add pg2 --yes --move-aside", 1)
    pg2.run(["mv", DATA_DIR, f"{DATA_DIR}.old"])
    assert "WARNING" in operator.runs("failoverd add pg2 --yes --allow-other-collation")
    assert pg2.sql("select answer from apart") == "42"
    assert "pg2 is a streaming standby" in operator.runs("failoverd add pg2 --yes")

    # The added standby needs the replication role, so undoing the setup must leave that.
    assert "pg2 replicates as failoverd_replication" in operator.runs(
        "failoverd setup --undo --yes"
    )
    pg2.pg_ctl_stop()
    pg2.start()
    pg2.wait_until_streaming()


def test_node_is_no_candidate_while_it_is_copied_and_can_be_removed_meanwhile(lab):
    operator = Growing(lab, empty=2)
    pg1, pg2, pg3 = lab.servers
    operator.sets_up("pg1")
    operator.runs("failoverd add pg2 --yes")
    adding = operator.starts("failoverd add pg3 --yes --from pg2 --max-rate 64kB")
    senders = "select count(*) from pg_stat_replication where state = 'backup'"
    pg2.wait_for_sql(senders, "1", 90)
    assert pg1.sql(senders) == "0"
    assert "pg3" in operator.runs("failoverd switchover --to pg3 --yes", 1)
    operator.runs("failoverd remove pg3 --yes")
    assert adding.wait(60) == 1
    assert "Traceback" not in adding.communicate()[0]
    pg2.wait_for_sql(senders, "0")
    retaining = [slot for slot in slots(pg2) if not slot.startswith(MARKER_SLOT)]
    assert (slots(pg1), retaining, our_files(pg3)) == (["pg2"], [], [])
    operator.checked(operator.answers(ADD, YES))
    operator.sees(lambda: operator.is_protected("pg2", "pg3"), "the switch relies on both")


def test_remove_keeps_unmanaged_guarantee_and_works_without_the_host(lab):
    operator = Growing(lab, empty=2)
    pg1, pg2, pg3 = lab.servers
    operator.sets_up("pg1")
    operator.runs("failoverd add pg2 --yes; failoverd add pg3 --yes")
    make_synchronous(pg1, "ANY 2 (pg2, pg3)")
    assert "would hang without it" in operator.runs("failoverd remove pg3 --yes", 1)
    assert operator.status()["nodes"]["pg3"]["maintenance"] is None
    make_synchronous(pg1, "ANY 1 (pg2, pg3)")

    # The operator cannot log in, but the server still streams and uses its slot.
    lab.part(lab.monitor, pg3)
    assert "Nothing is changed on pg3" in operator.runs("failoverd remove pg3 --yes")
    assert (pg1.sql("show synchronous_standby_names"), slots(pg1)) == ('ANY 1 ("pg2")', ["pg2"])
    assert list(operator.status()["nodes"]) == ["pg1", "pg2"]
    lab.heal()
    operator.runs("failoverd remove pg3 --yes")
    assert (our_files(pg3), pg3.postmaster) == ([], None)
    assert "pg3 has already been removed" in operator.runs("failoverd remove pg3 --yes")

    # A node that was deleted from the file by hand leaves a slot, which `remove` drops.
    make_synchronous(pg1, "")
    pg2.pg_ctl_stop()
    operator.runs("sed -i /pg2:/d /etc/failoverd/config.yaml; failoverd reload")
    operator.runs("failoverd remove pg2 --yes")
    assert (slots(pg1), our_files(pg2)) == ([], [])


def test_lost_primary_is_removed_only_after_its_fence_is_confirmed(lab):
    operator = Growing(lab, empty=1)
    pg1, pg2 = lab.servers
    operator.sets_up("pg1", options="--no-auto-recovery")
    operator.runs("failoverd add pg2 --yes")
    operator.sees(lambda: not operator.status()["outlook"]["obstacles"], "a failover would work")
    lab.link_down(pg1)
    pg1.kill9_all()
    operator.sees(lambda: operator.status()["blocked"], "the failover needs an operator")
    assert "failoverd confirm-fenced pg1" in operator.runs("failoverd remove pg1 --yes", 1)
    assert pg2.in_recovery
    operator.runs("failoverd confirm-fenced pg1 --yes --accept-loss 1GB --reason 'it burnt'")
    operator.sees(lambda: operator.status()["state"] == "watching", "the failover is over")
    operator.runs("failoverd remove pg1 --yes")
    assert (slots(pg2), list(operator.status()["nodes"])) == ([], ["pg2"])

    # The only node is still restarted after a crash.
    crashed = pg2.postmaster.pid
    pg2.kill9_postmaster()
    operator.sees(lambda: (now := pg2.postmaster) and now.pid != crashed, "pg2 is restarted")
    pg2.wait_for_sql("select pg_is_in_recovery()", "f", 60)
    assert "kept" not in operator.runs("failoverd setup --undo --yes")
