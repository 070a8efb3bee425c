"""Which of the daemon's log lines the demo prints."""

import json

from failoverd.daemon.monitored_cluster import READINESS
from failoverd.demo.narration import Narration


def test_narration_omits_readiness_messages(capsys):
    narration = Narration(None)
    for event, kind in (("a standby is missing", READINESS), ("pg2 takes over", "reply")):
        line = {"event": event, "kind": kind, "level": "warning"}
        narration._print_log_line(json.dumps({**line, "timestamp": "2026-05-01T03:00:00Z"}))
    assert capsys.readouterr().out.split() == ["pg2", "takes", "over"]
