"""PgBouncer is redirected by rewriting its databases file, even if its console is down."""

import socket

import pytest

from failoverd.config import redirect_section
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.results import TARGET_DOWN, EffectFailed
from failoverd.effects.redirect import pgbouncer
from failoverd.effects.redirect.pgbouncer import PgBouncer
from failoverd.effects.redirect.redirect import close_target, redirect
from failoverd.transport.local import LocalHost
from tests.support.builders import PG1, PG2
from tests.support.fake_targets import HOSTS, WAY, led, monotonic, world


def bouncer(file, port=1) -> PgBouncer:
    places = {name: (host, 5432) for name, host in HOSTS.items()}
    databases = {"app": "dbname=app pool_size=20 ", "other": ""}
    config = redirect_section.PgBouncer(
        host="127.0.0.1", port=port, sslmode="disable", file=str(file), databases=databases,
        pause_timeout="200ms",
    )  # fmt: skip
    return PgBouncer(config, places, LocalHost(NodeName("pooler"), monotonic))


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Use a temporary home directory, where the local host stores its epoch."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    return tmp_path


async def test_file_is_written_even_if_console_is_down(home):
    file = home / "databases.ini"
    result = await led(bouncer(file))
    assert isinstance(result, EffectFailed)
    assert "cannot connect to PgBouncer's admin console" in result.evidence.sentence
    assert file.read_text() == (
        f"{pgbouncer.MARK}\n[databases]\n"
        "app = host=192.0.2.12 port=5432 dbname=app pool_size=20\n"
        "other = host=192.0.2.12 port=5432\n"
    )
    assert list(home.glob("databases.ini?*")) == []


async def test_pause_tells_a_stopped_pgbouncer_from_other_failures(home):
    result = await close_target(CloseTarget(PG1, WAY, Epoch(1)), world(bouncer(home / "file")))
    assert result.reason == TARGET_DOWN


@pytest.mark.long
async def test_pause_of_a_hung_pgbouncer_ends_at_its_time_limit(home):
    with socket.create_server(("127.0.0.1", 0)) as hung:
        target = bouncer(home / "file", hung.getsockname()[1])
        effect = CloseTarget(PG1, WAY, Epoch(1), force=True, limit_s=0.5)
        result = await close_target(effect, world(target))
    assert "did not answer within 0.5 s" in result.evidence.sentence


async def test_file_not_written_by_failoverd_is_not_overwritten(home):
    file = home / "databases.ini"
    file.write_text("[databases]\nmine = host=h\n")
    result = await led(bouncer(file))
    assert isinstance(result, EffectFailed)
    assert "was not written by failoverd: move its contents elsewhere" in result.evidence.sentence
    assert file.read_text() == "[databases]\nmine = host=h\n"


async def test_correct_file_is_not_rewritten(home):
    file = home / "databases.ini"
    file.write_text(bouncer(file).lines(PG2))
    before = file.stat().st_ino
    await led(bouncer(file))
    assert file.stat().st_ino == before


async def test_redirect_with_stale_epoch_is_refused(home):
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
        redirect_section.PgBouncer(**HERE, databases=databases)
    except ValueError as error:
        return " ".join(str(error).split())
    return ""


@pytest.mark.parametrize("name", ["my.app", "my app", "größe", "a$b"])
def test_unusual_database_name_is_accepted_or_rejected_with_reason(name):
    """PgBouncer accepts any quoted name (see "Section [databases]" in its documentation)."""
    error = refused(**{name: ""})
    assert error == "" or "letters" in error, error


def test_non_ascii_letter_is_not_a_control_character():
    assert "control" not in refused(app="dbname=größe")


def test_quoted_text_is_not_parsed_as_key():
    assert refused(app="connect_query='select host from seen' dbname=app") == ""
    assert refused(app="connect_query='set search_path = password, x'") == ""


def test_spaces_inside_quotes_are_preserved():
    config = redirect_section.PgBouncer(**HERE, databases={"app": "dbname='a  b'"})
    target = PgBouncer(config, {"pg1": ("192.0.2.11", 5432)}, None)
    assert "dbname='a  b'" in target.lines("pg1")
