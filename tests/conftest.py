import gc
import re
from collections import Counter

import pytest

from tests.support.name_service import names  # noqa: F401 - a fixture

ONLY_EXCLUSIONS = r"not \w+( and not \w+)*"


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector from scanning thousands of modules and tests again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_ignore_collect(collection_path, config):
    """Save the import of a file whose `pytestmark` has a marker that the selection excludes."""
    selection = config.getoption("markexpr")
    if not collection_path.match("test_*.py") or not re.fullmatch(ONLY_EXCLUSIONS, selection):
        return None
    excluded = set(re.findall(r"not (\w+)", selection))
    line = re.search(r"^pytestmark = .*", collection_path.read_text(), re.MULTILINE)
    return bool(line and excluded & set(re.findall(r"mark\.(\w+)", line[0]))) or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Leave to the rotation all but every nth case of a test that is marked `sampled(n)`."""
    cases = Counter()
    for item in items:
        sampled = item.get_closest_marker("sampled")
        if sampled and not item.get_closest_marker("campaign"):
            if cases[item.function] % sampled.args[0]:
                item.add_marker(pytest.mark.campaign)
            cases[item.function] += 1
