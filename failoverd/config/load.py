"""Loads the configuration file and reports all of its errors at once.

Each error has the form `problem (got ...); write fix`. Values that may be secret are never echoed.
"""

import copy
import difflib
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ValidationError

from failoverd.config import checks
from failoverd.config.default_paths import may_make, own_socket, own_state_dir
from failoverd.config.descriptions import key_descriptions
from failoverd.config.document import ConfigurationErrors, Document, Message, Place, read
from failoverd.config.models import Cluster, Configuration
from failoverd.config.replication import with_existing_role
from failoverd.config.section import Section
from failoverd.config.values import WrongValueError


def _validation_messages(
    error: ValidationError, document: Document
) -> tuple[list[Message], frozenset[Place]]:
    """Convert a Pydantic error into messages. Also return the paths of the keys at fault."""
    details = error.errors(include_url=False, include_context=True)
    misspelled = {
        (*place[:-1], closest)
        for place in (_place(d) for d in details if d["type"] == "extra_forbidden")
        if (closest := _nearest(str(place[-1]), list(_section_at(place[:-1]).model_fields)))
    }
    reported = [d for d in details if not (d["type"] == "missing" and _place(d) in misspelled)]
    messages = [document.message(_place(d), _error_text(d, _place(d))) for d in reported]
    return messages, frozenset({*(_place(d) for d in details), *misspelled})


def _place(detail: Mapping[str, Any]) -> Place:
    """Return the path of the key that a Pydantic error is about.

    Pydantic appends `[key]` if a mapping's key is itself invalid. That suffix is removed.
    """
    place: Place = detail["loc"]
    return place[:-1] if place and place[-1] == "[key]" else place


def _error_text(detail: Mapping[str, Any], place: Place) -> str:
    key = str(place[-1]) if place else ""
    if detail["type"] == "extra_forbidden":
        return f"unknown key; {_advice_on_keys(key, _section_at(place[:-1]))}"
    if detail["type"] == "missing":
        return "this key is missing; write a value for it"
    wrong, instead = _describe(detail, place, key)
    got = _show_value(detail["input"], place)
    return f"{wrong}{f' (got {got})' if got else ''}; {instead}"


def _describe(detail: Mapping[str, Any], place: Place, key: str) -> tuple[str, str]:
    """Return the problem and the suggested fix for one validation error."""
    got, context = detail["input"], detail.get("ctx", {})
    if key == "ladder" and got == []:
        return "the list is empty", "write [stop]"
    if place == ("daemon", "listen") and type(got) is int:
        return "the value is a port without an address", f"write HOST:PORT, such as 127.0.0.1:{got}"
    if key == "require":
        return "this value is not available in this version", "write proof"
    if detail["type"] == "value_error":
        error: WrongValueError = context["error"]
        return error.wrong, error.instead
    if detail["type"] in ("model_type", "dict_type") and _is_secret(place):
        sources = "write {file: /path}, {env: NAME} or {credential: NAME}"
        return f"this key must name the source of the {key}, not its value", sources
    if got is None:
        return "this key has no value", "write a value, or remove the key if it has a default"
    return _describe_type_error(detail, got, context)


def _describe_type_error(detail: Mapping[str, Any], got: Any, context: Any) -> tuple[str, str]:
    match detail["type"]:
        case "bool_type":
            return "the value is neither true nor false", "write true or false"
        case "int_type":
            return "the value is not a whole number", _number_hint(got)
        case "greater_than_equal":
            return "the number is too small", f"write {context['ge']} or more"
        case "less_than_equal":
            return "the number is too large", f"write {context['le']} or less"
        case "string_type" | "path_type" | "is_instance_of":
            return "the value is not text", "write it in quotes"
        case "literal_error" | "enum":
            return "this is not an allowed value", _choice_hint(str(got), context["expected"])
        case "model_type" | "dict_type":
            return "the value must be a mapping", "write its keys indented below it, as key: value"
        case "list_type" | "tuple_type":
            return "the value is not a list", "write a list, such as [a, b]"
        case "too_short":
            return "the value has too few entries", f"write at least {context['min_length']}"
        case _:
            return str(detail["msg"]), "write a valid value"


