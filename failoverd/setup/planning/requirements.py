"""Checks that a new host has the packages, locales and space to run a copy of a server."""

import json
import re
import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

from failoverd.setup.hosts.findings import Found, Member
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.scripts import read_scripts
from failoverd.setup.steps.steps import assignments, server_arguments
from failoverd.text import listed, size, visible

RESERVE_BYTES = 64 << 20
_UNREACHABLE = "2"
"""The exit status of pg_isready if the server does not respond."""

Values = Mapping[str, Sequence[str]]
"""The `name=value` lines that an inspection script has printed, grouped by name."""


def _first(values: Values, name: str) -> str:
    return next(iter(values.get(name, ())), "")


def _any_of(folders: Sequence[str], name: str) -> str:
    return "\t".join(str(PurePosixPath(folder, name)) for folder in folders)


@dataclass(frozen=True, slots=True)
class File:
    """A configuration or unit file to copy from an existing node, with its content in Base64."""

    mode: str
    owner: str
    content: str
    path: str


@dataclass(frozen=True, slots=True)
class Requirements:
    """The files, locales and disk space that a new host needs to run a copy of a given server."""

    source: Member
    sql: Mapping[str, Any]
    """The source server's settings and database sizes, as queried by `requirements.sh`."""
    values: Values

    def files(self, kind: str) -> list[File]:
        """Return the source host's PostgreSQL (`config`) or systemd (`unit_file`) files."""
        return [File(*line.split(" ", 3)) for line in self.values.get(kind, ())]

    def is_in_data_dir(self, path: str) -> bool:
        return not path.startswith("/") or path.startswith(f"{self.source.server.data_dir}/")

    @property
    def sizes(self) -> dict[str, int]:
        """Return how many bytes the base backup will put into each directory on the new host."""
        sizes = dict.fromkeys([self.source.server.data_dir, *self.values.get("wal_dir", ())], 0)
        for location, size_bytes in self.sql["sizes"].items():
            directory = self.source.server.data_dir if self.is_in_data_dir(location) else location
            sizes[directory] = sizes.get(directory, 0) + size_bytes
        return sizes

    @property
    def needed_files(self) -> dict[str, str]:
        """Return the files that must already exist on the new host, each with its purpose.

        They are programs, extensions, preloaded libraries and TLS files that are not copied. If a
        file may be in several directories, tabs separate its possible paths.
        """
        libraries = [name.strip(' "') for name in self.sql["libraries"].split(",")]
        needed = {f"{self.source.server.bin_dir}/pg_basebackup": "pg_basebackup"}
        extension_dirs = [
            f"{folder.replace('$system', self.sql['share_dir'])}/extension"
            for folder in (self.sql["extension_path"] or "$system").split(":")
        ]
        for name in self.values.get("extension", ()):
            needed[_any_of(extension_dirs, f"{name}.control")] = f"the extension {name}"
        for name in filter(None, libraries):
            folders = ["$libdir"] if "/" in name else self.sql["library_path"].split(":")
            paths = _any_of(folders, f"{name.removeprefix('$libdir/').removesuffix('.so')}.so")
            needed[paths.replace("$libdir", self.sql["library_dir"])] = (
                f"the preloaded library {name}"
            )
        tls = [path for path in self.sql["tls_files"] if not self.is_in_data_dir(path)]
        copied = {file.path for file in self.files("config")}
        return needed | {
            path: "a TLS certificate or key file" for path in tls if path not in copied
        }

    def collations(self, provider: str) -> list[str]:
        """Return the locales that the server's columns and indexes use from one collation provider.

        `provider` is `c` for libc or `i` for ICU.
        """
        pairs = (line.partition(" ") for line in self.values.get("collation", ()))
        return [locale for kind, _, locale in pairs if kind == provider]


@dataclass(frozen=True, slots=True)
class Directory:
    """A directory on the new host and its current contents.

    It is either a destination of the base backup, or the data directory of Debian's default
    cluster.
    """

    path: str
    values: Values

    @property
    def entries(self) -> set[str]:
        return set(self.values.get("entry", ())) - {"lost+found"}

    def control(self, label: str) -> str:
        """Return a value from the output of pg_controldata, or "" if it is not there."""
        match = re.search(rf"{label}: *([^|]*)", _first(self.values, "control"))
        return match[1].strip() if match else ""

    @property
    def is_default_cluster(self) -> bool:
        """Return whether the directory holds a cluster with no objects created since initdb."""
        is_current = "running" in self.values or self.control("state") == "shut down"
        return is_current and "unused" in self.values and "standby.signal" not in self.entries


