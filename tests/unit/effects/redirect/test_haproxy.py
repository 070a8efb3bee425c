"""HAProxy is redirected through its runtime API, and the result is verified."""

import asyncio
from dataclasses import dataclass, field

import pytest

from failoverd.config import redirect_section
from failoverd.core.facts.values import Epoch
from failoverd.core.state.effects import CloseTarget
from failoverd.core.state.results import EffectFailed, Redirected, TargetClosed
from failoverd.effects.redirect.haproxy import Haproxy, parse_servers
from failoverd.effects.redirect.redirect import close_target, look_at
from tests.support.builders import PG1
from tests.support.fake_targets import COLUMNS, HOSTS, WAY, led, world


@dataclass
class RuntimeApiServer:
    """Emulates `set server` and `show servers state` of HAProxy 2.6 for two servers."""

    states: dict[str, int] = field(default_factory=lambda: {"pg1": 4, "pg2": 5})
    addresses: dict[str, str] = field(default_factory=lambda: {"pg1": "192.0.2.11:5432"})
    down: frozenset[str] = frozenset()
    deaf: bool = False
    agent: int = 0
    commands: list[str] = field(default_factory=list)

    async def __call__(self, reader, writer):
        for command in (await reader.readline()).decode().strip().split(";"):
            self.commands.append(command)
            writer.write(f"{self.done(command.split())}\n".encode())
        writer.close()

    def done(self, words):
        match words:
            case ["show", "servers", "state", "postgres"]:
                rows = [self.row(name) for name in self.states]
                return "\n".join(["1", COLUMNS, *rows, ""])
            case ["show", *_]:
                return "Can't find backend."
            case ["set", "server", name, "state", state] if not self.deaf:
                bits = self.states[name.partition("/")[2]]
                self.states[name.partition("/")[2]] = bits & ~1 if state == "ready" else bits | 1
                return ""
            case ["set", "server", name, "addr", host, "port", port]:
                self.addresses[name.partition("/")[2]] = f"{host}:{port}"
                return ""
            case _:
                return ""

    def row(self, name):
        host, _, port = self.addresses.get(name, "192.0.2.12:5432").partition(":")
        state = 0 if self.states[name] & 1 or name in self.down else 2
        bits = self.states[name]
        return f"2 postgres 1 {name} {host} {state} {bits} 1 1 0 1 0 0 8 {self.agent} 0 0 - {port}"


@pytest.fixture
async def runtime_api(tmp_path):
    fake = RuntimeApiServer()
    server = await asyncio.start_unix_server(fake, tmp_path / "sock")
    async with server:
        yield fake, {"socket": str(tmp_path / "sock")}


def haproxy(api, **more):
    places = {name: (host, 5432) for name, host in HOSTS.items()}
    return Haproxy(
        redirect_section.Haproxy(**{"backend": "postgres", "timeout": "1s", **api, **more}), places
    )


async def test_old_server_and_its_sessions_are_shut_down_before_new_one_is_enabled(
    runtime_api,
):
    fake, api = runtime_api
    result = await led(haproxy(api))
    assert isinstance(result, Redirected)
    assert result.evidence.sentence == "way: backend postgres routes to pg2"
    changes = [command for command in fake.commands if not command.startswith("show servers")]
    assert changes == [
        "set server postgres/pg1 state maint",
        "shutdown sessions server postgres/pg1",
        "set server postgres/pg2 state ready",
    ]


async def test_correctly_configured_haproxy_is_only_queried(runtime_api):
    fake, api = runtime_api
    fake.states = {"pg1": 5, "pg2": 4}
    assert isinstance(await led(haproxy(api)), Redirected)
    assert set(fake.commands) == {"show servers state postgres"}


async def test_single_server_backend_gets_new_primarys_address(runtime_api):
    fake, api = runtime_api
    result = await led(haproxy(api, server="pg1"))
    assert result.evidence.sentence == "way: postgres/pg1 at 192.0.2.12:5432 accepts connections"
    first = [command for command in fake.commands if not command.startswith("show servers")][:3]
    assert first == [
        "set server postgres/pg1 state maint",
        "shutdown sessions server postgres/pg1",
        "set server postgres/pg1 addr 192.0.2.12 port 5432",
    ]


async def test_stale_agent_down_state_is_overridden(runtime_api):
    fake, api = runtime_api
    fake.agent = 22
    await led(haproxy(api))
    assert "set server postgres/pg2 agent up" in fake.commands


async def test_redirect_fails_if_haproxy_ignores_commands(runtime_api):
    fake, api = runtime_api
    fake.deaf = True
    result = await led(haproxy(api))
    assert isinstance(result, EffectFailed)
    assert result.evidence.sentence == "way: backend postgres routes to pg1"


async def test_redirect_fails_if_haproxy_marks_primary_down(runtime_api):
    fake, api = runtime_api
    fake.down = frozenset({"pg2"})
    result = await led(haproxy(api))
    assert isinstance(result, EffectFailed)
    assert "pg2 is enabled, but HAProxy's own check reports it down" in result.evidence.sentence


async def test_close_puts_server_into_maintenance(runtime_api):
    fake, api = runtime_api
    result = await close_target(CloseTarget(PG1, WAY, Epoch(3)), world(haproxy(api)))
    assert isinstance(result, TargetClosed)
    assert fake.states["pg1"] == 5


@pytest.mark.parametrize(
    ("more", "why"),
    [
        ({"backend": "other"}, 'HAProxy lists no servers in backend other: "Can\'t find backend."'),
        ({"servers": {PG1: "a"}}, "backend postgres has no server a"),
        ({"socket": None, "host": "127.0.0.1", "port": 1}, "cannot connect: connection refused"),
    ],
)
async def test_configuration_mismatch_is_reported(runtime_api, more, why):
    _, api = runtime_api
    result = await led(haproxy(api, **more))
    assert isinstance(result, EffectFailed)
    assert why in result.evidence.sentence
    report = await look_at(WAY, world(haproxy(api, **more)))
    assert report is not None
    assert not report.look.ok
    assert why in report.sentence


@pytest.mark.parametrize("bits", [1, 2, 8, 16, 32, 64 + 1])
def test_draining_or_maintenance_server_is_not_admitted(bits):
    text = "\n".join([COLUMNS, RuntimeApiServer({"s": bits}).row("s")])
    assert not parse_servers(text)["s"].admitted


async def test_servers_whose_dns_names_were_changed_are_redirected(runtime_api):
    fake, api = runtime_api
    fake.states = {"pg1": 64, "pg2": 64 + 1}
    assert (await look_at(WAY, world(haproxy(api)))).points_at == {PG1}
    assert isinstance(await led(haproxy(api)), Redirected)


def test_malformed_lines_are_skipped():
    assert parse_servers("nonsense\n" + COLUMNS) == {}
