"""`failoverd setup` copes with NAT, repmgr witnesses and hosts that differ from Debian."""

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd import setup
from failoverd.setup.hosts.findings import choose_servers, not_named, repmgr_witnesses
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.install.other_tools import host_at
from failoverd.setup.steps.steps import SUDOERS, new_file
from failoverd.transport.login_errors import refused_address
from tests.support.inspected_hosts import host, lines, pair, query_result, steps_for

PREFIX = 'psql: error: connection to server at "198.51.100.11", port 5432 failed: '


@pytest.mark.parametrize(
    ("message", "address"),
    [
        ('FATAL:  no pg_hba.conf entry for host "198.51.100.12", user "a"', "198.51.100.12"),
        ('FATAL:  pg_hba.conf rejects replication connection for host "fd00::2"', "fd00::2"),
        ("FATAL:  kein pg_hba.conf-Eintrag für Host »192.0.2.7«, Benutzer »a«", "192.0.2.7"),
        ("FATAL:  aucune entrée dans pg_hba.conf pour l'hôte « 192.0.2.7 »", "192.0.2.7"),
        ('FATAL:  no pg_hba.conf entry for host "[local]", user "abc"', ""),
        ("fe_sendauth: no password supplied", ""),
    ],
)
def test_client_address_is_read_from_the_refusal(message, address):
    assert refused_address(PREFIX + message) == address


def test_nat_address_of_a_standby_is_recognized_and_allowed_in_pg_hba_conf():
    primary, standby = pair()
    primary.server.sql["standbys"][0]["address"] = "198.51.100.12"
    assert not_named([primary, standby]) == ("198.51.100.12",)
    standby = replace(standby, host=replace(standby.host, seen_as={"pg1": "198.51.100.12"}))
    assert not_named([primary, standby]) == ()
    admitting = [step.node for step in steps_for([primary, standby]) if "100.12/32" in step.title]
    assert admitting == ["pg1"]


def test_lone_server_next_to_a_replicated_cluster_is_a_witness():
    cluster = [(member.host, member.server) for member in pair()]
    lone = choose_servers([host("w", lines(sql=query_result(system_identifier="9")))])
    assert repmgr_witnesses([*lone, *cluster]) == ["w"]
    assert repmgr_witnesses(cluster) == []
    assert repmgr_witnesses([*lone, *choose_servers([host("pg1", lines())])]) == []


@pytest.mark.parametrize("lacks_sudo", [False, True])
def test_sudo_rules_are_planned_only_where_sudo_exists(lacks_sudo):
    primary, standby = pair(unit="postgresql-13")
    standby = replace(standby, host=replace(standby.host, lacks_sudo=lacks_sudo))
    assert any(SUDOERS in step.title for step in steps_for([primary, standby])) != lacks_sudo


def test_address_from_another_managers_file_selects_the_inspected_host():
    pg1, pg2 = (member.host for member in pair())
    pg2 = replace(pg2, addresses=pg2.addresses | {"198.51.100.12"})
    assert host_at("192.0.2.11", [pg1, pg2]) is pg1
    assert host_at("198.51.100.12", [pg1, pg2]) is pg2
    assert host_at("192.0.2.12", [pg1]) is None
    assert host_at("127.0.0.1", [pg1]) is None


def test_host_is_recognized_under_another_name_but_its_clone_is_not():
    pg1 = host("pg1", lines())
    assert pg1.is_same_host(replace(pg1, machine=Shell("admin@192.0.2.11")))
    assert not pg1.is_same_host(host("pg1", lines(), "192.0.2.12"))
    assert not pg1.is_same_host(host("pg1", lines(server=77)))


def test_greeting_of_the_login_shell_is_ignored():
    shell = Shell("pg1", ("sh", "-c", 'printf "hello\\nagain"; eval "$0"'))
    assert shell.run("echo answer").output == "answer\n"


def test_new_directory_can_be_entered_despite_a_strict_umask(tmp_path):
    step = new_file("", "", str(tmp_path / "libexec" / "program"), "text", mode="755")
    subprocess.run(["sh", "-c", step.act], umask=0o077, check=True)
    assert (tmp_path / "libexec").stat().st_mode & 0o777 == 0o755


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change the user")
@pytest.mark.parametrize(
    "setpriv",
    ['case "$*" in *--init-groups*) exit 1 ;; esac; exec /usr/bin/setpriv "$@"', "exit 1"],
    ids=["without-init-groups", "unusable"],
)
def test_command_runs_as_the_owner_with_a_limited_setpriv(tmp_path, setpriv):
    (tmp_path / "setpriv").write_text(f"#!/bin/sh\n{setpriv}\n")
    (tmp_path / "setpriv").chmod(0o755)
    functions = (Path(setup.__file__).parent / "steps" / "server.sh").read_text()
    command = """as_owner sh -c 'echo "$(id -un) $1 $(cat)"' sh '-a  b'"""
    script = f"PATH={tmp_path}:$PATH owner=nobody\n{functions}cd /; echo input | {command}"
    assert Shell("").run(script).output == "nobody -a  b input\n"
