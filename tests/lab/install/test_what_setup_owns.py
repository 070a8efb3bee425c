"""docs/setup.md lists what a real setup does, and `check` leads back to all of it."""

import json
import re
from pathlib import Path

import pytest

from tests.lab.harness.clusters.booted import HBA
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.machine import run
from tests.support.written import ROOT

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(2400)]

PLACEHOLDERS = {
    "UNIT": "postgresql[@-]15-main", "HOME": "/var/lib/postgresql", "DATA": DATA_DIR,
    "MONITOR": r"192\.0\.2\.1", "NODE": r"192\.0\.2\.1\d", "STANDBY": r"pg\d", "ID": r"\w+",
}  # fmt: skip
OF_THE_SYSTEM = re.compile(
    rf"/var/lib/systemd/.*|/var/tmp/systemd-private-.*|{DATA_DIR}/(?![^/]*failoverd|pgsql_tmp/)[^/]+/.*"
)
OF_THE_SWITCHOVER = re.compile(r".*/(postmaster\.(pid|opts)|standby\.signal|promote)")
CHECKED_BY_CONTENT = re.compile(
    r"/etc/(passwd|group|g?shadow)-?|/etc/\.pwd\.lock|.*/(pg_hba|postgresql\.auto)\.conf"
)
IN_POSTGRES = """
select rolname from pg_roles union all select slot_name from pg_replication_slots union all
select name || '=' || setting from pg_file_settings
"""
ROLES = ("failoverd", "failoverd_replication", "failoverd_health")
HBA_FILE = "/etc/postgresql/15/main/pg_hba.conf"
RELOAD = "pg_ctlcluster 15 main reload"


def listed(*headings):
    """Return a pattern for each entry in the first column of the tables under these headings."""
    sections = (ROOT / "docs/setup.md").read_text().split("\n### ")
    text = "".join(section for section in sections if section.startswith(headings))
    cells = re.findall(r"(?m)^\| (`.*?) \|", text)
    return {entry: pattern_of(entry) for cell in cells for entry in re.findall("`(.*?)`", cell)}


def pattern_of(entry):
    pattern = re.sub("[A-Z]{2,}", lambda word: PLACEHOLDERS[word[0]], re.escape(entry))
    return re.compile(f"{pattern[:-1]}(/.*)?" if entry.endswith("/") else pattern)


def lines(host, script):
    return set(host.run(["sh", "-c", script], timeout_s=120).stdout.splitlines())


def deleted_files(host):
    """Return the overlay's whiteouts. They share one inode, so their times mean nothing."""
    return set(search_layers(host, "-type", "c"))


def changed_files(host, since, deleted_before):
    """Return the files and empty directories that were changed or deleted after a file's time."""
    kinds = ["(", "!", "-type", "d,c", "-o", "-empty", ")"]
    return {*search_layers(host, *kinds, "-cnewer", since), *deleted_files(host) - deleted_before}


def search_layers(host, *tests):
    """Search only what the host has written, because it also sees all files of this machine."""
    for inside, layer in host.layers.items():
        find = ["find", layer, "-ignore_readdir_race", "-mindepth", "1", *tests, "-printf", "%P\\n"]
        for name in run(find, timeout_s=60).stdout.splitlines():
            path, merged = f"{inside}/{name}", Path(f"/proc/{host.init_pid}/root{inside}/{name}")
            is_directory = (layer / name).is_dir() and not (layer / name).is_symlink()
            if is_directory and (path.startswith(f"{DATA_DIR}/") and "failoverd" not in name):
                continue
            if not OF_THE_SYSTEM.fullmatch(path) and not (is_directory and any(merged.iterdir())):
                yield path


def rules_of(server):
    return {line.replace('"', "") for line in lines(server, f"grep -v '^#' {HBA_FILE}")}


def contents(server):
    """Return the rules, roles, settings, slots and system users of a database host."""
    users = lines(server, "cut -d : -f 1 /etc/passwd /etc/group")
    return {*rules_of(server), *server.sql(IN_POSTGRES).splitlines(), *users}


def differences(patterns, items):
    """Return the items that are not listed, and the entries that match no item."""
    unlisted = {i for i in items if not any(p.fullmatch(i) for p in patterns.values())}
    return unlisted, {entry for entry, p in patterns.items() if not any(map(p.fullmatch, items))}


