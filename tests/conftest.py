import gc

import pytest

from tests.support.name_service import names  # noqa: F401 - a fixture


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector from scanning thousands of modules and tests again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()
