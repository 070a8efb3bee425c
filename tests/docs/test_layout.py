"""Test modules are independent: shared code belongs in tests/support or a harness folder."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
# A regular expression also finds imports in programs that tests embed as strings.
IMPORT = re.compile(
    r"^[ \t]*(?:from (?:tests\b|\.)\S* import (?:\([^)]*\)|.*)|import tests\b.*)", re.MULTILINE
)


def test_no_module_imports_a_test_module():
    imports = [
        f"{path.relative_to(ROOT)}: {statement.strip()}"
        for folder in ("tests", "bench")
        for path in sorted((ROOT / folder).rglob("*.py"))
        for statement in IMPORT.findall(path.read_text())
    ]
    assert imports
    assert [line for line in imports if re.search(r"\btest_", line.partition(": ")[2])] == []
