"""Writes or undoes a setup.json with whichever release is first in PYTHONPATH.

Usage: setup_record.py write|undo|follow FOLDER

`write` makes the changes that stay inside FOLDER, and records them there. FOLDER/all gets a record
with every kind of change. That one must only be read, because its scripts would change this host.
"""

import getpass
import sys
from pathlib import Path

from failoverd.config.models import Postgres
from failoverd.setup.health.health_responder import responder_step
from failoverd.setup.hosts import findings
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record import Record
from failoverd.setup.record.undo_steps import undo_script
from failoverd.setup.steps import steps
from failoverd.setup.steps.start_gate import StartGate
from failoverd.setup.steps.step_kinds import Kind

LOCAL = Shell("", seen_from="192.0.2.1")
RULE = 'host "postgres" "failoverd" 192.0.2.1/32 scram-sha-256'
ORIGINAL_FILES = {"pg_hba.conf": "local all all peer\n", "config": "it's\ncd /\nkey=1\n"}


def member_in(folder, owner):
    sql = {"version": 150018, "passwords": {}, "hba_file": f"{folder}/pg_hba.conf"}
    server = findings.Server(str(folder), str(folder), owner=owner, unit="pg", sql=sql)
    host = findings.Found(LOCAL, "pg1", (server,), "/opt/failoverd-host")
    return findings.Member("pg1", host, server)


def file_steps(folder):
    yield steps.new_file("", "a file", f"{folder}/password", "top secret", mode="600")
    yield steps.known_hosts(f"{folder}/known_hosts", ["a 1", "b 2"], "the keys")
    yield steps.edited_file("an edit", f"{folder}/config", ORIGINAL_FILES["config"], "new")


def all_steps(folder):
    member = member_in(folder, "RECORDED_OWNER")
    yield from file_steps(folder)
    yield steps.access_rules(member, [RULE])
    yield steps.monitoring_role(member, "it's, mine", "verifier")
    yield steps.replication_role(member, "failoverd_replication", "verifier")
    yield steps.host_program(member, "text")
    yield steps.authorized_key(member, "ssh-ed25519 AAAA")
    yield steps.sudo_rules(member, "pg")
    yield steps.kept_wal(member)
    yield steps.Step("", "the service", Kind.SERVICE)
    gate = StartGate(member, Postgres())
    yield gate.step()
    yield responder_step(gate, "8008")


def write(folder):
    block = f"# failoverd at 192.0.2.1: begin\n{RULE}\n# failoverd at 192.0.2.1: end\n"
    (folder / "pg_hba.conf").write_text(block + ORIGINAL_FILES["pg_hba.conf"])
    (folder / "config").write_text(ORIGINAL_FILES["config"])
    record = Record(LOCAL, str(folder))
    record.add(steps.access_rules(member_in(folder, getpass.getuser()), [RULE]), "")
    for step in file_steps(folder):
        record.add(step, "")
        assert LOCAL.run(step.act).status == 0
    record = Record(LOCAL, f"{folder}/all")
    for step in all_steps(folder):
        record.add(step, "")


def undo(folder):
    record = Record(LOCAL, str(folder))
    for entry in reversed(record.made):
        assert LOCAL.run(undo_script(entry)).status == 0
        record.forget(entry)


def follow(folder):
    """Edit a recorded file, as `add` and `remove` do with the configuration."""
    file = folder / "password"
    old = file.read_text()
    file.write_text(f"{old}, edited")
    Record(LOCAL, str(folder)).follow_edit(str(file), old, file.read_text())


if __name__ == "__main__":
    {"write": write, "undo": undo, "follow": follow}[sys.argv[1]](Path(sys.argv[2]))
