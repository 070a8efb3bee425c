"""The daemon notices a removed setting, whether it is reloaded, restarted or takes over."""

from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from failoverd.config.load import load
from failoverd.core.policy import TargetPolicy
from failoverd.core.readiness.leftovers import leftover_of
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.events import DeadlinePassed
from failoverd.core.state.states import Starting
from failoverd.daemon import setting_records
from failoverd.daemon.maintained_settings import dropped_settings
from failoverd.daemon.setting_records import SettingRecords, why_not_dropped
from tests.support.builders import PAIR, PG2, gone, healthy, sender, streaming, watching

NODES = {"pg1": {"host": "192.0.2.11"}, "pg2": {"host": "192.0.2.12"}}
HAPROXY = {"socket": "/run/admin.sock", "backend": "postgres"}
ADDRESS = {"address": "192.0.2.100/24", "interface": "eth0"}
CHECKS = {"listen": "192.0.2.1", "ports": {"pg1": 8001, "pg2": 8002}}
KEEPER = {"synchronous": "strict", "keeper": {}, "replication": {"user": "replicator"}}


def seeing(standby=None, **of_primary):
    return watching(PAIR).sees(healthy(**of_primary), standby or streaming()).machine


WAITING = seeing(sync='ANY 1 ("pg2")')


@pytest.fixture
def configured(tmp_path, monkeypatch):
    monkeypatch.setattr(setting_records, "SETTLE_S", 0.0)

    def configuration(name="main", **keys):
        cluster, file = {"nodes": NODES, **keys}, tmp_path / "config.yaml"
        document = {"clusters": {name: cluster}, "daemon": {"state_dir": str(tmp_path)}}
        file.write_text(yaml.safe_dump(document))
        return load(file, check_files=False)

    return configuration


def refusal(before, after, records=None):
    removals = (records or SettingRecords(before)).removals(after)
    return why_not_dropped(removals, before, after, {"main": WAITING})


def removed(records, machine=WAITING):
    return [setting.key for setting in records.refresh("main", machine, PAIR)]


def redirect(*targets):
    return {"redirect": list(targets)}


@pytest.mark.parametrize(
    ("before", "after", "named"),
    [
        ({"synchronous": "managed"}, {"synchronous": "unmanaged"}, "synchronous_standby_names"),
        (KEEPER, {"synchronous": "strict"}, "`keeper`"),
        ({"health_checks": CHECKS}, {}, "port 8001 and 8002"),
        (redirect({"haproxy": HAPROXY}), {}, "backend postgres "),
        (
            redirect({"haproxy": {**HAPROXY, "readers": {}}}),
            redirect({"haproxy": HAPROXY}),
            "_read",
        ),
        (redirect({"command": {"argv": ["/bin/move"]}}), {}, "`command`"),
        (
            redirect({"virtual_ip": ADDRESS}),
            redirect({"virtual_ip": {**ADDRESS, "address": "192.0.2.101/24"}}),
            "ip addr flush dev eth0 to 192.0.2.100/32",
        ),
    ],
)
def test_reload_that_leaves_a_trap_is_refused(configured, before, after, named):
    assert named in refusal(configured(**before), configured(**after))


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"synchronous": "strict"}, {"synchronous": "managed"}),
        ({}, {"logical_slots": "report"}),
        (redirect({"haproxy": HAPROXY}), redirect({"name": "east", "haproxy": HAPROXY})),
        (redirect({"haproxy": HAPROXY}), redirect({"haproxy": {**HAPROXY, "socket": "/new"}})),
        ({"failover": {"mode": "observe"}, **redirect({"haproxy": HAPROXY})}, {}),
    ],
)
def test_change_that_leaves_nothing_is_accepted_and_forgotten(configured, before, after):
    before, after = configured(**before), configured(**after)
    records = SettingRecords(before)
    assert refusal(before, after, records) is None
    records.update(after)
    assert removed(records) == []


def test_observe_mode_does_not_forget_what_was_maintained_before(configured):
    SettingRecords(configured(synchronous="managed"))
    observing = configured(synchronous="managed", failover={"mode": "observe"})
    assert refusal(observing, configured())


def test_deleting_the_record_lets_the_reload_pass(configured, tmp_path):
    before, after = configured(synchronous="managed"), configured()
    records = SettingRecords(before)
    file = tmp_path / "maintained/main/synchronous"
    assert f"rm {file} " in refusal(before, after, records)
    file.unlink()
    assert refusal(before, after, records) is None


