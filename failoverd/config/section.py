"""The base of every configuration section, and the sections that several others contain."""

import enum
import re
from pathlib import Path
from typing import Any, ClassVar, Literal, Self, get_args, get_origin

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    model_validator,
)
from pydantic.fields import FieldInfo

from failoverd.config.values import (
    AbsolutePath,
    Credential,
    Line,
    Port,
    Span,
    Variable,
    WrongValueError,
    duration,
)

_TRUE, _FALSE = ("true", "on", "yes", "y"), ("false", "off", "no", "n")
_SYNONYMS = {"warn": "warning", "auto": "automatic", "automatic": "auto"}
"""Alternative spellings that are accepted for enum values."""


def _coerce(written: str, annotation: Any) -> Any:
    """Convert text such as `on`, `'5432'` or `WARN` to the key's boolean, integer or enum type."""
    normalized = written.lower()
    for option in (annotation, *get_args(annotation)):
        if option is bool and normalized in _TRUE + _FALSE:
            return normalized in _TRUE
        if option is int and re.fullmatch("0|[1-9][0-9]{0,17}", normalized):
            return int(normalized)
        is_enum = isinstance(option, type) and issubclass(option, enum.Enum)
        words = [str(w) for w in option] if is_enum else get_args(option)
        if is_enum or get_origin(option) is Literal:
            normalized = normalized.replace("_", "-")
            matches = (word for word in words if word in (normalized, _SYNONYMS.get(normalized)))
            return next(matches, written)
    return written


def _is_empty_by_default(field: FieldInfo | None) -> bool:
    """Return whether the field defaults to a section or to an empty list, map or string."""
    if field is None or field.is_required():
        return False
    default = field.get_default(call_default_factory=True)
    return isinstance(default, Section) or default in ("", (), [], {})


class Section(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)

    @model_validator(mode="before")
    @classmethod
    def _normalize(cls, written: Any) -> Any:
        """Convert text to boolean, integer and enum values, and accept keys without a value.

        A key such as `redirect:` has no value when everything under it is commented out.
        """
        if not isinstance(written, dict):
            return written
        fields = cls.model_fields
        return {
            key: _coerce(value, fields[key].annotation)
            if key in fields and isinstance(value, str)
            else value
            for key, value in written.items()
            if value is not None or not _is_empty_by_default(fields.get(key))
        }


NODE_OVERRIDE = Field(json_schema_extra={"default": {}})
"""Marks a per-node configuration section whose missing keys inherit the cluster's values."""


class OneOf(Section):
    """A section in which exactly one key must be set, apart from the optional `name`."""

    WRONG: ClassVar[str]
    """The error message for a section in which none or several of its alternative keys are set."""
    NONE: ClassVar[str] = ""
    """The error message for a scalar or a list that was written where this section belongs."""
    INSTEAD: ClassVar[str]

    @model_validator(mode="before")
    @classmethod
    def _has_keys(cls, written: Any) -> Any:
        if cls.NONE and not isinstance(written, dict):
            raise WrongValueError(cls.NONE, cls.INSTEAD)
        return written

    @model_validator(mode="after")
    def _exactly_one(self) -> Self:
        if len(self.written()) != 1:
            raise WrongValueError(self.WRONG, self.INSTEAD)
        return self

    def written(self) -> dict[str, Any]:
        """Return the keys that are set, with their values, excluding `name` and `site`."""
        return {k: value for k, value in self if k not in ("name", "site") and value is not None}

    @property
    def called(self) -> str:
        """Return this item's `name` or, if it has none, its only other key (such as `haproxy`)."""
        return getattr(self, "name", None) or next(iter(self.written()))


class Secret(OneOf):
    """The source of a secret. Set exactly one of these keys."""

    WRONG, INSTEAD = (
        "a secret must have exactly one source",
        "write one of the keys file, env and credential",
    )

    file: AbsolutePath | None = None
    """Path of a file whose first line is the secret."""
    env: Variable | None = None
    """Name of an environment variable that holds the secret."""
    credential: Credential | None = None
    """Name of a systemd credential (`LoadCredential=`) that holds the secret."""


class Ssh(Section):
    """SSH access to the database hosts. Host keys are always verified."""

    user: Line = "postgres"
    """SSH user, preferably the owner of the data directory."""
    port: Port = 22
    """SSH port."""
    key_file: AbsolutePath | None = None
    """Private key file. Defaults to /etc/failoverd/id_ed25519."""
    known_hosts: AbsolutePath | None = None
    """File with the trusted host keys. Defaults to /etc/failoverd/known_hosts."""
    connect_timeout: Span = duration("5s")
    """Timeout for opening an SSH connection."""

    @property
    def key(self) -> Path:
        """Return the path of the private key, configured or default."""
        return self.key_file or Path("/etc/failoverd/id_ed25519")

    @property
    def host_keys(self) -> Path:
        """Return the path of the known_hosts file, configured or default."""
        return self.known_hosts or Path("/etc/failoverd/known_hosts")
