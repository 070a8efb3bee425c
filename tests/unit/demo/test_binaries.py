"""How the demo finds PostgreSQL's programs. A local HTTP server stands in for conda-forge."""

import functools
import hashlib
import http.server
import io
import json
import tarfile
import threading

import pytest

from failoverd.demo import binaries
from failoverd.demo.postgres import Binaries, PostgresFailed

FILE = "postgresql-18.6-0.tar.bz2"
NEEDED = binaries._REQUIRED_PROGRAMS


def package():
    """Return a conda package whose programs only print their version."""
    program = b"#!/bin/sh\necho 'postgres (PostgreSQL) 18.6'\n"
    paths = [{"_path": f"bin/{name}", "path_type": "hardlink"} for name in NEEDED]
    index = {"name": "postgresql", "version": "18.6", "build": "0", "build_number": 0}
    files = {
        "info/index.json": json.dumps(index | {"subdir": "noarch", "depends": []}).encode(),
        "info/paths.json": json.dumps({"paths": paths, "paths_version": 1}).encode(),
        **{f"bin/{name}": program for name in NEEDED},
    }
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:bz2") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


class Quiet(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


@pytest.fixture
def conda_forge(tmp_path, monkeypatch):
    """Simulate a machine without PostgreSQL, and yield the directory that the channel serves."""
    served = tmp_path / "served"
    subdir = served / "linux-64"
    subdir.mkdir(parents=True)
    (subdir / FILE).write_bytes(package())
    pin(tmp_path, (subdir / FILE).read_bytes())
    monkeypatch.setattr(binaries, "LOCK", tmp_path / "pinned")
    monkeypatch.setattr(binaries, "cache_directory", lambda: tmp_path / "cache")
    monkeypatch.setattr(binaries, "of_this_machine", lambda: ())
    monkeypatch.setattr("rattler.Subdir.current", lambda: "linux-64")
    handler = functools.partial(Quiet, directory=served)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setattr(binaries, "CHANNEL", f"http://127.0.0.1:{server.server_port}")
        yield subdir
        server.shutdown()


def pin(directory, content):
    (directory / "pinned").write_text(f"{hashlib.sha256(content).hexdigest()}  linux-64/{FILE}\n")


@pytest.mark.long
def test_missing_postgresql_is_downloaded_once_with_a_message(conda_forge):
    messages = []
    installed = binaries.find(tell=messages.append)
    assert installed.version == "18.6"
    assert len(messages) == 1
    (conda_forge / FILE).unlink()
    assert binaries.find(tell=messages.append) == installed
    assert len(messages) == 1


@pytest.mark.long
def test_package_with_wrong_checksum_is_not_installed(conda_forge, tmp_path):
    pin(tmp_path, b"another one")
    with pytest.raises(PostgresFailed, match=r"(?s)hash.*Install your.*--postgres DIR"):
        binaries.find(tell=[].append)
    assert not list((tmp_path / "cache").glob("*/bin/postgres"))


@pytest.mark.long
def test_installed_postgresql_is_preferred(conda_forge, monkeypatch, tmp_path):
    own = Binaries(tmp_path, "13.1")
    monkeypatch.setattr(binaries, "of_this_machine", lambda: (own,))
    assert binaries.find() == own
