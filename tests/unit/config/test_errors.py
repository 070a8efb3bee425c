"""Configuration errors give their location and what to write instead."""

import os
import struct
import tempfile
from pathlib import Path

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from failoverd.cli.client import socket_path
from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.config.models import Configuration
from tests.support.config_errors import told
from tests.support.config_files import SHORT

SECRET = "hunter2"


def errors_of(tmp_path, text):
    file = tmp_path / "config.yaml"
    file.write_text(text)
    return told(file, check_files=False)


def test_all_errors_are_reported_together_with_location_and_fix(tmp_path):
    text = SHORT.replace("192.0.2.12", "192.0.2.11") + (
        "    detection: {intervall: 1s, timeout: fast, failures: 1}\n"
        "    failover:\n"
        "      max_data_loss: 16 potatoes\n"
        "      mode: automatc\n"
        "      salvage: perhaps\n"
        "    rejoin: never\n"
    )
    assert errors_of(tmp_path, text) == [
        "config.yaml:5:13: clusters.main.nodes.pg2.host: this is also the address of main.pg1"
        " (got 192.0.2.11:5432); write another host or postgres: {port: N}",
        "config.yaml:10:17: clusters.main.detection.intervall: unknown key; did you mean interval?",
        "config.yaml:10:32: clusters.main.detection.timeout: the value is not a duration (got"
        " 'fast'); write a number with its unit, such as 250ms, 5s, 10min or 1h",
        "config.yaml:10:47: clusters.main.detection.failures: the number is too small (got 1);"
        " write 2 or more",
        "config.yaml:12:7: clusters.main.failover.max_data_loss: the value is not a size (got '16"
        " potatoes'); write a number with its unit, such as 64kB, 16MB, 1GB, or 0",
        "config.yaml:13:7: clusters.main.failover.mode: this is not an allowed value (got"
        " 'automatc'); write automatic, manual or observe (did you mean automatic?)",
        "config.yaml:14:7: clusters.main.failover.salvage: the value is neither true nor false"
        " (got 'perhaps'); write true or false",
        "config.yaml:15:5: clusters.main.rejoin: this is not an allowed value (got 'never'); write"
        " auto or manual",
    ]


def redirect(targets):
    return f"    redirect: [{targets}]\n"


ETCD = "kind: etcd, endpoints: ['https://192.0.2.21:2379']"


def leadership(words):
    return f"daemon: {{leadership: {{{words}}}}}\n"