def _number_hint(got: Any) -> str:
    text = str(got)
    if isinstance(got, str) and re.fullmatch("[0-9]{1,18}", text):
        return f"write {int(text)}, without a leading zero"
    return "write only digits, such as 3"


def _choice_hint(got: str, expected: str) -> str:
    words = re.findall("'([^']*)'", expected)
    closest = _nearest(got, words)
    choice = f"{', '.join(words[:-1])} or {words[-1]}" if len(words) > 1 else expected.strip("'")
    return f"write {choice} (did you mean {closest}?)" if closest else f"write {choice}"


def _show_value(value: Any, place: Place) -> str:
    """Format a configuration value for an error message.

    A value that may be secret gives "". A list or mapping is described by its type only.
    """
    if _is_secret(place) or place[-1:] in (("sql",), ("options",)) or "options" in place:
        return ""
    match value:
        case None:
            return ""
        case Mapping():
            return "a mapping"
        case list() if place[-1:] != ("ladder",):
            return "a list" if value else "an empty list"
        case bool():
            return str(value).lower()
        case _:
            text = repr(value)
            return text if len(text) <= 60 else f"{text[:57]}..."


def _is_secret(place: Place) -> bool:
    return "secrets" in place or any("password" in str(part) for part in place)


def _advice_on_keys(key: str, section: type[BaseModel]) -> str:
    """Suggest a fix for an unknown key: the subsection that has it, or a similar key."""
    choices = list(section.model_fields)
    if section is Configuration and key in Cluster.model_fields:
        return f"write {key} below the cluster's name, indented: clusters: {{main: {{{key}: ...}}}}"
    for name, field in section.model_fields.items():
        below = getattr(field.annotation, "model_fields", {})
        if key in below:
            value = "N" if below[key].annotation is int else "..."
            return f"write {name}: {{{key}: {value}}}"
    closest = _nearest(key, choices)
    return f"did you mean {closest}?" if closest else f"valid keys are {', '.join(sorted(choices))}"


def _nearest(word: str, choices: Sequence[str]) -> str | None:
    return next(iter(difflib.get_close_matches(word, choices, 1)), None)


def _section_at(place: Place) -> type[BaseModel]:
    """Return the Pydantic model of the configuration section at the given key path."""
    model: Any = Configuration
    in_map = False
    for part in place:
        if in_map:
            # Skip a name in a map of sections (clusters, nodes) or an index in a list of sections.
            in_map = False
            continue
        annotation = model.model_fields[part].annotation
        arguments = getattr(annotation, "__args__", ())
        model = next(a for a in (annotation, *arguments) if hasattr(a, "model_fields"))
        in_map = getattr(annotation, "__origin__", None) in (dict, list)
    section: type[BaseModel] = model
    return section


_MAX_PRUNING_ROUNDS = 10
"""The maximum number of passes that drop invalid keys so that the rest can be validated.

Each pass drops at least one level of nesting, and the configuration is not deeper than this.
"""


def load(file: Path, *, check_files: bool = True, text: str | None = None) -> Configuration:
    """Return the validated configuration, or raise ConfigurationErrors with all errors.

    Without `check_files`, the verdict depends only on the text, and not on the files that it names.
    """
    document = read(file, text)
    messages = list(document.messages)
    if not isinstance(document.data, dict):
        message = "the file must be a mapping at the top level; write clusters:"
        raise ConfigurationErrors([*messages, document.message((), message)])
    unnamed = _missing_cluster_level(document.data)
    if unnamed is not None:
        raise ConfigurationErrors([*messages, document.message(*unnamed)])
    reported: frozenset[Place] = frozenset()  # places that need no second message
    configuration: Configuration | None
    try:
        configuration = Configuration.model_validate(document.data)
    except ValidationError as error:
        invalid, reported = _validation_messages(error, document)
        messages += invalid
        configuration = _well_formed_part(document.data)
    if configuration is not None and check_files:
        daemon = _with_user_paths(configuration).daemon
        clusters = {n: with_existing_role(n, c, daemon) for n, c in configuration.clusters.items()}
        configuration = configuration.model_copy(update={"clusters": clusters})
    if configuration is not None:
        problems = [*checks.check_together(configuration), *checks.check_paths(configuration)]
        if check_files:
            problems += checks.check_files(configuration)
        for place, problem in dict.fromkeys(problems):
            if not any(place[: len(prefix)] == prefix for prefix in reported):
                messages.append(document.message(place, problem))
    if configuration is None or messages:
        raise ConfigurationErrors(messages)
    return _with_user_paths(configuration)


