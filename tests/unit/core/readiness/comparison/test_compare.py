"""Each kind of difference is classified by its consequence."""

from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.core.readiness.comparison.compare import compare
from failoverd.core.readiness.comparison.description import (
    Certificate,
    Description,
    Resource,
    Setting,
    Tablespace,
    TlsFiles,
    Trial,
)
from failoverd.core.readiness.comparison.setting_rules import EXPECTED
from tests.support.descriptions import pair_of, pair_with


def tls(*names, issuer="CN=ca", signs_itself=False):
    return TlsFiles(certificate=Certificate(issuer, frozenset(names), signs_itself))


def locales(*names):
    return {Resource.LOCALE: frozenset(names)}


def using_german(pair):
    return replace(pair, primary=replace(pair.primary, in_use={(Resource.LOCALE, "de_DE.utf8")}))


@pytest.mark.parametrize(
    ("pair", "consequence"),
    [
        (pair_with("a_future_setting", "1", "2"), "other"),
        (pair_with("cluster_name", "a", "b"), "expected"),
        (pair_with("statement_timeout", "0", "5000"), "failure"),
        (pair_with("statement_timeout", "5000", "0"), "other"),
        (pair_with("archive_mode", "on", "off"), "warning"),
        (pair_with("archive_mode", "on", "always"), "other"),
        (pair_with("max_slot_wal_keep_size", "5990", "5946"), "other"),
        (pair_with("max_slot_wal_keep_size", "5990", "-1"), "other"),
        (pair_with("max_slot_wal_keep_size", "5991", "1025"), "warning"),
        (pair_with("max_slot_wal_keep_size", "5990", "1024", own_value="1024"), "expected"),
        (pair_with("max_slot_wal_keep_size", "5990", "1024", own_value="5990"), "warning"),
        (pair_with("max_slot_wal_keep_size", "5990", "-1", own_value="5990"), "expected"),
        (pair_of("trials", {"file:a": Trial()}, {"file:a": Trial(error="no")}), "failure"),
        (pair_of("trials", {"library:a": Trial(error="no")}, {"library:a": Trial()}), "warning"),
        (pair_of("trials", {"collation:a": Trial("ab")}, {"collation:a": Trial("ba")}), "warning"),
        (pair_of("installed", *({Resource.TIME_ZONE: z} for z in ({"EST"}, set()))), "warning"),
        (pair_with("max_slot_wal_keep_size", "5990", "1024"), "warning"),
        (pair_with("max_slot_wal_keep_size", "-1", "5946"), "warning"),
        (pair_with("wal_level", "replica", "logical"), "other"),
        (pair_with("output_plugin_libraries", "wal2json", "wal2json.so"), "failure"),
        (pair_with("shared_preload_libraries", "citus", ""), "failure"),
        (pair_with("shared_preload_libraries", "a, b", "b, $libdir/a.so"), "other"),
        (pair_with("listen_addresses", "localhost, 192.0.2.11", "localhost, pg2"), "expected"),
        (pair_with("listen_addresses", "192.0.2.11, 192.0.2.100", "192.0.2.12"), "failure"),
        (pair_with("listen_addresses", "192.0.2.11, 192.0.2.100", "*"), "other"),
        (pair_with("listen_addresses", "*", "192.0.2.12"), "warning"),
        (pair_with("app.region", "a", "b", is_custom=True), "warning"),
        (pair_of("tls", tls("pg1.example", "db"), tls("pg2.example", "db")), "expected"),
        (pair_of("tls", tls("pg1.example", "db"), tls("pg2.example")), "failure"),
        (pair_of("tls", tls("db.example"), tls("*.example")), "expected"),
        (pair_of("tls", tls("db"), tls("db", issuer="CN=other")), "warning"),
        (pair_of("tls", tls("a", signs_itself=True), tls("b", signs_itself=True)), "other"),
        (pair_of("installed", locales("de_DE.utf8"), locales()), "other"),
        (using_german(pair_of("installed", locales("de_DE.utf8"), locales())), "failure"),
        (pair_of("tablespaces", {"t": Tablespace("/a", True)}, {"t": Tablespace("/b", True)}),
         "warning"),
        (pair_of("limits", {"TasksMax": "infinity"}, {"TasksMax": "50"}), "failure"),
        (pair_of("limits", {"TasksMax": "9000"}, {"TasksMax": "4000"}), "other"),
        (pair_of("limits", {"MemoryMax": "infinity"}, {"MemoryMax": "1000000000"}), "warning"),
    ],
)  # fmt: skip
def test_difference_has_its_consequence(pair, consequence):
    assert [item.consequence for item in compare(pair).differences] == [consequence]


def test_standby_from_before_output_plugin_libraries_allows_every_plugin():
    default = Setting("pgoutput, test_decoding", "pgoutput, test_decoding")
    older = {"jit": Setting("on", "on")}
    pair = pair_of("settings", {**older, "output_plugin_libraries": default}, older)
    assert [item.consequence for item in compare(pair).differences] == ["other"]


@pytest.mark.parametrize(("level", "consequence"), [("replica", "other"), ("minimal", "failure")])
def test_standby_with_an_effective_wal_level_needs_only_replica(level, consequence):
    logical = {name: Setting("logical", "logical") for name in ("wal_level", "effective_wal_level")}
    pair = pair_of("settings", logical, {**logical, "wal_level": Setting(level, level)})
    assert [item.consequence for item in compare(pair).differences] == [consequence]


def test_fix_sets_each_item_of_a_list():
    (difference,) = compare(pair_with("search_path", '"$user", shop', "public")).differences
    assert "search_path = '$user', 'shop'" in difference.fixes[0].command.replace("'\"'\"'", "'")


def test_pending_change_is_fixed_by_restarting_the_outdated_server():
    primary, standby = (Setting(now, "on", needs_restart=True) for now in ("on", "off"))
    pair = pair_of("settings", {"archive_mode": primary}, {"archive_mode": standby})
    (difference,) = compare(pair).differences
    assert difference.fixes[0].command == "restart PostgreSQL on pg2"


def test_missing_parts_are_named_and_yield_no_differences():
    pair = pair_with("app.region", "a", "a", is_custom=True)
    comparison = compare(replace(pair, standby=Description({"jit": Setting(None)}, "it is old")))
    assert comparison.is_partial
    assert comparison.differences == ()
    (gap,) = comparison.not_compared
    assert "pg_hba.conf" in gap
    assert gap.endswith("(on pg2, it is old)")


def test_only_the_star_is_a_wildcard():
    (difference,) = compare(pair_with("work_mem", "1", "2")).differences
    assert difference.is_accepted(["x", "Work_*"])
    assert not difference.is_accepted(["work", "work_me?", "[w]ork_mem"])


def test_every_expected_setting_is_documented():
    page = (Path(__file__).parents[5] / "docs/differences.md").read_text()
    assert [
        name for names, _ in EXPECTED for name in names.split() if f"`{name}`" not in page
    ] == []