def ladder(rung):
    return f"    fencing: {{ladder: [stop, {rung}]}}\n"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "the file is empty; write clusters:"),
        ("# only a comment\n", "the file is empty"),
        ("- a\n", "must be a mapping at the top level; write clusters:"),
        ("clusters: {}\n", "has too few entries (got a mapping); write at least 1"),
        (SHORT.replace("main:\n    nodes:", "nodes:").replace("\n    ", "\n  "),
         "clusters: this cluster has no name; write main: below clusters:"),
        (SHORT.replace("clusters:\n", "").replace("\n  ", "\n").replace("  main", "main"),
         "main: this key belongs inside a cluster; write clusters: above it"),
        (SHORT.replace("clusters:\n  main:\n    nodes:", "nodes:").replace("\n    ", "\n"),
         "nodes: this key belongs inside a cluster; write clusters: and main: above it"),
        (SHORT.replace("12}", "12, port: 5433}"), "port: unknown key; write postgres: {p"),
        (SHORT + "    mode: observe\n", "unknown key; write failover: {mode: ...}"),
        (SHORT + "fencing: {ladder: [stop]}\n", "write fencing below the cluster's name, indented"),
        (SHORT + "    transport:\n",
            ".transport: this key has no value; write a value, or remove the key"),
        (SHORT + "    detection: {interval: 5M}\n", "is not a duration (got '5M')"),
        (SHORT + "    detection: {fast_path: maybe}\n", "(got 'maybe'); write true or false"),
        (SHORT + "    detection: {failures: 010}\n", "write 10, without a leading zero"),
        (SHORT + "    detection: {failures: 0x1F}\n", "is not a whole number (got '0x1F')"),
        (SHORT + "    detection: {failures: .inf}\n", "is not a whole number"),
        (SHORT + "    detection: {interval: 1:30}\n", "is not a duration (got '1:30')"),
        (SHORT + "    detection: {interval: 1.5}\n", "is not a duration (got 1.5)"),
        (SHORT + "    detection: {interval: 0s}\n", "is too short (got '0s')"),
        (SHORT + "    detection: {timeout: 9999d}\n", "is too long"),
        (SHORT + "    failover: {max_data_loss: 16}\n", "is not a size (got 16)"),
        (SHORT + "    rejoin: manual\n    rejoin: manual\n", "is written twice (first on line 10)"),
        (SHORT.replace("bin_dir", "bindir"), "did you mean bin_dir?"),
        (SHORT + "    detection: {xyzzy: 1}\n", "valid keys are busy_limit, failures, fast_path,"),
        (SHORT.replace("/data", "/data\n      become: {a: 1}"), "is not a list (got a mapping)"),
        (SHORT.replace("/data", "/data\n      become: [su, 'a b']"),
         "contains whitespace or a shell metacharacter"),
        ("clusters: {main: {nodes: {}}}\n", "nodes: the value has too few entries"),
        (SHORT.replace("host: 192.0.2.12", "priority: 3"), "nodes.pg2.host: this key is missing"),
        (SHORT.replace("192.0.2.12", "192.0.2.12:5433"), "includes a port (got '192.0.2.12:5433')"),
        (SHORT.replace("192.0.2.12", "[2001:db8::1]:5433"),
         "is not a valid address (got '[2001:db8::1]:5"),
        (SHORT.replace("192.0.2.12", "10"), "is not text (got 10); write it in quotes"),
        (SHORT.replace("pg2:", "PG 2:"), "nodes.PG 2: the value is not a valid node name"),
        (
            SHORT.replace("pg1", "pg-1").replace("pg2", "pg_1")
            + "    replication: {user: replicator}\n",
            "nodes.pg_1: this node would share the replication slot pg_1 with pg-1; write another"
            " name",
        ),
        (SHORT.replace("12}", "12, priority: high}"), "write a whole number, or never"),
        (SHORT.replace("12}", "12, priority: -1}"), "write a number from 0 to 1000000, or never"),
        (SHORT.replace("12}", "12, postgres: {prot: 1}}"), "nodes.pg2.postgres.prot: unknown key"),
        (SHORT.replace("/data", "data"), "is not an absolute path (got 'data')"),
        (SHORT + ladder("agent"),
         "ladder.1: this entry is not a fencing method (got 'agent'); write stop, {agent:"),
        (SHORT + ladder("{}"),
         "ladder.1: each entry must be exactly one fencing method (got a mapping); write stop,"
         " {agent:"),
        (SHORT + ladder("[{command: {argv: [/x]}}]"),
            "ladder.1: this entry is not a fencing method (got"),
        (SHORT + ladder("3"),
            "ladder.1: this entry is not a fencing method (got 3); write stop, {agent:"),
        (SHORT + ladder("quorum"), "ladder.1: quorum is not supported as a fencing method"),
        (SHORT + ladder("{dead_man: {ttl: 1s}}"),
            "ttl: the duration is too short (got '1s'); write a duration from 3s to"),
        (SHORT + ladder("{dead_man: {ttl: 1min}}"),
            "ttl: the duration is too long (got '1min'); write a duration from 3s to"),
        (SHORT + ladder("{dead_man: {ttl: 5}}"),
         "ladder.1.dead_man.ttl: the value is not a duration (got 5)"),
        (SHORT + ladder("{dead_man: {tll: 5s}}"), "tll: unknown key; did you mean ttl?"),
        (SHORT + ladder("{dead_man: {standbys: []}}"),
            "dead_man.standbys: the value has too few entries"),
        (SHORT + ladder("{dead_man: {standbys: [pg7]}}"),
         "standbys: there is no node of that name (got 'pg7'); write any of pg1, pg2"),
        (SHORT + ladder("{dead_man: {}}, {command: {argv: [/bin/true]}}"),
         "ladder.1: dead_man must be last in the list"),
        (SHORT + ladder("{dead_man: {}}").replace("stop, ", ""),
         "ladder.0: dead_man cannot stop PostgreSQL on a reachable host"),
        (SHORT + ladder("{agnt: {path: /a}}"), "ladder.1.agnt: unknown key; did you mean"),
        (SHORT + ladder("{agent: {pth: /a}}"), "pth: unknown key; did you mean path"),
        (SHORT + ladder("{agent: {path: a}}"),
            "ladder.1.agent.path: the value is not an absolute path"),
        (SHORT + ladder("{agent: {path: /a, options: {password: S3cret}}}"),
         "options: this section contains the secret password; write secrets: {password: {file:"
         " /path}}"),
        (SHORT + ladder("{agent: {path: /a, secrets: {password: S3cret}}}"),
         "secrets.password: this key must name the source of the password, not its value; write"
         " {file:"),
        (SHORT + ladder("{agent: {path: /a, options: {action: reboot}}}"),
         "options.action: this is not an allowed fence agent option; write a name from the"
         " agent's"),
        (SHORT + ladder("{command: {argv: []}}"),
            "ladder.1.command.argv: the value has too few entries"),
        (SHORT + "    fencing: {ladder: []}\n", "is empty (got []); write [stop]"),
        (SHORT + "    fencing: {require: best_effort}\n", "is not available in this version"),
        (SHORT + "    synchronous: maybe\n", "managed"),
        (SHORT + "    redirect: [haproxy]\n",
         "is not a redirect target (got 'haproxy'); write {haproxy:"),
        (SHORT + "    redirect: haproxy\n",
         "is not a list (got 'haproxy'); write a list, such as [a, b]"),
        (SHORT + redirect("{}"),
         "redirect.0: each entry must be exactly one redirect target (got a mapping); write"
         " {haproxy:"),
        (SHORT + redirect("{haproxy: {}}"), "redirect.0.haproxy.backend: this key is missing"),
        (SHORT + redirect("{haproxy: {backend: a}}"),
         "must have exactly one address (got a mapping); write either socket"),
        (SHORT + redirect("{haproxy: {backend: a b, host: h}}"),
         "backend: the value is not a valid HAProxy name"),
        (SHORT + redirect("{haproxy: {backend: a, host: h, servers: {pg3: x}}}"),
         "haproxy.servers.pg3: this is not a node of this cluster; write pg1 or pg2"),
        (SHORT.replace("192.0.2.12", "db2")
         + redirect("{haproxy: {backend: a, host: h, server: x}}"),
         "redirect.0.haproxy.addresses: this redirect target has no IP address for pg2 (got db2)"),
        (SHORT + redirect("{haproxy: {backend: a, host: h}}, {haproxy: {backend: b, host: h}}"),
         "redirect.1.name: this name is already used by another redirect target (got haproxy);"
         " write a unique name"),
        (SHORT + redirect("{pgbouncer: {host: h, file: /f, databases: {a: password=x}}}"),
         "databases contains a password"),
        (SHORT + redirect("{pgbouncer: {host: h, file: /f, databases: {a: host=x}}}"),
         "databases contains a host or a port"),
        (SHORT + redirect("{pgbouncer: {host: h, file: /f, databases: {}}}"),
         "databases: the value has too few entries"),
        (SHORT + redirect("{pgbouncer: {host: h, file: /f, databases: {a: ''}, password: S3cret}}"),
         "must name the source of the password, not its value"),
        (SHORT + redirect("{virtual_ip: {address: 192.0.2.100, interface: eth0}}"),
         "is not an IPv4 address with a prefix length (got '192.0.2.100')"),
        (SHORT + redirect("{virtual_ip: {address: 'fd00::1/64', interface: eth0}}"),
         "is not an IPv4 address"),
        (SHORT + redirect("{virtual_ip: {address: 192.0.2.100/24, interface: 'a b'}}"),
         "is not a network interface"),
        (SHORT + redirect("{dns: {server: h, zone: z, record: r, key: {name: k}}}"),
         "secret: this key is missing"),
        (SHORT + redirect("{command: {argv: []}}"),
            "redirect.0.command.argv: the value has too few entries"),
        (SHORT + leadership("kind: etcd"), "leadership: this section has no endpoints"),
        (SHORT + leadership("kind: consul"), "leadership.kind"),
        (SHORT + leadership("ttl: 5s"), "has no effect with kind: none"),
        (SHORT + leadership("kind: etcd, endpoints: ['https://a:2379', b]"),
         "is not an etcd endpoint"),
        (SHORT + leadership("kind: etcd, endpoints: ['http://192.0.2.21:2379']"),
         "is unencrypted (got http://192.0.2.21:2379)"),
        (SHORT + leadership(f"{ETCD}, ttl: 3s"), "is too short (got 3s)"),
        (SHORT + leadership(f"{ETCD}, ttl: 1min"), "is too long (got 60s)"),
        (SHORT + leadership(f"{ETCD}, ttl: 4500ms"), "has a fraction of a second (got 4.5s)"),
        (SHORT + leadership(f"{ETCD}, user: failoverd"), "user: this key requires password_file"),
        (SHORT + leadership(f"{ETCD}, cert_file: /etc/hostname"),
            "cert_file: this key requires key_file"),
        (SHORT + leadership(f"{ETCD}, prefix: failoverd"), "is not an etcd key prefix"),
        (SHORT
         + leadership("kind: etcd, endpoints: ['http://127.0.0.1:2379'], ca_file: /etc/passwd"),
         "has no effect with http://"),
        (SHORT + "daemon: {listen: '127.0.0.1:99999'}\n", "is not an address with a port"),
        (SHORT + f"daemon: {{control_socket: /{'a' * 107}}}\n", "is too long for a Unix socket"),
        (SHORT + "    sql: {password: {env: A, file: /b}}\n", "must have exactly one source"),
        (SHORT + "    sql: {password: {}}\n", "must have exactly one source"),
        (SHORT + "    sql: {password_file: /b, password: {env: A}}\n",
         "has both password and password_file"),
    ],
)  # fmt: skip
def test_invalid_setting_gives_one_specific_error(tmp_path, text, expected):
    errors = errors_of(tmp_path, text)
    assert len(errors) == 1, errors
    assert expected in errors[0]
    assert "S3cret" not in errors[0]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("clusters:\n\tmain: 1\n", "config.yaml:2:1: invalid YAML: found character '\\t'"),
        ("clusters: {\n", "config.yaml:2:1: invalid YAML"),
        ("clusters: 1\n---\nclusters: 2\n",
            "config.yaml:2:1: invalid YAML: a second YAML document"),
        ("clusters: *main\n", "config.yaml:1:11: invalid YAML: this YAML alias (*)"),
        ("a:\n  b: \0\n", "config.yaml:2:6: the file contains the character #x0000"),
        ("[" * 500, "is nested too deeply"),
        ("clusters: &x [*x]\n", "clusters.0: this value contains itself"),
        ("? [a, b]\n: 1\n", "config.yaml:1:3: this section has a list or a mapping as a key"),
        ("clusters: !!python/object:os.system x\n", "has a YAML tag (!)"),
        ("a: &a [1,1,1,1,1,1,1,1,1,1]\n"
         + "".join(f"{k}: &{k} [{','.join([f'*{j}'] * 10)}]\n"
                   for j, k in zip("abcdef", "bcdefg", strict=True)),
         "has more than 100000 values"),
    ],
)  # fmt: skip
@pytest.mark.long
def test_invalid_or_unsupported_yaml_is_reported_with_location(tmp_path, text, expected):
    errors = errors_of(tmp_path, text)
    assert any(expected in error for error in errors), errors


