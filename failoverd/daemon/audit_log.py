"""Records each operator command in the log and in `audit.log`: who ran it, and any refusal."""

import json
import os
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from failoverd.clock import iso_time
from failoverd.core.facts.values import WallTime
from failoverd.core.state import events
from failoverd.core.state.events import Command
from failoverd.durable_file import put_in_place
from failoverd.journal.codec import TAG, encode
from failoverd.observability import log

LARGEST_BYTES = 10 * 1024 * 1024

ACTS: Mapping[type[Command], str] = {
    events.OperatorFailover: "failover",
    events.OperatorPause: "pause",
    events.OperatorResume: "resume",
    events.OperatorMaintains: "maintenance",
    events.OperatorHolds: "hold",
    events.OperatorRelaxes: "relax",
    events.OperatorVouches: "vouches",
    events.OperatorAcknowledges: "acknowledges",
    events.OperatorFences: "fences",
    events.OperatorUnfences: "unfences",
    events.OperatorAdopts: "adopts",
    events.OperatorAccepts: "accepts",
    events.OperatorRejoins: "rejoins",
    events.OperatorRebuilds: "rebuild",
    events.OperatorSwitchover: "switchover",
    events.OperatorCancels: "cancels",
    events.OperatorRestarts: "restart",
    events.OperatorCancelsRestart: "restart-cancel",
    events.OperatorReportsProgram: "restart-program",
}
"""The name under which each type of command is recorded in the `act` field of both logs."""

COMMAND_NAMES: Mapping[str, str] = {
    "vouches": "confirm-fenced",
    "acknowledges": "ack",
    "fences": "fence",
    "unfences": "unfence",
    "adopts": "adopt",
    "accepts": "accept",
    "rejoins": "rejoin",
    "cancels": "cancel",
    "hold": "maintenance",
}
"""Maps names in the audit log to the commands that an operator types, where the two differ."""


class Audit:
    """Writes JSON lines to `state_dir/audit.log` (mode 0600) and keeps one rotated file."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / "audit.log"
        self._thread = ThreadPoolExecutor(1, "audit")

    def command(self, cluster: str, command: Command, refused: str | None, at: WallTime) -> None:
        """Record an operator command. `refused` is the refusal reason, or None if granted."""
        fields = {k: v for k, v in encode(command, secrets=False).items() if v is not None}
        by = fields.pop("by")
        del fields[TAG]
        self.note(by, ACTS[type(command)], refused, at, cluster=cluster, arguments=fields)

    def note(
        self,
        by: str,
        act: str,
        refused: str | None,
        at: WallTime,
        *,
        cluster: str | None = None,
        arguments: Mapping[str, Any] | None = None,
    ) -> None:
        """Write an operator's action to the log, and queue its line for `audit.log`.

        A background thread writes the file, so this method does not wait for the disk.
        """
        result = "granted" if refused is None else f"refused: {refused}"
        arguments = dict(arguments or {})
        command = COMMAND_NAMES.get(act, act)
        if "node" in arguments:
            command += f" {arguments['node']}"
        fields: dict[str, Any] = {"by": by, "act": act, "cluster": cluster}
        log.logger().info(f"{by} ran {command}: {result}", **fields)
        line = {"at": iso_time(at), **fields, "arguments": arguments, "refused": refused}
        self._thread.submit(self._write, json.dumps(line) + "\n")

    def _write(self, line: str) -> None:
        try:
            flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
            descriptor = os.open(self._file, flags, 0o600)
            try:
                os.write(descriptor, line.encode(errors="backslashreplace"))
                os.fsync(descriptor)
                full = os.fstat(descriptor).st_size > LARGEST_BYTES
            finally:
                os.close(descriptor)
            if full:
                put_in_place(self._file, self._file.with_name("audit.log.1"))
        except OSError as error:
            log.logger().error(f"the audit log cannot be written: {error}")

    def close(self) -> None:
        """Wait until all queued lines are on disk."""
        self._thread.shutdown()
