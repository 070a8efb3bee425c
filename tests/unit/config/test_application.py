"""The `application` section and its connection string."""

import random
from pathlib import Path
from urllib.parse import quote

import pytest

from failoverd.config.connection_string import (
    ConnectionString,
    ConnectionStringError,
    parse_connection_string,
)
from failoverd.config.load import load
from failoverd.survey.application import application_of
from tests.support.config_errors import told
from tests.support.config_files import SHORT, write


@pytest.mark.parametrize(
    "text",
    [
        "host=pg1,2001:db8::2 port=,6432 user = app dbname='my shop' sslmode=verify-full"
        " sslrootcert=/ca.crt target_session_attrs=read-write connect_timeout=2",
        "postgresql://app@pg1,[2001:db8::2]:6432/my%20shop?sslmode=verify-full"
        "&sslrootcert=/ca.crt&target_session_attrs=primary",
    ],
)
def test_keywords_and_uri_give_the_same_parameters(text):
    assert parse_connection_string(text) == ConnectionString(
        (("pg1", 5432), ("2001:db8::2", 6432)), "app", "my shop", "verify-full", Path("/ca.crt"),
        skips_standbys=True,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("connection", "message"),
    [
        ("host=db user=app password=hunter2", "write password: {file"),
        ("postgres://app:hunter2@db/app", "contains a password"),
        ("host=db user=app pasword=hunter2", "unsupported parameter"),
        ("host=db user=app password='hunter2", "is not a connection string"),
        ("dbname=hunter2", "lacks a host or a user"),
        ("host=/tmp user=app", "invalid host"),
        ("host=db port=0 user=app", "invalid port"),
        ("host=a,b,c port=1,2 user=app", "more or fewer ports"),
        ("host=db user=app sslmode=yes", "unknown sslmode"),
        ("host=db user=app sslcert=/a", "only one of sslcert and sslkey"),
        ("host=db user=app target_session_attrs=standby", "does not select the primary"),
    ],
)
def test_bad_connection_string_is_explained_without_being_quoted(tmp_path, connection, message):
    file = write(tmp_path, f'{SHORT}    application: {{connection: "{connection}"}}\n')
    (error,) = told(file, check_files=False)
    assert message in error
    assert "hunter2" not in error


def test_pgbouncer_alias_is_replaced_for_direct_logins(tmp_path):
    text = f"""{SHORT}    application: {{connection: host=pooler dbname=shop user=app}}
    redirect:
      - pgbouncer: {{host: pooler, file: /f.ini, databases: {{shop: "pool_size=9 dbname='a b'"}}}}
"""
    application = application_of(load(write(tmp_path, text), check_files=False).clusters["main"])
    assert (application.login.database, application.direct_login("pg2").database) == ("shop", "a b")


@pytest.mark.long
def test_any_name_survives_quoting_and_any_text_is_parsed_or_refused():
    rng, pieces = random.Random(36), [*"ab '\\=,:/@?&%[]é\n", "host=", "user=", "postgres://"]
    for _ in range(3000):
        text = "".join(rng.choices(pieces, k=rng.randint(1, 12)))
        for candidate in (text, f"host=db user=a port={text}", f"postgres://a@{text}"):
            try:
                assert parse_connection_string(candidate).endpoints
            except ConnectionStringError as error:
                assert error.instead  # either outcome is allowed
        if text.isprintable():
            escaped = text.replace("\\", "\\\\").replace("'", "\\'")
            assert parse_connection_string(f"user='{escaped}' host=db").user == text
            assert parse_connection_string(f"postgres://{quote(text, safe='')}@db").user == text
