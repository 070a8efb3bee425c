"""Talks to the daemon over its Unix socket or HTTPS. This module avoids slow imports."""

import contextlib
import http.client
import json
import os
import re
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

lazy import yaml

from failoverd.config.default_paths import CONTROL_SOCKET, own_socket
from failoverd.observability.documents import LoadedFile, Status
lazy from failoverd.api.server import peer_of
lazy from failoverd.config.certificates import verifying_context
lazy from failoverd.config.document import as_yaml
lazy from failoverd.config.files import read_token

DEFAULT_CONFIG = "/etc/failoverd/config.yaml"
_STATUS = re.compile(r"/api/v1/clusters(/(?P<cluster>[^/]+))?")


class Unreachable(Exception):  # noqa: N818 - the name states what happened
    """No daemon responds at the address."""


class TimedOut(Exception):  # noqa: N818 - the name states what happened
    """The daemon did not answer in time."""


class TooOld(Exception):  # noqa: N818 - the name states what happened
    """The daemon is from before the previous release."""


@dataclass(frozen=True, slots=True)
class Remote:
    """A daemon on another host, over HTTPS."""

    url: str
    token: str | None = None
    ca_file: str | None = None


@dataclass(frozen=True, slots=True)
class OtherDaemon:
    """Stands for a local daemon that may run with another configuration file. It is never asked."""

    file: str
    timeout: str = ""
    """The error if the daemon has not named its file in time, or "" if it has named another."""


def remote(url: str, token_file: str | None, ca_file: str | None) -> Remote:
    """Build a `Remote`. Raise ValueError if the URL or the token file is invalid."""
    try:
        parts = urlsplit(url)
        valid = parts.scheme == "https" and parts.hostname and parts.port != 0
    except ValueError:
        valid = False
    if not valid:
        raise ValueError(f"--url: {url} is not an HTTPS address such as https://monitor:9187")
    token = None if token_file is None else read_token(Path(token_file)).decode()
    return Remote(url, token, ca_file)


def socket_path(config: str | None, given: str | None, text: str | None = None) -> str:
    """Return the path of the daemon's control socket.

    It comes from the first of these that is set: --socket, $FAILOVERD_SOCKET, `control_socket` in
    the configuration, and the default. `text` is the configuration, if it has been read.
    """
    if given or os.environ.get("FAILOVERD_SOCKET"):
        return given or os.environ["FAILOVERD_SOCKET"]
    try:
        text = Path(config_path(config)).read_text(encoding="utf-8") if text is None else text
    except OSError, UnicodeDecodeError:
        text = ""
    return (_configured_socket(text) if "control_socket" in text else None) or _default_socket()


def _default_socket() -> str:
    """Return the control socket of the system service, or of a daemon started by this user."""
    own = own_socket()
    # $HOME may belong to another user, so even testing for the file may be denied.
    is_own = os.access(own, os.F_OK) and not os.access(CONTROL_SOCKET, os.W_OK)
    return str(own if is_own else CONTROL_SOCKET)


def _configured_socket(text: str) -> str | None:
    """Return `daemon.control_socket` from the configuration, or None if it cannot be read."""
    text = as_yaml(text)
    # Parse only the daemon section, because the others may be long.
    section = re.search(r"^daemon:.*?(?=^[^\s#]|\Z)", text, re.MULTILINE | re.DOTALL)
    try:
        document = yaml.safe_load(section[0] if section else text)
    except yaml.YAMLError, RecursionError:
        return None
    daemon = document.get("daemon") if isinstance(document, dict) else None
    path = daemon.get("control_socket") if isinstance(daemon, dict) else None
    return path if isinstance(path, str) else None


def config_path(given: str | None) -> str:
    return given or os.environ.get("FAILOVERD_CONFIG") or DEFAULT_CONFIG


def is_loaded_file(config: str, loaded: LoadedFile) -> bool:
    """Return whether a path names the file with which the daemon runs."""
    if os.path.realpath(config) == os.path.realpath(loaded["file"]):
        return True
    try:
        status = Path(config).stat()
    except OSError:
        return False
    return loaded["identity"] == [status.st_dev, status.st_ino]


def ask(
    daemon: str | Remote | OtherDaemon,
    method: str,
    where: str,
    body: dict[str, Any] | None = None,
    timeout_s: float = 10.0,
    *,
    accept: str = "*/*",
) -> tuple[int, Any]:
    """Send a request like `exchange`, but raise TooOld if a status lacks a required field."""
    http_status, answer = exchange(daemon, method, where, body, timeout_s, accept=accept)
    if http_status == 200 and isinstance(answer, dict) and (route := _STATUS.fullmatch(where)):
        statuses = [answer] if route["cluster"] else answer["clusters"]
        if any(Status.__required_keys__ - status.keys() for status in statuses):
            raise TooOld(
                "The running daemon is too old for this program.\n"
                "To restart it: systemctl restart failoverd"
            )
    return http_status, answer


def exchange(
    daemon: str | Remote | OtherDaemon,
    method: str,
    where: str,
    body: dict[str, Any] | None = None,
    timeout_s: float = 10.0,
    *,
    accept: str = "*/*",
) -> tuple[int, Any]:
    """Send a request, and return the HTTP status and the body, decoded if it is JSON.

    Raise Unreachable or TimedOut if the daemon does not respond.
    """
    if isinstance(daemon, OtherDaemon):
        if daemon.timeout:
            raise TimedOut(daemon.timeout)
        raise Unreachable(f"no daemon runs with {daemon.file}")
    payload = None if body is None else json.dumps(body)
    headers = {"Content-Type": "application/json", "Accept": accept}
    connection = http.client.HTTPConnection("localhost")
    try:
        if isinstance(daemon, Remote):
            url, tls = urlsplit(daemon.url), verifying_context(daemon.ca_file)
            connection = http.client.HTTPSConnection(
                url.hostname or "", url.port, timeout=timeout_s, context=tls
            )
            if daemon.token:
                headers["Authorization"] = f"Bearer {daemon.token}"
        with contextlib.closing(connection):
            if isinstance(daemon, str):
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(timeout_s)
                connection.sock.connect(daemon)
            connection.request(method, where, payload, headers)
            response = connection.getresponse()
            status, text = response.status, response.read().decode()
    except TimeoutError:
        raise TimedOut(f"the daemon did not answer within {timeout_s:.0f} s") from None
    except (OSError, http.client.HTTPException) as error:
        raise Unreachable(_why_unreachable(daemon, error)) from None
    try:
        return status, json.loads(text)
    except ValueError:
        return status, text


def process_id(address: str) -> int:
    """Return the ID of the process that listens on a control socket, or raise Unreachable."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(address)
            return peer_of(connection)[0]
    except OSError as error:
        raise Unreachable(_why_unreachable(address, error)) from None


def _why_unreachable(daemon: str | Remote, error: Exception) -> str:
    if isinstance(daemon, Remote):
        return f"could not connect securely to a daemon at {daemon.url} ({error})"
    if isinstance(error, PermissionError):
        return f"permission denied on {daemon}: run as root or as a member of the socket's group"
    return f"no daemon answers on {daemon} ({error}); start it: systemctl start failoverd"
