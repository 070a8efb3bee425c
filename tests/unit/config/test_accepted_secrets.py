"""The daemon remembers which secret each server last accepted."""

import pytest

from failoverd.config.accepted_secrets import (
    AcceptedSecrets,
    ReplacedSecret,
    accepted_file,
    read_accepted,
    replaced_secrets,
    replication_login,
    sql_login,
    ssh_login,
)
from failoverd.config.models import Cluster, Sql
from tests.support.waiting import wait_until


def file_in(directory):
    return accepted_file(directory / "control.sock")


def kept_in(directory, warnings=None):
    secrets = AcceptedSecrets()
    secrets.keep_in(file_in(directory), ([] if warnings is None else warnings).append)
    return secrets


def store(directory, accepted):
    secrets = kept_in(directory)
    for login, secret in accepted.items():
        secrets.note_accepted(login, secret)
    wait_until(lambda: read_accepted(file_in(directory)) == accepted, 10, "they are stored")


def test_new_secret_is_tried_first_until_it_is_refused(tmp_path):
    store(tmp_path, {"pg1": "earlier"})
    warnings = []
    secrets = kept_in(tmp_path, warnings)
    assert secrets.candidates("pg1", "replaced") == ["replaced", "earlier"]
    for _ in range(2):
        secrets.note_refused("pg1", "replaced")
        secrets.note_accepted("pg1", "earlier")
    assert secrets.candidates("pg1", "replaced") == ["earlier", "replaced"]
    assert secrets.candidates("pg1", "corrected") == ["corrected", "earlier"]
    assert len(warnings) == 1
    assert "replaced" not in warnings[0]
    secrets.note_accepted("pg1", "replaced")
    assert secrets.candidates("pg1", "replaced") == ["replaced"]


def test_stored_secret_is_private_and_stands_in_for_an_unreadable_file(tmp_path):
    store(tmp_path, {"pg1": "earlier"})
    assert file_in(tmp_path).stat().st_mode & 0o777 == 0o600
    assert kept_in(tmp_path).candidates("pg1", None) == ["earlier"]
    assert kept_in(tmp_path).candidates("pg2", None) == []


@pytest.mark.parametrize("text", ["", "{", "[]", '{"pg1": 1}'])
def test_damaged_file_counts_as_empty(tmp_path, text):
    file_in(tmp_path).write_text(text)
    assert kept_in(tmp_path).candidates("pg1", "replaced") == ["replaced"]


def test_directory_that_others_can_write_to_is_neither_read_nor_written(tmp_path):
    store(tmp_path, {"pg1": "planted"})
    tmp_path.chmod(0o1777)
    warnings = []
    secrets = kept_in(tmp_path, warnings)
    secrets.note_accepted("pg2", "earlier")
    assert (secrets.get("pg1"), secrets.get("pg2"), len(warnings)) == (None, None, 1)


def test_password_from_another_source_and_other_processes_store_nothing(tmp_path):
    login = sql_login("pg1", 5432, Sql.model_validate({"password": {"credential": "sql"}}))
    for secrets, name in ((kept_in(tmp_path), login), (AcceptedSecrets(), "pg1")):
        secrets.note_accepted(name, "earlier")
        assert secrets.get(name) is None


def test_replaced_files_are_found_for_each_node_that_has_the_earlier_secret(tmp_path):
    password, replication, key = (tmp_path / name for name in ("password", "replication", "key"))
    cluster = Cluster.model_validate({
        "nodes": {"pg1": {"host": "a"}, "pg2": {"host": "b"}},
        "sql": {"password_file": str(password)},
        "ssh": {"key_file": str(key)},
        "replication": {"user": "copier", "password_file": str(replication)},
    })  # fmt: skip
    password.write_text("new\n")
    key.write_text("new\nkey\n")
    store(tmp_path, {
        sql_login("a", 5432, cluster.sql): "new", sql_login("b", 5432, cluster.sql): "old",
        ssh_login("a", cluster.ssh): "old\nkey\n", ssh_login("b", cluster.ssh): "new\nkey\n",
        replication_login("main", cluster.replication): "deleted",
    })  # fmt: skip
    assert set(replaced_secrets("main", cluster, file_in(tmp_path))) == {
        ReplacedSecret(replication, ""),
        ReplacedSecret(key, "pg1"),
        ReplacedSecret(password, "pg2"),
    }
