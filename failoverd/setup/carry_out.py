"""Inspects hosts, runs setup steps on them, and records each step so that it can be undone."""

from __future__ import annotations

import json
import secrets
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import asyncssh
from pydantic import TypeAdapter

from failoverd.config.grants import verifier
from failoverd.setup.findings import Found, read_host
from failoverd.setup.hosts import SetupError, Shell
from failoverd.setup.plan import Secrets
from failoverd.setup.preconditions import refuse_impossible, run_each
from failoverd.setup.steps import DONE, TO_DO, Step, new_file

_INSPECTION_SCRIPTS = [
    Path(__file__).parent / name for name in ("steps/server.sh", "steps/sshd.sh", "look.sh")
]


def look_at(shell: Shell, roles: Sequence[str]) -> Found:
    """Inspect a host and its servers, including the password hashes of `roles`.

    Raises SetupError if the inspection fails.
    """
    program = "".join(file.read_text() for file in _INSPECTION_SCRIPTS)
    result = shell.run(f"ROLES={shlex.quote(','.join(roles))}\n{program}")
    if result.status != 0:
        raise SetupError(f"cannot inspect {shell.called}: {result.complaint}")
    return read_host(shell, result.output)


def read_secrets(local: Shell, key: Path, *passwords: Path | None, ecdsa: bool = False) -> Secrets:
    """Read the SSH key and passwords, generating missing ones without writing them.

    A new key is of type Ed25519, unless `ecdsa` is true. Raises SetupError if an existing key or
    password is unusable.
    """
    algorithm = "ecdsa-sha2-nistp384" if ecdsa else "ssh-ed25519"
    new_key = asyncssh.generate_private_key(algorithm, comment="failoverd")
    private = _read_file(local, str(key)) or new_key.export_private_key().decode()
    try:
        kind, public, *_ = asyncssh.import_private_key(private).export_public_key().split()
    except ValueError as error:
        raise SetupError(f"{key} can't be used as failoverd's SSH key: {error}") from None
    values = ["" if file is None else read_password(local, file) for file in passwords]
    return Secrets(private, f"{kind.decode()} {public.decode()} failoverd", *values)


def read_password(local: Shell, file: Path) -> str:
    """Return the password in the file, or a new one if there is none."""
    password = _read_file(local, str(file)).partition("\n")[0] or secrets.token_hex(16)
    try:
        verifier(password)
    except ValueError:
        raise SetupError(
            f"the password in {file} is not printable ASCII, so setup cannot set it. Change it, or"
            " move the file away to get a new one. Nothing was changed."
        ) from None
    return password


def _read_file(local: Shell, file: str) -> str:
    """Return the file's text, or "" if it is missing. Raises SetupError if it is unreadable."""
    result = local.run(f'file={shlex.quote(file)}; [ ! -e "$file" ] || cat "$file"')
    if result.status != 0:
        raise SetupError(f"cannot read {file}: {result.complaint}. Nothing was changed.")
    return result.output


def what_is_left(plan: Sequence[Step], shells: Mapping[str, Shell]) -> list[Step]:
    """Return the steps that are still pending, without changing anything.

    Raises SetupError if the state of a step cannot be determined.
    """
    pending = []
    for node in dict.fromkeys(step.node for step in plan):
        steps = [step for step in plan if step.node == node]
        results = run_each(shells[node], [step.look for step in steps])
        for step, (status, reason) in zip(steps, results, strict=True):
            if status not in (DONE, TO_DO):
                where = node or "this machine"
                raise SetupError(
                    f"cannot check a step on {where}: {step.title}: {reason} ({status})"
                )
            if status == TO_DO:
                pending.append(step)
    return sorted(pending, key=plan.index)


def carry_out(plan: Sequence[Step], shells: Mapping[str, Shell], record: Record) -> Iterator[Step]:
    """Run and record the steps, yielding each when done. Raises SetupError on a failure.

    The preconditions of all steps are checked before the first one runs.
    """
    refuse_impossible([*plan, record.step], shells)
    for step in plan:
        result = shells[step.node].run(step.act)
        if result.status != 0:
            raise SetupError(
                f"failed on {step.node or 'this machine'}: {step.title}\n  {result.complaint}\n"
                "The earlier steps remain applied. Fix the error, then run the same command again."
            )
        record.add(step, shells[step.node].called)
        yield step


