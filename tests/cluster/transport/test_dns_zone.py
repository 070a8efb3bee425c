"""DNS queries and dynamic updates against a local BIND."""

import asyncio
import shutil
import subprocess

import pytest

from failoverd.config.redirect_section import Dns
from failoverd.demo.postgres import free_ports
from failoverd.transport.dns import DnsFailed, addresses, lead
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

SECRET = "c2VjcmV0LXNlY3JldC1zZWNyZXQtc2VjcmV0LXNlY3I="
NAMED = """
options {{ directory "{place}"; listen-on port {port} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};
  recursion no; pid-file none; session-keyfile none; }};
controls {{ }};
key "k" {{ algorithm hmac-sha256; secret "{secret}"; }};
zone "db.test" {{ type primary; file "{place}/zone"; update-policy {{ grant k zonesub any; }}; }};
"""
ZONE = "$TTL 60\n@ IN SOA ns.db.test. admin.db.test. 1 60 60 60 5\n@ IN NS ns\nns IN A 127.0.0.1\n"


@pytest.fixture(autouse=True)
def _key(monkeypatch):
    monkeypatch.setenv("KEY_OF_THE_ZONE", SECRET)


def zone_at(server: str, port: int, record: str = "primary") -> Dns:
    """Return a zone configuration, bypassing validation so that invalid names can be tested."""
    key = {"name": "k", "secret": {"env": "KEY_OF_THE_ZONE"}}
    zone = Dns(server="ns", port=port, zone="db.test", record="primary", key=key)
    return zone.model_copy(update={"server": server, "record": record})


@pytest.fixture
def name_server(work_dir):
    """Start BIND and yield its port."""
    named = shutil.which("named", path="/usr/sbin:/usr/bin")
    if named is None:
        pytest.skip("no BIND here")
    (port,) = free_ports(1)
    (work_dir / "zone").write_text(ZONE)
    (work_dir / "conf").write_text(NAMED.format(place=work_dir, port=port, secret=SECRET))
    process = subprocess.Popen([named, "-f", "-c", work_dir / "conf"], stderr=subprocess.DEVNULL)

    def has_loaded_its_zone() -> bool:
        try:
            return bool(asyncio.run(addresses(zone_at("127.0.0.1", port, "ns"))))
        except DnsFailed:
            return False

    wait_until(has_loaded_its_zone, 30, "the name server answers for its zone")
    yield port
    process.kill()
    process.wait()


@pytest.mark.parametrize("server", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize("record", ["primary", "@"])
async def test_record_resolves_to_the_updated_address(name_server, server, record):
    zone = zone_at(server, name_server, record)
    for address in ("192.0.2.11", "2001:db8::12"):
        await lead(zone, address)
        assert await addresses(zone) == [address]


@pytest.mark.parametrize("record", ["primary.", "a..b", "x" * 64])
async def test_invalid_record_name_raises_dns_failed(record):
    zone = zone_at("127.0.0.1", free_ports(1)[0], record)
    with pytest.raises(DnsFailed):
        await addresses(zone)
    with pytest.raises(DnsFailed):
        await lead(zone, "192.0.2.1")


async def test_invalid_server_name_raises_dns_failed():
    with pytest.raises(DnsFailed):
        await addresses(zone_at("ns..test", 53))


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"record": "primary."}, "ends with a dot.*the name relative to the zone"),
        ({"record": "a..b"}, "has two dots in a row"),
        ({"record": "x" * 64}, "is too long for a DNS name"),
        ({"zone": "db..test"}, "has two dots in a row"),
        ({"server": "ns..test"}, "has two dots in a row"),
    ],
)
def test_invalid_name_is_a_configuration_error(overrides, message):
    key = {"name": "k", "secret": {"env": "SECRET"}}
    valid = {"server": "ns", "zone": "db.test", "record": "p", "key": key}
    with pytest.raises(ValueError, match=message):
        Dns.model_validate(valid | overrides)