def test_non_utf8_file_is_reported_at_first_invalid_byte(tmp_path):
    file = tmp_path / "config.yaml"
    file.write_bytes(b"clusters:\n  m\xe4in: 1\n")
    assert told(file) == [
        "config.yaml:2:4: the file contains invalid UTF-8; write the file in UTF-8"
    ]


def test_yaml_boolean_words_are_valid_names(tmp_path):
    file = tmp_path / "config.yaml"
    file.write_text(SHORT.replace("main:", "no:").replace("pg1:", "on:").replace("pg2:", "int:"))
    configuration = load(file, check_files=False)
    assert list(configuration.clusters) == ["no"]
    assert list(configuration.clusters["no"].nodes) == ["on", "int"]


@pytest.mark.long
def test_oversized_or_deeply_nested_file_gives_one_error(tmp_path):
    long = SHORT + "#" * (4 << 20)
    assert errors_of(tmp_path, long) == [
        "config.yaml: the file is larger than 4MB; write a smaller file"
    ]
    deep = f"clusters: {'[' * 1000}{']' * 1000}\ndaemon: {{control_socket: {tmp_path}/socket}}\n"
    expected = "config.yaml:1:1: the YAML is nested too deeply; write fewer levels"
    assert errors_of(tmp_path, deep) == [expected]
    assert socket_path(str(tmp_path / "config.yaml"), None) == f"{tmp_path}/socket"


