"""The host program reads the configuration of needrestart and systemd-networkd as they do."""

import os
import subprocess

import pytest

from failoverd.core.readiness.neighbors import keep_addresses, spare_unit
from failoverd.host_program.program import shell_files

FUNCTIONS = shell_files()["neighbors"].read_text()
SURROUNDINGS = """
LINE_END='\n' FD_interface=eth0
say() { printf '%s=%s\\n' "$@"; }
ip() { echo '2: eth0@if7: <BROADCAST,MULTICAST,UP,LOWER_UP> mtu 1500'; }
"""
UNIT = "postgresql@15-main"
AUTOMATIC = "$nrconf{restart} = 'a';\n"
MAIN_FILE = """
$nrconf{override_rc} = { qr(^dbus) => 0 };
for my $file (sort glob "ROOT/etc/needrestart/conf.d/*.conf") {
    eval do { local (@ARGV, $/) = $file; <> };
    die $@ if $@;
}
"""
HOOK = 'DPkg::Post-Invoke {"/usr/lib/needrestart/apt-pinvoke%s || true"; };\n'
NETWORK = "/run/systemd/network/10-netplan-eth0.network"
DROP_INS = "systemd/network/10-netplan-eth0.network.d"


def write(root, files):
    for name, text in files.items():
        path = root / name.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text.replace("ROOT", str(root)))
        path.chmod(0o755)


def reported(root, function, unit=UNIT):
    command = ["sh", "-ufc", f'{SURROUNDINGS}\n{FUNCTIONS}\n{function} "$0"', root]
    environment = {"PATH": os.defpath, "UNIT": unit}
    output = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    return dict(line.split("=", 1) for line in output.stdout.splitlines())


def paste(root, fix):
    """Run a fix on the files below `root`, without reloading anything."""
    command = fix.command.replace("/etc/", f"{root}/etc/")
    subprocess.run(["sh", "-ec", f"networkctl() {{ :; }}; umask 077; {command}"], check=True)


def install_needrestart(root, settings, hook_option=""):
    files = {
        "usr/sbin/needrestart": "",
        "etc/needrestart/needrestart.conf": MAIN_FILE,
        "etc/needrestart/conf.d/local.conf": settings,
        "etc/apt/apt.conf.d/99needrestart": HOOK % hook_option,
    }
    write(root, files)


@pytest.mark.parametrize(
    ("settings", "hook_option", "expected"),
    [
        ("", "", "spares"),
        (AUTOMATIC, "", "restarts"),
        (f"#{AUTOMATIC}", "", "spares"),
        ("", " -m u", "restarts"),
        ("$nrconf{restart} = 'l';", " -m u", "spares"),
        ("$nrconf{ui} = 'NeedRestart::UI::stdio';", " -m u", "spares"),
        ("$nrconf{override_rc}{qr(^postgres)} = 0;", " -m u", "spares"),
        ("$nrconf{override_rc}{qr(^pgbouncer)} = 0;", " -m u", "restarts"),
        ("$nrconf{override_rc} = {qr(^post) => 0, qr(main) => 1};", " -m u", "restarts"),
        ("$nrconf{blacklist_rc} = [qr(main\\.service$)];", " -m u", "spares"),
        (f"{AUTOMATIC}$nrconf{{defno}} = 1;", "", "spares"),
        (f"{AUTOMATIC}print 'hello';", "", "restarts"),
        ("$nrconf{restart} = ;", "", "unreadable"),
    ],
)
def test_needrestart_decision_follows_its_configuration(tmp_path, settings, hook_option, expected):
    install_needrestart(tmp_path, settings, hook_option)
    assert reported(tmp_path, "say_needrestart") == {"needrestart": expected}


def test_configuration_of_a_removed_needrestart_is_ignored(tmp_path):
    install_needrestart(tmp_path, AUTOMATIC)
    (tmp_path / "usr/sbin/needrestart").unlink()
    assert reported(tmp_path, "say_needrestart") == {}


@pytest.mark.parametrize("unit", [UNIT, "db@main.service", r"db@a\x2db"])
def test_printed_exception_spares_only_the_servers_unit(tmp_path, unit):
    install_needrestart(tmp_path, AUTOMATIC)
    paste(tmp_path, spare_unit("pg1", unit))
    assert reported(tmp_path, "say_needrestart", unit) == {"needrestart": "spares"}
    assert reported(tmp_path, "say_needrestart", "ssh") == {"needrestart": "restarts"}
    assert all(file.stat().st_mode & 0o004 for file in tmp_path.rglob("*.conf"))


def manage_interface(root, files):
    write(root, {"run/systemd/netif/links/2": f"NETWORK_FILE={NETWORK}\n", **files})


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({NETWORK: "[Network]\n#KeepConfiguration=yes\n"}, "no"),
        ({NETWORK: "[Network]\n KeepConfiguration = true\n"}, "true"),
        ({}, "unreadable"),
        ({f"etc/{DROP_INS}/a.conf": "KeepConfiguration=static"}, "static"),
        ({NETWORK: "", f"etc/{DROP_INS}/a.conf.old": "KeepConfiguration=static"}, "no"),
        ({NETWORK: "", f"etc/{DROP_INS}/a.conf": "",
          f"usr/lib/{DROP_INS}/a.conf": "KeepConfiguration=yes"}, "no"),
        ({f"etc/{DROP_INS}/a.conf": "KeepConfiguration=yes",
          f"run/{DROP_INS}/b c.conf": "KeepConfiguration=dhcp"}, "dhcp"),
    ],
)  # fmt: skip
def test_last_keep_configuration_of_the_interface_is_reported(tmp_path, files, expected):
    manage_interface(tmp_path, files)
    reply = reported(tmp_path, "say_networkd")
    assert reply == {"network_file": NETWORK, "keep_configuration": expected}


def test_interface_that_networkd_does_not_manage_is_not_reported(tmp_path):
    manage_interface(tmp_path, {"run/systemd/netif/links/2": "ADMIN_STATE=unmanaged\n"})
    assert reported(tmp_path, "say_networkd") == {}


@pytest.mark.parametrize(("before", "after"), [("no", "static"), ("dhcp", "yes")])
def test_printed_drop_in_adds_static_addresses_to_what_is_kept(tmp_path, before, after):
    manage_interface(tmp_path, {NETWORK: f"KeepConfiguration={before}"})
    paste(tmp_path, keep_addresses("pg1", NETWORK, before))
    assert reported(tmp_path, "say_networkd")["keep_configuration"] == after
    (file,) = (tmp_path / "etc" / DROP_INS).iterdir()
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o644, 0o755)