def test_manual_lists_exactly_what_setup_changes(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.prepare_login()
    before = {server: contents(server) for server in cluster.servers}
    since = lab.directory / "before-setup"
    since.touch()
    deleted = {host: deleted_files(host) for host in cluster.hosts}

    cluster.repeat_setup("--health-port", "8008", "--keeper")
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)  # pg1 gets a password file.
    cluster.monitor.run(
        ["sh", "-c", "echo 'templated: [pg_hba.conf]' >>/etc/failoverd/config.yaml"]
    )
    cluster.repeat_setup()
    cluster.start_clients()
    cluster.wait_until_protected()

    files = {host: changed_files(host, since, deleted[host]) for host in cluster.hosts}
    changes = {path for server in cluster.servers for path in files[server]}
    changes = {path for path in changes if not CHECKED_BY_CONTENT.fullmatch(path)}
    changes = {path for path in changes if not OF_THE_SWITCHOVER.fullmatch(path)}
    for server, earlier in before.items():
        changes |= {item.partition("=")[0] for item in contents(server) - earlier}
    assert (
        differences(listed("On each", "Rules", "In PostgreSQL"), changes),
        differences(listed("On failoverd's"), files[cluster.monitor]),
    ) == ((set(), set()), (set(), set()))


def installation(server):
    """Return the checksums of the listed files that do not change by themselves, and the rules."""
    files = [e for e in listed("On each") if not e.startswith(("DATA", "HOME/.failoverd"))]
    globs = " ".join(files).replace("UNIT", "postgresql*15-main").replace("HOME", "~postgres")
    units = "systemctl show -p Id,ActiveState failoverd-health.socket 'failoverd-watcher-*' | xargs"
    script = f"for file in {globs}; do ls -d $file && md5sum $file; done 2>/dev/null; {units}; :"
    return {*lines(server, script), *rules_of(server), server.sql("show wal_keep_size")}


def problems_of(cluster, *options):
    """Return the node and the first fix of each check that warns or fails."""
    output = cluster.monitor.failoverd(
        "check", "--json", *options, check=False, timeout_s=200
    ).stdout
    checks = json.loads(output)["clusters"]["main"]["checks"]
    checks = [check for check in checks if check["verdict"] in ("warn", "fail")]
    print(*(f"{c['node']} {c['check']}: {c['sentence']}\n  {c['fix']}" for c in checks), sep="\n")  # noqa: T201
    return {(check["node"], check["fix"].partition("   #")[0]) for check in checks}


def repair(cluster, removals, *, on_each_node):
    """Run a removal on each server, paste the fix, and yield what went wrong.

    With `on_each_node`, each removal must be reported for its own node.
    """
    complete = list(map(installation, cluster.servers))
    print("=====", *removals, sep="\n")  # noqa: T201
    for server, removal in zip(cluster.servers, removals, strict=True):
        server.run(["sh", "-ec", f"{removal}\nsystemctl daemon-reload\n{RELOAD}"])
    # The daemon keeps its SSH connections for ten minutes.
    options = ["--direct"] if on_each_node and "authorized_keys" in "".join(removals) else []
    problems = problems_of(cluster, *options)
    advice = {node: fix for node, fix in problems if fix.startswith("failoverd setup")}
    words = max(advice.values(), default="failoverd setup").split()[1:]
    setup = cluster.monitor.failoverd(*words, "--yes", check=False, timeout_s=200)
    for server, removal, whole in zip(cluster.servers, removals, complete, strict=True):
        if not (server.name in advice if on_each_node else advice):
            yield f"check does not advise setup after: {removal}"
        if lost := whole - installation(server):
            yield f"{removal} has cost {lost}: {setup.stdout}{setup.stderr}"
    cluster.wait_until_protected()


def test_check_notices_each_removal_and_its_fix_restores_everything(lab):
    cluster = InstalledCluster.build(lab, setup_options=["--health-port", "8008"])
    assert not [fix for _, fix in problems_of(cluster) if fix.startswith("failoverd setup")]
    files = sorted(line for line in installation(cluster.primary) if line.startswith("/"))
    assert len(files) > 15
    removals, problems = [f"rm -r {file}" for file in files], []
    removals.append(f"sed -i '/failoverd_health peer/s/peer/reject/' {HBA_FILE}")
    for pair in zip(removals[::2], [*removals[1::2], removals[0]], strict=False):
        problems += repair(cluster, pair, on_each_node=True)
    reset = "su postgres -c \"psql -c 'alter system reset wal_keep_size'\""
    for removal in (
        *(f"sed -i '/\"{role}\"/d' {HBA_FILE}" for role in ROLES),
        reset,
        f"printf '%s' '{HBA}' >{HBA_FILE}; {reset}; rm -r {' '.join(files)}",
    ):
        problems += repair(cluster, [removal, removal], on_each_node=False)
    print(*problems, sep="\n")  # noqa: T201
    assert (problems, cluster.promotions()) == ([], [])
