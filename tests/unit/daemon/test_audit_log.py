"""The audit log records each operator command, who sent it, and whether it was refused."""

import json
import stat

from failoverd.core.facts.values import NodeName, WallTime
from failoverd.core.state.events import OperatorPause, OperatorVouches
from failoverd.daemon import audit_log as audit_module
from failoverd.daemon.audit_log import Audit

AT = WallTime(1_700_000_000.0)


def audit_records(tmp_path):
    return [json.loads(line) for line in (tmp_path / "audit.log").read_text().splitlines()]


def test_audit_log_records_user_command_and_result(tmp_path):
    audit = Audit(tmp_path)
    audit.command("main", OperatorVouches("alice", NodeName("pg1"), "unplugged"), None, AT)
    audit.command("main", OperatorPause("bob"), "paused already", AT)
    audit.note("SIGHUP", "reload", None, AT)
    audit.close()
    vouched, paused, reloaded = audit_records(tmp_path)
    assert (vouched["by"], vouched["act"], vouched["refused"]) == ("alice", "vouches", None)
    assert vouched["arguments"] == {"node": "pg1", "reason": "unplugged"}
    assert vouched["at"] == "2023-11-14T22:13:20.000+00:00"
    assert (paused["by"], paused["refused"]) == ("bob", "paused already")
    assert reloaded["by"] == "SIGHUP"


def test_audit_log_is_private_and_appended_to_after_restart(tmp_path):
    for _ in range(2):
        audit = Audit(tmp_path)
        audit.note("alice", "reload", None, AT)
        audit.close()
    assert len(audit_records(tmp_path)) == 2
    assert stat.S_IMODE((tmp_path / "audit.log").stat().st_mode) == 0o600


def test_audit_log_size_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(audit_module, "LARGEST_BYTES", 1000)
    audit = Audit(tmp_path)
    for _ in range(100):
        audit.note("alice", "reload", None, AT)
    audit.close()
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 3000
