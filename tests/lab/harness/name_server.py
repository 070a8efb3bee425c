"""The distribution's BIND on a separate lab host, with a zone that failoverd may update."""

from __future__ import annotations

from tests.lab.harness.host import Host, wait_until_listening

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
    def __init__(self, lab):
        super().__init__("ns", ADDRESS, lab.directory / "ns")
        lab.keep(self)
        lab.network.connect(self)
        self.run(["install", "-d", "-m", "700", "/var/cache/named"])
        self.run(["sh", "-c", "cat >/etc/named.conf"], input=NAMED)
        self.run(["sh", "-c", "cat >/var/cache/named/db.test"], input=ZONE)
        self.run(["named", "-c", "/etc/named.conf"])
        wait_until_listening(self, PORT)
