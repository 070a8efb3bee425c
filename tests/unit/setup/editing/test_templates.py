"""A templated file is judged by its effect, and a refusal names exactly the missing lines."""

import pytest

from failoverd.setup.editing.config_edit import read_configuration
from failoverd.setup.editing.missing_lines import HBA, Lines, MissingLinesError, grouped
from failoverd.setup.hosts.hba_file import HbaFile, parse_rule
from failoverd.setup.hosts.shell import Shell
from failoverd.text import hba_rule

NEEDED = parse_rule(hba_rule("postgres", "copier", "192.0.2.11", replication=True))
BOTH = "replication,postgres"


def admits(folder, text, *, has_tls=False):
    (folder / "pg_hba.conf").write_text(text)
    file = HbaFile(Shell(""), str(folder / "pg_hba.conf"))
    rules = [file.first_match(login, has_tls=has_tls) for login in NEEDED.logins]
    return all(rule and rule.admits(has_certificate=False) for rule in rules)


@pytest.mark.parametrize(
    "text",
    [
        f"host\t{BOTH}   copier\t192.0.2.11/32 scram-sha-256 # why\r\n",
        'host postgres, replication "copier" 192.0.2.11 255.255.255.255 md5',
        "host replication copier 192.0.2.0/24 md5\nhost all all all scram-sha-256",
        f"host {BOTH} \\\n other,copier 0.0.0.0/0 md5\nhost all all all reject",
        f"host all all ::/0 reject\nlocal all all reject\nhostnossl {BOTH} /^cop all md5",
        f"hostssl all all all reject\nhost all +admins all ldap\nhost {BOTH} +copier all md5",
    ],
)
def test_rule_is_accepted_in_any_spelling(tmp_path, text):
    assert admits(tmp_path, text)


@pytest.mark.parametrize(
    "text",
    [
        "",
        f"# host {BOTH} copier 192.0.2.11/32 md5",
        "host all all all md5",
        'host "replication",postgres copier all md5',
        f'host {BOTH} "all" all md5',
        f"host {BOTH} copier 192.0.2.12/32 md5",
        f"host {BOTH} copier 192.0.2.0 255.255.255.248 md5",
        f"host all all 192.0.2.0/24 reject\nhost {BOTH} copier all md5",
        f"host {BOTH} copier all ident",
        f"hostssl {BOTH} copier all md5",
        f"host {BOTH} copier samenet md5",
        f"host {BOTH} copier",
    ],
)
def test_rule_that_does_not_admit_the_login_is_not_accepted(tmp_path, text):
    assert not admits(tmp_path, text)


def test_hostssl_counts_with_tls_unless_it_demands_a_certificate(tmp_path):
    rule = f"hostssl {BOTH} copier all md5"
    assert admits(tmp_path, rule, has_tls=True)
    assert not admits(tmp_path, f"{rule} clientcert=verify-ca", has_tls=True)


@pytest.mark.long
def test_included_files_are_read_in_order_and_cannot_loop(tmp_path):
    (tmp_path / "rules").mkdir()
    (tmp_path / "rules/users").write_text("other\ncopier # ours\n")
    (tmp_path / "rules/2.conf").write_text(f"host {BOTH} @users all md5\n")
    text = 'include_if_exists absent\ninclude_dir "rules"\ninclude pg_hba.conf\n'
    assert admits(tmp_path, text)
    (tmp_path / "rules/1.conf").write_text("host all all all reject\n")
    assert not admits(tmp_path, text)


def test_printed_rule_omits_options():
    rule = parse_rule('host all all all ldap ldapbindpasswd="secret"')
    assert "secret" not in f"{rule} {rule!r}"


def test_nodes_that_need_the_same_lines_are_listed_together():
    needs = [("pg2", "a"), ("pg1", "a"), ("pg3", "a"), ("pg3", "b")]
    lines = grouped(Lines(HBA, "/hba", (node,), add=(rule,)) for node, rule in needs)
    assert list(map(str, lines)) == [
        "Add to /hba on pg1 and pg2, in any position:\n    a",
        "Add to /hba on pg3, in any position:\n    a\n    b",
    ]


CONFIGURATION = """\
templated: [config.yaml]
clusters:
  main: &shared
    nodes:
      pg1: &node {host: 192.0.2.11, ssh: {user: postgres}}
      pg2: {<<: *node, host: 192.0.2.12}
    health_checks: {ports: {pg1: 8001, pg2: 8002}}
"""


def refusal(edit):
    with pytest.raises(MissingLinesError) as error:
        edit.templates.refuse_edits(edit.steps)
    return str(error.value).replace(str(edit.file), "FILE").splitlines()[1:-1]


def test_edit_of_templated_configuration_is_refused_with_its_lines_despite_anchors(tmp_path):
    (file := tmp_path / "config.yaml").write_text(CONFIGURATION)
    edit = read_configuration(file, None)
    assert refusal(edit.with_node("pg1", {"ssh": {"port": 2222}})) == [
        "Set in FILE, under `clusters.main.nodes.pg1.ssh`:", "    port: 2222",
    ]  # fmt: skip
    assert refusal(edit.without_node("pg2")) == [
        "Remove from FILE, under `clusters.main.nodes`:", "    pg2:",
        "Remove from FILE, under `clusters.main.health_checks.ports`:", "    pg2:",
    ]  # fmt: skip
    assert edit.without_node("pg3").steps == []