def test_removal_of_a_whole_cluster_is_judged_like_that_of_its_settings(configured, tmp_path):
    before, after = configured(synchronous="managed"), configured("other")
    records = SettingRecords(before)
    assert "failoverd pause --cluster main" in refusal(before, after, records)
    records.update(after, released=["main"])
    assert not (tmp_path / "maintained/main").exists()


def test_restart_remembers_a_setting_until_every_node_is_seen_without_it(configured):
    SettingRecords(configured(synchronous="managed"))
    SettingRecords(configured())
    records = SettingRecords(configured())
    assert removed(records) == removed(records, seeing(gone())) == ["synchronous"]
    assert refusal(configured(), configured(rejoin="manual"), records) is None
    assert removed(records, seeing()) == []
    assert removed(records) == [], "a later value is the operator's"


def test_setting_is_remembered_while_an_old_action_may_still_land(configured, monkeypatch):
    monkeypatch.setattr(setting_records, "SETTLE_S", 60.0)
    SettingRecords(configured(synchronous="managed"))
    assert removed(SettingRecords(configured()), seeing()) == ["synchronous"]


def test_restored_file_ends_the_report(configured):
    complete = configured(health_checks=CHECKS, **redirect({"virtual_ip": ADDRESS}))
    SettingRecords(complete)
    records = SettingRecords(configured())
    assert removed(records) == ["health_checks", "virtual_ip.192.0.2.100.eth0"]
    records.update(complete)
    assert (removed(records), records.lingering_checks) == ([], {})


def test_keeper_is_remembered_until_its_directory_is_gone(configured, tmp_path):
    SettingRecords(configured(**KEEPER))
    (tmp_path / "wal/main").mkdir(parents=True)
    records = SettingRecords(configured(synchronous="strict"))
    assert removed(records) == ["keeper"]
    (tmp_path / "wal/main").rmdir()
    assert removed(records) == []


def test_removed_keeper_is_no_trap_again_once_a_standby_has_kept_up(configured, tmp_path):
    def is_trap(machine):
        (keeper,) = SettingRecords(configured()).refresh("main", machine, PAIR)
        return leftover_of(keeper, machine.view, machine.memory, PAIR).is_trap

    keeping_up = seeing(senders=(sender(PG2),))
    rebooting = seeing(gone(), senders=())
    (tmp_path / "wal/main").mkdir(parents=True)
    for _ in range(2):  # A keeper that is restored stores new WAL.
        SettingRecords(configured(**KEEPER))
        (tmp_path / "maintained/main/synchronous").unlink()
        assert [is_trap(m) for m in (rebooting, keeping_up, rebooting)] == [True, False, False]


def test_record_is_written_once_the_disk_has_room_again(configured, tmp_path):
    (tmp_path / "maintained").touch()
    before, after = configured(synchronous="managed"), configured()
    records = SettingRecords(before)
    assert removed(records) == []
    (tmp_path / "maintained").unlink()
    assert removed(records) == []
    assert refusal(before, after, records)
    (tmp_path / "maintained/main/synchronous").unlink()
    assert removed(records) == []
    assert refusal(before, after, records) is None, "a released setting stays released"


def test_removed_health_checks_linger_on_the_ports_that_nothing_else_needs(configured):
    SettingRecords(configured(health_checks=CHECKS))
    after = configured(**redirect({"haproxy": {**HAPROXY, "agent": {"ports": {"pg1": 8002}}}}))
    records = SettingRecords(after)
    checks = records.lingering_checks["main"]
    assert (checks.listen, checks.ports) == ("192.0.2.1", {"pg1": 8001})
    Path(records.refresh("main", WAITING, PAIR)[0].record).unlink()
    records.update(after)
    assert records.lingering_checks == {}


def test_new_leader_reports_what_only_its_predecessor_maintained(configured):
    fuller = replace(PAIR, synchronous_managed=True, targets={"virtual_ip": TargetPolicy()})
    records = SettingRecords(configured())
    inherited = replace(watching(fuller).machine, state=Starting())
    report = report_step(inherited, DeadlinePassed(), WAITING, PAIR)
    records.inherit("main", dropped_settings(report.dropped_duties))
    assert removed(records) == ["redirect.virtual_ip", "synchronous"]
    records.update(configured(synchronous="managed", **redirect({"virtual_ip": ADDRESS})))
    assert removed(records) == []


