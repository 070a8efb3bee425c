"""Plants a defect in memory, by replacing text as failoverd's modules and scripts are read.

No file is written, so a forked process can take one defect and then be discarded.
"""

import functools
import importlib.machinery
import sys
from collections.abc import Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import CodeType, ModuleType, SimpleNamespace

import failoverd
from tests.sim.mutations.defect import Mutation

SOURCE = Path(failoverd.__file__).parent


def file_of(mutation: Mutation) -> Path | None:
    """Return the file with the defect's text, or None unless the text occurs exactly once."""
    counts = {file: text.count(mutation.old) for file, text in _sources().items()}
    found = [file for file, count in counts.items() if count]
    return found[0] if len(found) == 1 and counts[found[0]] == 1 else None


@functools.cache
def _sources() -> dict[Path, str]:
    files = (*SOURCE.rglob("*.py"), *SOURCE.glob("host_program/*/*.sh"))
    return {file: file.read_text() for file in sorted(files)}


class _Loader(importlib.machinery.SourceFileLoader):
    def __init__(self, name: str, place: Path, mutation: Mutation) -> None:
        super().__init__(name, str(place))
        self._mutation = mutation

    def get_code(self, fullname: str) -> CodeType | None:
        text = Path(self.path).read_text().replace(self._mutation.old, self._mutation.new)
        return compile(text, self.path, "exec", dont_inherit=True)


class _Finder(MetaPathFinder):
    def __init__(self, mutation: Mutation, place: Path) -> None:
        self._mutation, self._place = mutation, place
        parts = place.relative_to(SOURCE.parent).with_suffix("").parts
        self._name = ".".join(parts)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname != self._name:
            return None
        loader = _Loader(fullname, self._place, self._mutation)
        return importlib.machinery.ModuleSpec(fullname, loader, origin=str(self._place))


def _plant_in_script(mutation: Mutation, place: Path) -> None:
    """Change the text from which this process assembles the host program."""
    program = importlib.import_module("failoverd.host_program.program")
    text = place.read_text().replace(mutation.old, mutation.new)
    files = {**program.shell_files(), place.stem: SimpleNamespace(read_text=lambda: text)}
    vars(program)["shell_files"] = lambda: files


def plant(mutation: Mutation) -> bool:
    """Make this process import failoverd with the defect. Return False if it does not apply."""
    place = file_of(mutation)
    if place is None:
        return False
    for name in [n for n in sys.modules if n.split(".")[0] in ("failoverd", "tests")]:
        if name != __name__:
            del sys.modules[name]
    if place.suffix == ".sh":
        _plant_in_script(mutation, place)
    else:
        sys.meta_path.insert(0, _Finder(mutation, place))
    return True
