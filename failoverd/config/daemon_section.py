"""The `daemon` section: HTTP access, leadership, notifications and logging."""

import re
from typing import Annotated, Literal, Self
from urllib.parse import urlsplit

from pydantic import (
    AfterValidator,
    Field,
    field_validator,
    model_validator,
)

from failoverd.config.default_paths import CONTROL_SOCKET, STATE_DIR
from failoverd.config.section import OneOf, Secret, Section
from failoverd.config.values import (
    AbsolutePath,
    Line,
    Listen,
    Name,
    Size,
    SocketPath,
    Span,
    Words,
    WrongValueError,
    at_least,
    duration,
    matching,
    size,
    wrong_name,
)


class Tls(Section):
    """Serves HTTPS instead of HTTP on `listen`."""

    cert_file: AbsolutePath
    """PEM file with the server certificate and any intermediate certificates."""
    key_file: AbsolutePath
    """Private key of the server certificate."""
    client_ca_file: AbsolutePath | None = None
    """If set, clients must present a certificate signed by one of the CAs in this file."""


def _has_valid_address(url: str) -> bool:
    """Return whether the URL's host name and port are syntactically valid."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        return parts.port != 0 and (":" in host or not wrong_name(host))
    except ValueError:
        return False


def _endpoint(text: str) -> str:
    form = r"https?://(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+):[0-9]{1,5}/?"
    if re.fullmatch(form, text) is None or not _has_valid_address(text):
        raise WrongValueError(
            "the value is not an etcd endpoint", "write a URL such as https://192.0.2.21:2379"
        )
    return text.rstrip("/")


class Leadership(Section):
    """Leader election among several daemons (docs/several-daemons.md)."""

    kind: Literal["none", "etcd"] = "none"
    """`none` for a single daemon, or `etcd` to let the holder of an etcd lease act."""
    endpoints: list[Annotated[Line, AfterValidator(_endpoint)]] = []
    """URLs of all etcd members, such as `https://192.0.2.21:2379`."""
    ttl: Span = duration("5s")
    """Duration of the lease, from 4s to 30s.

    After the leader dies, no daemon acts for up to this long plus a second.
    """
    user: Line | None = None
    """User name, if etcd requires authentication."""
    password_file: AbsolutePath | None = None
    """File with the etcd user's password."""
    ca_file: AbsolutePath | None = None
    """CA certificates for verifying the etcd members. Defaults to the system's CAs."""
    cert_file: AbsolutePath | None = None
    """Client certificate, if etcd requires one."""
    key_file: AbsolutePath | None = None
    """Private key of the client certificate."""
    plaintext: bool = False
    """Allow http:// endpoints on other hosts.

    Anyone who can intercept that traffic can take over the leadership.
    """
    prefix: Annotated[
        str,
        matching(
            "/[A-Za-z0-9._/-]*/",
            "the value is not an etcd key prefix",
            "write a prefix that begins and ends with /",
        ),
    ] = "/failoverd/"
    """Prefix of all etcd keys. It must be the same for all daemons of a cluster."""
    name: Line | None = None
    """Name by which the other daemons know this one. Defaults to the host name."""
    address: Line | None = None
    """URL of this daemon's status page.

    Defaults to `listen`, unless that is a loopback or wildcard address.
    """

    @model_validator(mode="after")
    def _require_endpoints(self) -> Self:
        if self.kind == "etcd" and not self.endpoints:
            raise WrongValueError(
                "this section has no endpoints", "write endpoints: [https://192.0.2.21:2379]"
            )
        return self


