import pytest


@pytest.fixture(autouse=True)
def _without_asyncio_debugging(monkeypatch):
    """Skip the stack trace of every callback, which would take most of these tests' time."""
    monkeypatch.delenv("PYTHONASYNCIODEBUG", raising=False)