def test_damaged_or_unwritable_records_do_not_stop_the_daemon(configured, tmp_path):
    (tmp_path / "maintained").touch()
    assert removed(SettingRecords(configured(synchronous="managed"))) == []
    (tmp_path / "maintained").unlink()
    (tmp_path / "maintained/main").mkdir(parents=True)
    (tmp_path / "maintained/main/synchronous").write_bytes(b"\xff{")
    assert refusal(configured(synchronous="managed"), configured())


def test_record_of_this_release_stays_readable(configured, tmp_path):
    (tmp_path / "maintained/main").mkdir(parents=True)
    (tmp_path / "maintained/main/dns.a").write_text(
        '{"kind":"redirect","key":"dns.a","route":"the DNS name a","target":"dns","later":1,'
        '"undo":[{"node":"","user":"","command":"nsupdate","note":"as root"}]}'
    )
    (setting,) = SettingRecords(configured()).refresh("main", WAITING, PAIR)
    assert str(setting.undo[0]) == "nsupdate   # as root"


def in_sites(*target_sites, second="west"):
    nodes = {"pg1": {**NODES["pg1"], "site": "east"}, "pg2": {**NODES["pg2"], "site": second}}
    targets = (
        {"name": site or "all", "virtual_ip": ADDRESS, **({"site": site} if site else {})}
        for site in target_sites
    )
    return {"nodes": nodes, **redirect(*targets)}


@pytest.mark.parametrize(("kept", "dropped", "node"), [("east", "west", 2), ("west", "east", 1)])
def test_each_site_has_its_own_record_of_a_shared_virtual_ip(configured, kept, dropped, node):
    text = refusal(configured(**in_sites("east", "west")), configured(**in_sites(kept)))
    assert f"the virtual IP 192.0.2.100 on eth0 in site {dropped} no longer" in text
    (undo,) = (line for line in text.splitlines() if "ip addr flush" in line)
    assert f"pg{node}" in undo


@pytest.mark.parametrize("after", [in_sites(None), in_sites("east", "north", second="north")])
def test_virtual_ip_is_continued_if_its_sites_are_merged_or_renamed(configured, after):
    before, after = configured(**in_sites("east", "west")), configured(**after)
    records = SettingRecords(before)
    assert refusal(before, after, records) is None
    records.update(after)
    assert removed(records) == []


@pytest.mark.parametrize(
    ("change", "nodes"),
    [({"interface": "eth1"}, ["pg1", "pg2"]), ({"interfaces": {"pg2": "eth1"}}, ["pg2"])],
)
def test_virtual_ip_is_not_left_on_an_earlier_interface(configured, change, nodes):
    before = configured(**redirect({"virtual_ip": ADDRESS}))
    after = configured(**redirect({"virtual_ip": ADDRESS | change}))
    assert refusal(before, after).count("ip addr flush dev eth0 ") == len(nodes)
    (old,) = SettingRecords(after).refresh("main", WAITING, PAIR)
    assert [fix.node for fix in old.undo] == nodes


def test_virtual_ip_is_continued_if_a_node_with_another_interface_is_added(configured):
    nodes = NODES | {"pg3": {"host": "192.0.2.13"}}
    target = {"virtual_ip": ADDRESS | {"interfaces": {"pg3": "eth1"}}}
    before = configured(**redirect({"virtual_ip": ADDRESS}))
    after = configured(nodes=nodes, **redirect(target))
    assert refusal(before, after) is None
    assert removed(SettingRecords(after)) == []


@pytest.mark.parametrize("is_managed", [True, False])
def test_default_is_recorded_only_for_a_cluster_that_has_it(configured, is_managed):
    role = {"replication": {"user": "replicator"}}
    before, after = configured(**role), configured(synchronous="unmanaged", **role)
    records = SettingRecords(before)
    records.follow("main", replace(WAITING, manages_sync_standbys=is_managed))
    assert bool(refusal(before, after, records)) is is_managed


def test_removing_strict_and_the_keeper_leaves_no_trap(configured):
    before, after = configured(**KEEPER), configured(replication=KEEPER["replication"])
    records = SettingRecords(before)
    records.follow("main", replace(WAITING, manages_sync_standbys=True))
    assert refusal(before, after, records) is None