def _with_user_paths(configuration: Configuration) -> Configuration:
    """Switch to a per-user state directory and socket if this user cannot write the defaults."""
    daemon = configuration.daemon
    paths = {
        "state_dir": (daemon.state_dir, own_state_dir()),
        "control_socket": (daemon.control_socket.parent, own_socket()),
    }
    overrides = {
        key: place
        for key, (default, place) in paths.items()
        if key not in daemon.model_fields_set and not may_make(default)
    }
    return configuration.model_copy(update={"daemon": daemon.model_copy(update=overrides)})


def _missing_cluster_level(data: dict[str, Any]) -> tuple[Place, str] | None:
    """Return an error if the file omits the `clusters:` line or the cluster's name, else None.

    Either mistake would otherwise cause many separate errors.
    """
    clusters = data.get("clusters")
    if isinstance(clusters, dict) and _is_cluster(clusters):
        message = (
            "this cluster has no name; write main: below clusters:, and indent the rest under that"
        )
        return ("clusters",), message
    if "clusters" not in data:
        for name, section in data.items():
            if name == "nodes" or _is_cluster(section):
                above = "clusters: and main:" if name == "nodes" else "clusters:"
                advice = f"write {above} above it, and indent it"
                return (name,), f"this key belongs inside a cluster; {advice}"
    return None


def _is_cluster(section: Any) -> bool:
    """Return whether the data looks like one cluster's section rather than a map of clusters.

    A map that contains a cluster named `nodes` is not mistaken for one.
    """
    nodes = section.get("nodes") if isinstance(section, dict) else None
    return isinstance(nodes, dict) and "nodes" not in nodes


def schema() -> dict[str, Any]:
    """Return the file's JSON Schema for editors, with defaults in configuration syntax."""
    whole = Configuration.model_json_schema()
    for model in _subclasses(Section):
        part = whole if model is Configuration else whole["$defs"].get(model.__name__)
        if part is None:
            continue
        descriptions = key_descriptions(model)
        written = model.model_construct().model_dump(mode="json")
        for key, field in part["properties"].items():
            if key in descriptions:
                field["description"] = descriptions[key]
            if "default" in field and not isinstance(field["default"], dict):
                field["default"] = written[key]
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **whole}


def _subclasses(base: type[Section]) -> list[type[Section]]:
    """Return every direct and indirect subclass of a configuration section."""
    return [model for child in base.__subclasses__() for model in (child, *_subclasses(child))]


def _well_formed_part(data: dict[str, Any]) -> Configuration | None:
    """Return the configuration with invalid keys removed, so that the rest can be checked.

    Returns None if no valid configuration remains.
    """
    remaining = copy.deepcopy(data)
    for _ in range(_MAX_PRUNING_ROUNDS):
        try:
            return Configuration.model_validate(remaining)
        except ValidationError as error:
            for detail in error.errors(include_url=False):
                loc = detail["loc"]
                _remove_at(remaining, loc[:-1] if detail["type"] == "missing" else loc)
    return None


def _remove_at(data: dict[str, Any], place: Place) -> None:
    """Delete the key at the given path from the configuration data.

    If the path leads into a list or a scalar, delete the key that holds that list or scalar.
    """
    here: Any = data
    for part in place[:-1]:
        deeper = here.get(part) if isinstance(here, dict) else None
        if not isinstance(deeper, dict):
            break
        here = deeper
        place = place[1:]
    if place:
        here.pop(place[0], None)