def test_missing_file_is_reported(tmp_path):
    assert told(tmp_path / "no.yaml") == [
        "no.yaml: the file cannot be read: No such file or directory"
    ]


@pytest.mark.parametrize(
    "text",
    [
        SHORT + f"    sql: {{password: {SECRET}}}\n",
        SHORT + f"    sql: {{password: [{SECRET}]}}\n",
        SHORT + f"    sql: {{password: {{file: {SECRET}}}}}\n",
        SHORT + f"    sql: {{password: {{literal: {SECRET}}}}}\n",
        SHORT + f"    sql: {{password_file: {SECRET}}}\n",
        SHORT + f"    sql: {{passwd: {SECRET}}}\n",
        SHORT + f"    sql: password={SECRET}\n",
        SHORT + f"    sql: [{{password: {SECRET}}}]\n",
        SHORT + f"    sql: {{password: *{SECRET}}}\n",
        SHORT.replace("12}", f"12, sql: {{password: {SECRET}}}}}"),
    ],
)
def test_errors_never_repeat_an_inline_password(tmp_path, text):
    errors = errors_of(tmp_path, text)
    assert errors
    assert SECRET not in "".join(errors)


def with_files(tmp_path):
    names = ("key", "known", "password")
    for name in names:
        file = tmp_path / name
        file.write_text("something\n")
        file.chmod(0o600)
    text = SHORT + "    sql: {password_file: /password}\n"
    for name in names:
        text = text.replace(f"/{name}", f"{tmp_path}/{name}")
    (tmp_path / "config.yaml").write_text(text)
    return tmp_path / "config.yaml"