class Webhook(Section):
    """Sends each notification as a JSON POST request, retried until the status is 2xx.

    failoverd gives up after a day.
    """

    url: Line | None = None
    """URL of the webhook. Set either this or `url_secret`."""
    url_secret: Secret | None = None
    """Source of the URL, if the URL is itself a secret, as with most chat services."""
    secret: Secret | None = None
    """If set, the body is signed with this key.

    The header is `X-Failoverd-Signature: sha256=` followed by the HMAC in hexadecimal.
    """
    timeout: Span = duration("5s")
    """Timeout for one attempt."""

    @field_validator("url")
    @classmethod
    def _over_http(cls, url: str | None) -> str | None:
        if url is not None and not url.startswith(("http://", "https://")):
            raise WrongValueError(
                "the value is not an HTTP URL", "write a URL such as https://example.com/hook"
            )
        if url is not None and not _has_valid_address(url):
            raise WrongValueError(
                "the URL has an invalid host or port",
                "write a URL such as https://example.com/hook",
            )
        return url

    @model_validator(mode="after")
    def _exactly_one(self) -> Self:
        if (self.url is None) == (self.url_secret is None):
            raise WrongValueError(
                "a webhook must have exactly one URL", "write either url or url_secret"
            )
        return self


class NotifyCommand(Section):
    """Runs a program with each notification as JSON on stdin, retried until it exits with 0.

    failoverd gives up after a day.
    """

    argv: Annotated[Words, Field(min_length=1)]
    """Program and arguments.

    The environment contains `FAILOVERD_KIND`, `FAILOVERD_CLUSTER`, `FAILOVERD_SENTENCE` and
    `FAILOVERD_INCIDENT`.
    """
    timeout: Span = duration("20s")
    """Time after which the program is killed."""


class Notify(OneOf):
    """A notification target. Set exactly one of `webhook` and `command`."""

    WRONG, NONE = (
        "each entry must be exactly one notification target",
        "this entry is not a notification target",
    )
    INSTEAD = "write {webhook: {...}} or {command: {...}}"

    name: Name | None = None
    """Name of the target in the log and in metrics. Defaults to its kind."""
    webhook: Webhook | None = None
    """Send an HTTP request."""
    command: NotifyCommand | None = None
    """Run a custom program."""


class Log(Section):
    """Logging. The log is written to standard output."""

    format: Literal["json", "console"] = "json"
    """`json` for log collectors or `console` for people. A terminal defaults to `console`."""
    level: Literal["debug", "info", "warning", "error"] = "info"
    """Lowest severity that is logged."""


class Daemon(Section):
    """Settings of the daemon that apply to all clusters."""

    listen: Listen = "127.0.0.1:9187"
    """Address and port of the status page, metrics and HTTP API."""
    tls: Tls | None = None
    """Serve HTTPS instead of HTTP."""
    token_file: AbsolutePath | None = None
    """File with the token that authorizes commands over HTTPS (docs/http-api.md)."""
    state_dir: AbsolutePath = STATE_DIR
    """Directory for the journal and reports. It must be on a local disk.

    A user who cannot write to the default directory gets ~/.local/state/failoverd.
    """
    journal_size: Annotated[Size, at_least(32 << 20, "is too small", "32MB")] = size("1GB")
    """Maximum size of the journal, at least 32MB.

    The oldest entries are deleted first. Each cluster's last ten numbered incidents, such as
    failovers and switchovers, are always kept.
    """
    journal_age: Span = duration("366d")
    """Age at which journal entries are deleted, except for the incidents that are always kept."""
    control_socket: SocketPath = CONTROL_SOCKET
    """Unix socket through which the command line reaches the daemon.

    A user who cannot write to the default directory gets ~/.local/state/failoverd/control.sock.
    """
    ssh_connections: Annotated[int, Field(ge=1, le=100_000)] = 400
    """Maximum number of idle SSH connections kept open, across all clusters."""
    site: Name | None = None
    """The site in which this daemon and its keepers run. It need not have nodes (docs/sites.md)."""
    log: Log = Log()
    leadership: Leadership = Leadership()
    notify: list[Notify] = []
    """Targets that are notified of failovers and problems (docs/monitoring.md#notifications)."""