@dataclass(frozen=True, slots=True)
class EmptyHost:
    """The result of inspecting a host that is to become a standby and has no server yet."""

    host: Found
    values: Values
    directories: Sequence[Directory]

    @property
    def home(self) -> str:
        """Return the home directory of the server's owner, or "" if there is no such user."""
        return _first(self.values, "home")

    @property
    def lacks_unit(self) -> bool:
        return _first(self.values, "unit_load") == "not-found"

    @property
    def default_clusters(self) -> list[str]:
        return [directory.path for directory in self.directories if directory.is_default_cluster]


def _run(shell: Shell, name: str, arguments: Mapping[str, str]) -> list[tuple[str, str]]:
    variables = assignments(arguments)
    files = ("hosts/say.sh", "steps/server.sh", "planning/platform.sh", f"planning/{name}")
    result = shell.run(variables + read_scripts(*files))
    if result.status != 0:
        raise SetupError(f"cannot inspect {shell.called}: {result.complaint}")
    return [line.partition("=")[::2] for line in result.output.splitlines()]


def _grouped(lines: Sequence[tuple[str, str]]) -> Values:
    values = defaultdict[str, list[str]](list)
    for name, value in lines:
        values[name].append(value)
    return dict(values)


def read_requirements(source: Member) -> Requirements:
    """Find out which files, locales and space a copy of this server needs. Raises SetupError."""
    values = _grouped(_run(source.host.machine, "requirements.sh", server_arguments(source)))
    try:
        return Requirements(source, json.loads(_first(values, "sql")), values)
    except ValueError:
        raise SetupError(f"cannot inspect {source.name}: its reply is malformed") from None


def inspect_empty_host(host: Found, needs: Requirements, upstream: tuple[str, int]) -> EmptyHost:
    """Inspect the host that is to become a standby. Raises SetupError.

    This includes a test of whether it can connect to the source server at `upstream`.
    """
    arguments = {
        **server_arguments(needs.source),
        "files": "\n".join(needs.needed_files), "directories": "\n".join(needs.sizes),
        "upstream_host": upstream[0], "upstream_port": str(upstream[1]),
    }  # fmt: skip
    return parse_empty_host(host, _run(host.machine, "empty_host.sh", arguments))


def parse_empty_host(host: Found, lines: Sequence[tuple[str, str]]) -> EmptyHost:
    """Parse the output of `empty_host.sh`, in which each `directory` line begins a new section."""
    starts = [number for number, (name, _) in enumerate(lines) if name == "directory"]
    sections = {lines[a][1]: lines[a:b] for a, b in zip(starts, [*starts[1:], None], strict=False)}
    directories = [Directory(path, _grouped(section)) for path, section in sections.items()]
    return EmptyHost(host, _grouped(lines), directories)


def problems(needs: Requirements, new: EmptyHost, *, is_resumed: bool) -> list[str]:
    """Return every reason why the host cannot become a standby, each with its fix.

    `is_resumed` means that an earlier run may have put configuration files in the data directory.
    """
    if packages := _package_problem(needs, new):
        return [packages]
    return [
        *_missing_files(needs, new),
        *_directory_problems(needs, new, is_resumed=is_resumed),
        *_space_problems(needs, new),
        *_server_problems(needs, new),
    ]


def _package_problem(needs: Requirements, new: EmptyHost) -> str:
    name, server, version = needs.source.name, needs.source.server, _first(new.values, "version")
    own, wanted = (_first(values, "machine") for values in (new.values, needs.values))
    if own != wanted:
        return (
            f"The host's architecture is {own}, so it cannot use the data files of {name}"
            f" ({wanted})."
        )
    if re.match(rf"{server.major}(?!\d)", version) and new.home:
        return ""
    if version and not new.home:
        return f"The host has no user {server.owner}. Create it, or install the packages of {name}."
    installed = listed(new.values.get("installed", ()), "")
    has = f"PostgreSQL {version} there" if version else installed and f"only {installed}"
    return (
        f"{name} runs PostgreSQL {server.major} from {server.bin_dir}, and this host has"
        f" {has or 'no PostgreSQL'}. Install the same packages."
    )


def _locale_key(locale: str) -> str:
    """Return a locale's name as `locale -a` would compare it, so that UTF-8 equals utf8."""
    return re.sub("[^a-z0-9]", "", locale.lower())


def _is_builtin(locale: str) -> bool:
    return locale in ("", "C", "POSIX")


def _missing_files(needs: Requirements, new: EmptyHost) -> Iterator[str]:
    for path in new.values.get("missing", ()):
        purpose = needs.needed_files.get(path, "a file")
        places = path.replace("\t", " or ")
        yield f"The host lacks {purpose} ({places}), which {needs.source.name} uses. Install it."
    if "locales" in new.values:
        available = set(map(_locale_key, _first(new.values, "locales").split()))
        for locale in sorted({*needs.sql["locales"], *needs.collations("c")}):
            if not _is_builtin(locale) and _locale_key(locale) not in available:
                yield (
                    f"The host lacks the locale {locale}, which {needs.source.name} uses. Install"
                    " it."
                )