def test_configuration_with_existing_private_files_loads(tmp_path):
    file = with_files(tmp_path)
    (tmp_path / "known").chmod(0o644)
    assert set(load(file).clusters) == {"main"}


@pytest.mark.parametrize("name", ["key", "password"])
@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620])
def test_secret_accessible_to_others_is_rejected_with_chmod_hint(tmp_path, name, mode):
    file = with_files(tmp_path)
    (tmp_path / name).chmod(mode)
    (error,) = told(file)
    assert f"run: chmod 600 {tmp_path}/{name}" in error


def let_read(file, *, user, group=0, other=0):
    """Give the file an ACL, as `setfacl -m u:USER:r` does."""
    entries = [(0x01, 4, 0), (0x02, 4, user), (0x04, group, 0), (0x10, 4, 0), (0x20, other, 0)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
    os.setxattr(file, "system.posix_acl_access", acl)
    assert file.stat().st_mode & 0o770 == 0o440


def test_secret_with_acl_for_this_user_only_loads(tmp_path):
    file = with_files(tmp_path)
    let_read(tmp_path / "password", user=os.geteuid())
    assert set(load(file).clusters) == {"main"}


@pytest.mark.parametrize("grant", [{"user": 54321}, {"group": 4}, {"other": 4}], ids=str)
def test_secret_with_acl_for_others_is_rejected(tmp_path, grant):
    file = with_files(tmp_path)
    let_read(tmp_path / "password", **{"user": os.geteuid(), **grant})
    (error,) = told(file)
    assert f"run: chmod 600 {tmp_path}/password" in error


def test_missing_empty_and_irregular_files_are_reported_together(tmp_path):
    file = with_files(tmp_path)
    (tmp_path / "key").unlink()
    (tmp_path / "known").unlink()
    os.mkfifo(tmp_path / "known")
    (tmp_path / "password").write_text("")
    errors = told(file)
    assert len(errors) == 3
    assert f"{tmp_path}/key cannot be read: No such file" in "".join(errors)
    assert f"{tmp_path}/known is not a regular file" in "".join(errors)
    assert f"{tmp_path}/password is empty" in "".join(errors)


def test_files_are_checked_even_if_keys_are_invalid(tmp_path):
    file = with_files(tmp_path)
    (tmp_path / "key").unlink()
    file.write_text(file.read_text() + "    detection: {intervall: 1s}\n")
    missing, misspelt = told(file)
    assert "clusters.main.ssh.key_file" in missing
    assert "did you mean interval?" in misspelt


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ("user: failoverd, password_file: /nowhere", "password_file: /nowhere cannot be read"),
        ("user: failoverd, password_file: /etc/passwd", "is accessible to other users"),
        ("ca_file: /nowhere", "ca_file: /nowhere cannot be read"),
        ("ca_file: /etc/passwd", "does not name a valid PEM CA file"),
    ],
)
def test_leadership_files_are_checked(tmp_path, keys, expected):
    file = with_files(tmp_path)
    file.write_text(file.read_text() + leadership(f"{ETCD}, {keys}"))
    (error,) = told(file)
    assert expected in error


