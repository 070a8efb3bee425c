"""The distribution's BIND on a separate lab host, with a zone that failoverd may update."""

import signal

from tests.lab.harness.hosts.host import Host, signal_all, wait_until_listening
from tests.support.waiting import wait_until

ADDRESS, PORT = "192.0.2.53", 53
SECRET = "c2VjcmV0LXNlY3JldC1zZWNyZXQtc2VjcmV0LXNlY3I="
NAMED = f"""
options {{ directory "/var/cache/named"; listen-on {{ any; }}; recursion no; pid-file none; }};
key "failoverd" {{ algorithm hmac-sha256; secret "{SECRET}"; }};
zone "db.test" {{
  type primary; file "/var/cache/named/db.test";
  update-policy {{
    grant failoverd name primary.db.test. A AAAA;
    grant failoverd name primary-read.db.test. A AAAA;
  }};
}};
"""
ZONE = """$TTL 60
@ IN SOA ns.db.test. admin.db.test. 1 60 60 60 5
@ IN NS ns
ns IN A 192.0.2.53
"""
TARGET = {
    "dns": {
        "server": ADDRESS,
        "zone": "db.test",
        "record": "primary",
        "ttl": 1,
        "key": {"name": "failoverd", "secret": {"file": "/etc/failoverd/tsig"}},
    }
}


class NameServer(Host):
    def __init__(self, lab, name="ns", address=ADDRESS, configuration=NAMED, zone=ZONE):
        super().__init__(name, address, lab.directory / name)
        lab.keep(self)
        lab.network.connect(self)
        self.run(["install", "-d", "-m", "700", "/var/cache/named"])
        self.run(["sh", "-c", "cat >/etc/named.conf"], input=configuration)
        self.run(["sh", "-c", "cat >/var/cache/named/db.test"], input=zone)
        self._start()

    def _start(self):
        self.run(["named", "-c", "/etc/named.conf"])
        wait_until_listening(self, PORT)

    def refresh(self):
        """Restart a secondary name server, which makes it transfer the zone again."""
        signal_all(self, "named", signal.SIGKILL)
        wait_until(lambda: not self.processes("named"), 20, "BIND is gone")
        self._start()


SECONDARY_ADDRESS = "192.0.2.54"
SECONDARY = f"""
options {{ directory "/var/cache/named"; listen-on {{ any; }}; recursion no; pid-file none;
  dnssec-validation no; notify no; }};
zone "db.test" {{ type secondary; primaries {{ {ADDRESS}; }}; }};
"""


def with_stale_secondary(lab, first_address):
    """Start a primary name server that sends no NOTIFY, and its secondary. Return both."""
    silent = NAMED.replace("recursion no;", "recursion no; notify no; allow-transfer { any; };")
    zone = ZONE.replace("1 60 60 60 5", "1 3600 3600 86400 5")
    zone += f"@ IN NS ns2\nns2 IN A {SECONDARY_ADDRESS}\nprimary 1 IN A {first_address}\n"
    primary = NameServer(lab, configuration=silent, zone=zone)
    return primary, NameServer(lab, "ns2", SECONDARY_ADDRESS, SECONDARY)
