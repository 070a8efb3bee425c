"""Repointing a conninfo changes its host and port, and keeps every other option."""

import ctypes
import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from failoverd.config.conninfo import NotUnderstood, parse_conninfo
from failoverd.effects.conninfo import conninfo_to, write_conninfo
from tests.cluster.harness.servers import binaries_by_major

TEXT = st.text().filter(lambda value: "\0" not in value)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("host=old port=5433 user=r", "host=new port=5432 user=r"),
        ("user=r host = 'old'", "host=new port=5432 user=r"),
        ("hostaddr=192.0.2.1 user=r", "host=new port=5432 user=r"),
        (
            r"host=old password='it\'s \\ mine' application_name=pg3",
            r"host=new port=5432 password='it\'s \\ mine' application_name=pg3",
        ),
        (
            "host=old passfile=/home/pg/.pgpass sslmode=verify-full",
            "host=new port=5432 passfile=/home/pg/.pgpass sslmode=verify-full",
        ),
        ("host=new,old user=r", "host=new,old user=r"),
        ("host=old,older user=r", "host=new port=5432 user=r"),
        (
            "postgresql://r:p%40ss@old:5433/x?application_name=pg3",
            "host=new port=5432 user=r password=p@ss dbname=x application_name=pg3",
        ),
        ("postgres://r@[2001:db8::1]:5433", "host=new port=5432 user=r"),
        ("user=r options=''", "host=new port=5432 user=r options=''"),
        ("postgres://r:pa#ss@old:5433", "host=new port=5432 user=r password=pa#ss"),
        ("postgres://r:pa?ss@old:5433/x", "host=new port=5432 user=r password=pa?ss dbname=x"),
        ("postgres://r@old?password=a+b", "host=new port=5432 user=r password=a+b"),
        (
            "postgres://r@old?application_name=pg+2",
            "host=new port=5432 user=r application_name=pg+2",
        ),
        ("postgres://r:a[b]@old:5433", "host=new port=5432 user=r password=a[b]"),
        ("postgres://r:p\tw@old", "host=new port=5432 user=r password='p\tw'"),
        ("postgres://r@old?ssl=true", "host=new port=5432 user=r sslmode=require"),
        ("host=old user=r password=it's", r"host=new port=5432 user=r password='it\'s'"),
        ("host=old user=r password=a\u00a0b", "host=new port=5432 user=r password='a\u00a0b'"),
    ],
)
def test_only_host_and_port_change(before, after):
    assert conninfo_to(before, "new", 5432) == after


@pytest.mark.parametrize("broken", ["host", "host='old", "=x", "postgres://u@h:5?x"])
def test_invalid_conninfo_is_rejected_without_being_shown(broken):
    with pytest.raises(NotUnderstood) as refused:
        conninfo_to(broken, "new", 5432)
    assert broken not in str(refused.value)


@pytest.mark.long
@given(st.dictionaries(st.from_regex(r"[a-z_]+", fullmatch=True), TEXT))
def test_conninfo_round_trips(options):
    assert parse_conninfo(write_conninfo(options)) == options


class _Option(ctypes.Structure):
    """Source: libpq-fe.h, PQconninfoOption."""

    _fields_ = [
        *((name, ctypes.c_char_p) for name in ("keyword", "envvar", "compiled", "val")),
        *((name, ctypes.c_char_p) for name in ("label", "dispchar")),
        ("dispsize", ctypes.c_int),
    ]


@pytest.fixture(scope="module")
def libpq():
    """Return a function that parses a conninfo with libpq, giving the options or the error."""
    bundled = binaries_by_major()[0].directory.parent / "lib" / "libpq.so.5"
    library = ctypes.CDLL(str(bundled) if bundled.exists() else "libpq.so.5")
    library.PQconninfoParse.restype = ctypes.POINTER(_Option)

    def read(conninfo):
        error = ctypes.c_char_p()
        parsed = library.PQconninfoParse(conninfo.encode(), ctypes.byref(error))
        if not parsed:
            return error.value.decode(errors="replace")
        options = itertools.takewhile(lambda option: option.keyword, parsed)
        return {
            option.keyword.decode(): option.val.decode(errors="surrogateescape")
            for option in options
            if option.val is not None
        }

    return read


NAMES = ["host", "port", "user", "password", "dbname", "sslmode", "options"]
PAIR = st.tuples(
    st.sampled_from(["", " ", "\t\n"]),
    st.sampled_from(NAMES),
    st.sampled_from(["=", " = ", "", "='"]),
    st.text("ab'\\= \té\u00a0", max_size=6),
)
PART = st.sampled_from([*"aé5:@/?&=,[]#+%", "::1", "%2C", "%40", "%c3%a9", "%00", "user=b",
                        "ssl=true", "password=", "application_name=x"])  # fmt: skip
PAIRS = st.lists(PAIR.map("".join)).map(" ".join)
URIS = st.lists(PART, max_size=12).map(lambda parts: "".join(["postgres://", *parts]))


@pytest.mark.long
@settings(max_examples=500, deadline=None)
@given(PAIRS | URIS)
@pytest.mark.campaign
def test_parser_agrees_with_libpq(libpq, conninfo):
    expected = libpq(conninfo)
    if isinstance(expected, dict):
        assert parse_conninfo(conninfo) == expected
    elif "invalid connection option" not in expected and "invalid URI query param" not in expected:
        with pytest.raises(NotUnderstood):
            parse_conninfo(conninfo)


def test_standby_gets_the_last_address_after_the_name_only_while_that_is_gone(names):
    names.lose("new.test", "192.0.2.12")
    during = conninfo_to("host=old user=r", "new.test", 5432)
    assert during == "host=new.test,new.test hostaddr=,192.0.2.12 port=5432 user=r"
    names.publish("new.test", "192.0.2.99")
    assert conninfo_to(during, "new.test", 5432) == "host=new.test port=5432 user=r"