def test_error_in_node_file_points_at_node_override(tmp_path):
    file = with_files(tmp_path)
    text = file.read_text().replace("12}", f"12, ssh: {{key_file: {tmp_path}/none}}}}")
    file.write_text(text)
    (error,) = told(file)
    assert "config.yaml:5:37: clusters.main.nodes.pg2.ssh.key_file: " in error


ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["clusters", "main", "nodes", "pg1", "host", "sql", "password", "port"])
            | st.text(max_size=4),
            inner,
            max_size=4,
        )
    ),
    max_leaves=12,
)


def assert_loads_or_reports_errors(text):
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "config.yaml"
        file.write_bytes(text.encode(errors="surrogatepass"))
        try:
            assert isinstance(load(file, check_files=False), Configuration)
        except ConfigurationErrors as errors:
            assert errors.messages
            assert all(str(message).startswith(str(file)) for message in errors.messages)


@pytest.mark.long
@settings(deadline=None)  # The run time depends on the machine's load.
@given(st.text())
def test_arbitrary_text_loads_or_reports_errors(text):
    assert_loads_or_reports_errors(text)


PLACES = [
    ("clusters", "main", "nodes", "pg1", "host"),
    ("clusters", "main", "sql", "password"),
    ("clusters", "main", "detection"),
    ("clusters", "main", "redirect"),
    ("clusters", "main"),
    ("daemon", "log"),
    (),
]


@settings(deadline=None)
@given(ANYTHING, st.sampled_from(PLACES))
@pytest.mark.long
def test_arbitrary_value_loads_or_reports_errors(value, place):
    data = {"clusters": {"main": yaml.safe_load(SHORT)["clusters"]["main"]}, "daemon": {}}
    section = data
    for part in place[:-1]:
        section = section.setdefault(part, {})
    if place:
        section[place[-1]] = value
    assert_loads_or_reports_errors(yaml.safe_dump(data if place else value, allow_unicode=True))


@pytest.mark.parametrize(
    ("more", "clean"),
    [
        ("    limits: {fence: 10s}\n", "5 s"),
        ("    limits: {stop_fast: 14s}\n", "14 s"),
    ],
)
def test_fence_limit_must_cover_its_stop_timeouts(tmp_path, more, clean):
    (error,) = errors_of(tmp_path, SHORT + more)
    assert f"steps that it must cover: {clean} for a clean stop, 2 s for stop_immediate" in error


def test_fence_limit_must_cover_stop_command_timeout(tmp_path):
    own = "data_dir: /data\n      stop_command: /opt/stop\n      command_timeout: 30s"
    (error,) = errors_of(tmp_path, SHORT.replace("data_dir: /data", own))
    assert "30 s for a clean stop" in error
    assert "write at least 37s" in error


def test_debian_cluster_must_be_version_and_name(tmp_path):
    wrong = SHORT.replace("data_dir: /data", "data_dir: /data\n      debian_cluster: main")
    assert "such as 15/main" in errors_of(tmp_path, wrong)[0]


def test_bare_port_for_listen_is_completed_to_an_address(tmp_path):
    (error,) = errors_of(tmp_path, SHORT + "daemon: {listen: 9188}\n")
    assert error.endswith("(got 9188); write HOST:PORT, such as 127.0.0.1:9188")


def test_control_characters_in_a_key_are_escaped(tmp_path):
    file = tmp_path / "config.yaml"
    file.write_text(SHORT.replace("pg2:", r'"pg\n\e2":'))
    with pytest.raises(ConfigurationErrors) as raised:
        load(file, check_files=False)
    assert r"nodes.pg\n\x1b2: the value is not a valid node name" in str(raised.value)