def _directory_problems(needs: Requirements, new: EmptyHost, *, is_resumed: bool) -> Iterator[str]:
    server, shell = needs.source.server, new.host.machine
    for directory in new.directories:
        entries = directory.entries
        if is_resumed and directory.path == server.data_dir:
            entries = {name for name in entries if not name.endswith((".conf", ".conf.new"))}
        if not entries or directory.is_default_cluster:
            continue
        aside = shlex.join(["mv", directory.path, f"{directory.path}.old"])
        if directory.control("system identifier") == server.sql["system_identifier"]:
            yield (
                f"{directory.path} holds a stopped copy of this cluster, which failoverd never"
                " overwrites. If it is a standby, start it, and `add` will use it as it is. For a"
                f" new copy, run on {shell.called}:\n"
                f"      {aside}"
            )
        else:
            what = "another cluster that has been used" if "PG_VERSION" in entries else "files"
            yield (
                f"{directory.path} holds {what}, which failoverd never overwrites. Stop any server"
                f" that uses it, then run on {shell.called}:\n"
                f"      {aside}"
            )
    known = {directory.path for directory in new.directories}
    for other in new.host.servers:
        if other.port == server.port and other.data_dir not in known:
            yield f"The server in {other.data_dir} uses port {server.port}. Stop and disable it."


def _space_problems(needs: Requirements, new: EmptyHost) -> Iterator[str]:
    sizes, by_device = needs.sizes, defaultdict[tuple[str, int], list[str]](list)
    free_by_device: dict[str, int] = {}
    for directory in new.directories:
        words = _first(directory.values, "space").split()
        if directory.path in sizes and len(words) == 3 and all(map(str.isdecimal, words)):
            free = free_by_device.setdefault(words[0], int(words[1]) * int(words[2]))
            by_device[words[0], free].append(directory.path)
    for (_, free), paths in by_device.items():
        needed = sum(sizes[path] for path in paths) * 11 // 10 + RESERVE_BYTES
        if free < needed:
            yield (
                f"The copy needs {size(needed)} for {listed(paths)}, and only {size(free)} are"
                " free. Make room there."
            )


def _server_problems(needs: Requirements, new: EmptyHost) -> Iterator[str]:
    source, sql = needs.source, needs.sql
    restart = f"Change that setting on {source.name}, and restart PostgreSQL there."
    if _first(new.values, "upstream_status") == _UNREACHABLE:
        yield (
            f"The host cannot connect to port {source.server.port} of {source.name}, which has"
            f" listen_addresses = '{visible(sql['listen_addresses'])}'. Check that setting and the"
            " firewall."
        )
    if sql["wal_level"] == "minimal":
        yield (
            f"{source.name} has wal_level = minimal, and a standby needs wal_level = replica."
            f" {restart}"
        )
    elif sql["free_senders"] < 2:
        yield f"A copy needs two free WAL senders, and max_wal_senders is too low. {restart}"
    if sql["free_slots"] < 1:
        yield (
            f"{source.name} has no free replication slot, because max_replication_slots is too low."
            f" {restart}"
        )
    is_started = source.server.debian_cluster or (source.server.unit and new.host.has_systemd)
    if not (needs.is_in_data_dir(sql["config_file"]) or is_started):
        yield (
            f"{source.name} keeps {sql['config_file']} outside its data directory, and there is no"
            " systemd unit that failoverd could copy to start the new standby in the same way."
            " Create the standby by hand, then run `failoverd add` again to monitor it."
        )


def collation_differences(needs: Requirements, new: EmptyHost) -> Iterator[str]:
    """Yield a message for each collation library whose version differs on the new host.

    The libraries are glibc and ICU. Only those that the cluster uses are compared.
    """
    libc_locales = [*needs.sql["libc_locales"], *needs.collations("c")]
    is_used = {
        "libc": not all(map(_is_builtin, libc_locales)),
        "icu": needs.sql["uses_icu"] or bool(needs.collations("i")),
    }
    for library in ("libc", "icu"):
        own, wanted = (_first(values, library) or "none" for values in (new.values, needs.values))
        if is_used[library] and own != wanted:
            yield (
                f"The host sorts text with {own}, but {needs.source.name} uses {wanted}, so queries"
                " on the new standby could miss rows in text indexes."
            )


def version_warnings(needs: Requirements, new: EmptyHost) -> Iterator[str]:
    """Yield a warning if the host has another minor version of PostgreSQL."""
    own, wanted = (_first(values, "version") for values in (new.values, needs.values))
    if own != wanted:
        yield f"The host has PostgreSQL {own}, and {needs.source.name} has {wanted}."
