"""A fingerprint covers what a result depends on, so that the result outlives other changes."""

import hashlib
import json
import subprocess
import sys

from tests.qualify.units import Unit

NOT_SHIPPED = frozenset({
    "tests", "bench", "docs", "README.md", "CHANGELOG.md", "SECURITY.md", "Makefile", ".ci",
    ".git-blame-ignore-revs",
})  # fmt: skip
"""The top-level names that cannot change what the product does. Any other counts as shipped.

That includes .gitignore, because the wheel leaves out what it names.
"""


class Revision:
    """A commit, with the fingerprint that each unit has on it."""

    def __init__(self, commit: str) -> None:
        self.commit = commit
        entries = git("ls-tree", "-r", "-z", "--full-tree", commit).split("\0")[:-1]
        # An entry has the file's mode, the hash of its content and its path.
        self._entries = {entry.partition("\t")[2]: entry for entry in entries}
        self._product = _digest(
            [e for path, e in self._entries.items() if path.partition("/")[0] not in NOT_SHIPPED]
        )

    def fingerprint(self, unit: Unit) -> str:
        """Return a hash of the product, the unit's own files and its command."""
        files = [self._entries.get(path) for path in unit.job.files]
        # The interpreter's path is left out, so that a record can move to another machine.
        command = [word for word in unit.job.command if word != sys.executable]
        return _digest([self._product, files, command])


def git(*arguments: str) -> str:
    command = ["git", "--no-optional-locks", *arguments]
    # In a session of its own, git does not get the Ctrl-C that ends a run.
    return subprocess.check_output(command, text=True, start_new_session=True).rstrip()


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:20]