EARLIER_TITLES = {
    "the service failoverd: started, and in the boot": "enable and start failoverd.service",
    "the password of its role": "the monitoring role's password",
    "the password for replication": "the replication role's password",
    "the keys of the hosts": "the SSH host keys",
    "which watches (no superuser)": "for monitoring (not a superuser)",
    "by which an old primary comes back as a standby": "for rejoining an old primary as a standby",
    "all that failoverd may run there": "the host program, the only command that failoverd may run",
    "for that program alone": "restricted to that program",
    "a standby that was away for a while finds its WAL": "lets a disconnected standby catch up",
}
"""Phrases that earlier releases recorded in step titles, with their current wording."""


def _current_title(title: str) -> str:
    for earlier, current in EARLIER_TITLES.items():
        title = title.replace(earlier, current)
    return title


_ENTRIES = TypeAdapter(list[dict[str, str]])
_ENTRY_KEYS = frozenset({"target", "node", "title", "take_back", "on"})


class Record:
    """The changes that `setup` has made, stored in a file that only its owner can read.

    An entry is identified by its node and its step's title. If you reword a title, add the old one
    to EARLIER_TITLES.
    """

    def __init__(self, local: Shell, folder: str) -> None:
        self._local = local
        self._path = f"{folder}/setup.json"
        written = _read_file(local, self._path)
        try:
            stored = _ENTRIES.validate_json(written or "[]")
        except ValueError:
            stored = [{}]
        if any(_ENTRY_KEYS - entry.keys() or not entry["title"] for entry in stored):
            raise SetupError(
                f"{self._path} is damaged, so setup does not know what it has created. Restore the"
                " file, or move it away; `--undo` then removes only later changes."
            )
        self.made = [{**entry, "title": _current_title(entry["title"])} for entry in stored]

    def add(self, step: Step, target: str) -> None:
        """Record a reversible step, replacing any earlier entry with the same node and title."""
        if not step.reversible:
            return
        entry = {
            "target": target, "node": step.node, "title": step.title, "take_back": step.take_back,
            "on": "primary" if step.on_primary else "",
        }  # fmt: skip
        identity = (step.node, step.title)
        self.made = [old for old in self.made if (old["node"], old["title"]) != identity] + [entry]
        self._write()

    def has_made(self, node: str, path: str) -> bool:
        return any(
            (entry["node"], entry["title"].split(":")[0]) == (node, path) for entry in self.made
        )

    @property
    def step(self) -> Step:
        """Return the step that writes this record to its file."""
        text = json.dumps(self.made, indent=1) + "\n"
        return new_file("", f"{self._path}: the record for --undo", self._path, text, mode="600")

    def _write(self) -> None:
        result = self._local.run(self.step.act)
        if result.status != 0:
            raise SetupError(f"{self._path} could not be written: {result.complaint}")

    def forget(self, entry: Mapping[str, str]) -> None:
        """Remove an entry that was undone, and delete the file once it is empty."""
        self.made.remove(dict(entry))
        if self.made:
            self._write()
        else:
            self._local.run(f"rm -f {shlex.quote(self._path)}")


def take_back(record: Record, shells: Mapping[str, Shell]) -> Iterator[tuple[str, str]]:
    """Undo the recorded setup steps, newest first.

    Yields each step's title and a reason: "" if the step was undone, and otherwise why it was not.
    """
    for entry in list(reversed(record.made)):
        targets = [entry["target"]]
        if entry["on"] == "primary":
            targets += [other for other in shells if other not in ("", entry["target"])]
        results = [shells[target].run(entry["take_back"]) for target in targets]
        attempted = [answer for answer in results if answer.status != TO_DO]
        where = entry["node"] or "this machine"
        title = f"{where}: {entry['title'].splitlines()[0]}"
        if any(answer.status == 0 for answer in attempted):
            record.forget(entry)
            yield title, ""
        elif attempted:
            yield title, attempted[0].complaint
        else:
            yield title, "it has changed since setup created it"
