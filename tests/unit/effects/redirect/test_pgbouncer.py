"""PgBouncer is redirected by rewriting its databases file, even if its console is down."""

from __future__ import annotations

import pytest

from failoverd.config import models as section
from failoverd.config.models import PgBouncer as PgBouncerSection
from failoverd.core.facts.cluster import Epoch, NodeName
from failoverd.core.state.effects import Redirect
from failoverd.core.state.results import EffectFailed
from failoverd.effects.redirect import pgbouncer
from failoverd.effects.redirect.pgbouncer import PgBouncer
from failoverd.effects.redirect.pgbouncer import PgBouncer as Way
from failoverd.effects.redirect.redirect import redirect
from failoverd.transport.local import LocalHost
from tests.support.builders import PG1, PG2
from tests.support.fake_targets import HOSTS, WAY, led, monotonic, world


def bouncer(file) -> PgBouncer:
    places = {name: (host, 5432) for name, host in HOSTS.items()}
    databases = {"app": "dbname=app pool_size=20 ", "other": ""}
    config = section.PgBouncer(
        host="127.0.0.1", port=1, sslmode="disable", file=str(file), databases=databases,
        pause_timeout="200ms",
    )  # fmt: skip
    return PgBouncer(config, places, LocalHost(NodeName("pooler"), monotonic))


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Use a temporary home directory, where the local host stores its epoch."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    return tmp_path


async def test_the_file_is_written_although_the_console_is_down(home):
    file = home / "databases.ini"
    result = await led(bouncer(file))
    assert isinstance(result, EffectFailed)
    assert "its console cannot be reached" in result.evidence.sentence
    assert file.read_text() == (
        f"{pgbouncer.MARK}\n[databases]\n"
        "app = host=192.0.2.12 port=5432 dbname=app pool_size=20\n"
        "other = host=192.0.2.12 port=5432\n"
    )
    assert list(home.glob("databases.ini?*")) == []


async def test_a_file_that_somebody_else_wrote_is_left_alone(home):
    file = home / "databases.ini"
    file.write_text("[databases]\nmine = host=h\n")
    result = await led(bouncer(file))
    assert isinstance(result, EffectFailed)
    assert "was not written by failoverd: move its lines elsewhere" in result.evidence.sentence
    assert file.read_text() == "[databases]\nmine = host=h\n"


async def test_a_file_that_is_right_is_not_written_again(home):
    file = home / "databases.ini"
    file.write_text(bouncer(file).lines(PG2))
    before = file.stat().st_ino
    await led(bouncer(file))
    assert file.stat().st_ino == before


async def test_a_daemon_that_slept_does_not_lead_it_back(home):
    """The host stores the highest epoch that it has seen for this cluster."""
    file = home / "databases.ini"
    await led(bouncer(file))
    later = world(bouncer(file))
    await redirect(Redirect(PG1, WAY, Epoch(2), 1), later)
    assert "host=192.0.2.12" in file.read_text()


# Database names and options are either used unchanged or rejected with a reason.


HERE = {"host": "192.0.2.6", "file": "/etc/pgbouncer/f.ini"}


def refused(**databases):
    try:
        PgBouncerSection(**HERE, databases=databases)
    except ValueError as error:
        return " ".join(str(error).split())
    return ""


@pytest.mark.parametrize("name", ["my.app", "my app", "größe", "a$b"])
def test_a_database_with_another_name_is_led_or_told_why_not(name):
    """PgBouncer accepts any quoted name (see "Section [databases]" in its documentation)."""
    told = refused(**{name: ""})
    assert told == "" or "letters" in told, told


def test_an_umlaut_is_no_control_character():
    assert "control" not in refused(app="dbname=größe")


def test_what_stands_in_quotes_is_no_key():
    assert refused(app="connect_query='select host from seen' dbname=app") == ""
    assert refused(app="connect_query='set search_path = password, x'") == ""


def test_blanks_in_quotes_stay():
    config = PgBouncerSection(**HERE, databases={"app": "dbname='a  b'"})
    way = Way(config, {"pg1": ("192.0.2.11", 5432)}, None)
    assert "dbname='a  b'" in way.lines("pg1")
