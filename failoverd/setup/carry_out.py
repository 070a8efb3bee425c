"""Inspects hosts, runs setup steps on them, and records each step so that it can be undone."""

from __future__ import annotations

import json
import secrets
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import asyncssh

from failoverd.setup.findings import Found, read_host
from failoverd.setup.hosts import Machine, SetupError
from failoverd.setup.plan import Secrets
from failoverd.setup.steps import DONE, TO_DO, Step, new_file

_ENDED = "\x1e"
_LOOK = [Path(__file__).parent / name for name in ("steps/server.sh", "look.sh")]


def look_at(machine: Machine, roles: Sequence[str]) -> Found:
    """Inspect a host and its servers, including the password hashes of `roles`.

    Raises SetupError if the inspection fails.
    """
    program = "".join(file.read_text() for file in _LOOK)
    told = machine.run(f"ROLES={shlex.quote(','.join(roles))}\n{program}")
    if told.status != 0:
        raise SetupError(f"{machine.called} could not be looked at: {told.complaint}")
    return read_host(machine, told.output)


def read_secrets(here: Machine, key: Path, *passwords: Path | None) -> Secrets:
    """Read the SSH key and passwords, generating missing ones without writing them.

    Raises SetupError if the existing key is unusable.
    """
    new = asyncssh.generate_private_key("ssh-ed25519", comment="failoverd")
    private = _content(here, str(key)) or new.export_private_key().decode()
    try:
        kind, public, *_ = asyncssh.import_private_key(private).export_public_key().split()
    except ValueError as error:
        raise SetupError(f"{key} can't be used as failoverd's SSH key: {error}") from None
    told = [
        ""
        if file is None
        else _content(here, str(file)).partition("\n")[0] or secrets.token_hex(16)
        for file in passwords
    ]
    return Secrets(private, f"{kind.decode()} {public.decode()} failoverd", *told)


def _content(here: Machine, file: str) -> str:
    return here.run(f"cat {shlex.quote(file)} 2>/dev/null").output


def what_is_left(plan: Sequence[Step], machines: Mapping[str, Machine]) -> list[Step]:
    """Return the steps that are still pending, without changing anything.

    Raises SetupError if the state of a step cannot be determined.
    """
    left = []
    for node in dict.fromkeys(step.node for step in plan):
        steps = [step for step in plan if step.node == node]
        script = "".join(f"(\n{step.look}) 2>&1\necho {_ENDED}$?\n" for step in steps)
        parts = f"\n{machines[node].run(script).output}".split(_ENDED)
        for step, said, rest in zip(steps, parts, parts[1:], strict=False):
            status, reason = rest.partition("\n")[0], said.partition("\n")[2].strip()
            if status not in (str(DONE), str(TO_DO)):
                where = node or "this machine"
                raise SetupError(f"can't look at {where}: {step.title}: {reason} ({status})")
            if status == str(TO_DO):
                left.append(step)
    return sorted(left, key=plan.index)


def carry_out(
    plan: Sequence[Step], machines: Mapping[str, Machine], record: Record
) -> Iterator[Step]:
    """Run and record the steps, yielding each when done. Raises SetupError on a failure."""
    for step in plan:
        told = machines[step.node].run(step.act)
        if told.status != 0:
            raise SetupError(
                f"failed on {step.node or 'this machine'}: {step.title}\n  {told.complaint}\n"
                "What was done before stays. Mend this, then run the same command again."
            )
        record.add(step, machines[step.node].called)
        yield step


class Record:
    """The changes that `setup` has made, stored in a file that only its owner can read.

    Entries are identified by node and step title, so titles must not be reworded.
    """

    def __init__(self, here: Machine, folder: str) -> None:
        self._here = here
        self._path = f"{folder}/setup.json"
        written = _content(here, self._path)
        self.made: list[dict[str, str]] = json.loads(written) if written else []

    def add(self, step: Step, target: str) -> None:
        """Record a reversible step, replacing any earlier entry with the same node and title."""
        if not step.reversible:
            return
        one = {
            "target": target, "node": step.node, "title": step.title, "take_back": step.take_back,
            "on": "primary" if step.on_primary else "",
        }  # fmt: skip
        thing = (step.node, step.title)
        self.made = [old for old in self.made if (old["node"], old["title"]) != thing] + [one]
        self._write()

    def has_made(self, node: str, path: str) -> bool:
        return any((one["node"], one["title"].split(":")[0]) == (node, path) for one in self.made)

    def _write(self) -> None:
        text = json.dumps(self.made, indent=1) + "\n"
        told = self._here.run(new_file("", "", self._path, text, mode="600").act)
        if told.status != 0:
            raise SetupError(f"{self._path} could not be written: {told.complaint}")

    def forget(self, one: Mapping[str, str]) -> None:
        """Remove an entry that was undone, and delete the file once it is empty."""
        self.made.remove(dict(one))
        if self.made:
            self._write()
        else:
            self._here.run(f"rm -f {shlex.quote(self._path)}")


def take_back(record: Record, machines: Mapping[str, Machine]) -> Iterator[tuple[str, str]]:
    """Undo the recorded steps, newest first.

    Yields each step's title with the reason why it was kept, or "" if it was undone.
    """
    for one in list(reversed(record.made)):
        targets = [one["target"]]
        if one["on"] == "primary":
            targets += [other for other in machines if other not in ("", one["target"])]
        told = [machines[target].run(one["take_back"]) for target in targets]
        ended = [answer for answer in told if answer.status != TO_DO]
        where = one["node"] or "this machine"
        title = f"{where}: {one['title'].splitlines()[0]}"
        if any(answer.status == 0 for answer in ended):
            record.forget(one)
            yield title, ""
        elif ended:
            yield title, ended[0].complaint
        else:
            yield title, "it is no longer as it was made"
