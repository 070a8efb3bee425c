"""`failoverd setup` works behind NAT, with a jump host, and with unusual login settings."""

import pytest

from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.operators.newcomer import FreshHost, Newcomer

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

SETUP = "failoverd setup pg1 pg2 --yes --applications direct --no-start-gate"


def test_jump_host_gets_no_access_and_an_indirect_host_is_refused(lab):
    user = Newcomer(lab)
    jump = lab.connected(FreshHost("jump", "192.0.2.21", lab.directory / "jump"))
    jump.start_sshd(user.types("ssh-keygen -y -f /root/.ssh/id_ed25519").stdout)
    lab.monitor.run(["sh", "-c", "cat >>/root/.ssh/known_hosts"], input=jump.known_hosts_line)
    options = f"Host pg1 pg2\n ProxyJump {jump.address}\n"
    lab.monitor.run(["sh", "-c", "cat >>/root/.ssh/config"], input=options)
    assert user.types("ssh pg1 'echo $SSH_CONNECTION'").stdout.startswith(jump.address)
    options = "Host pg1 pg2\n RequestTTY force\n RemoteCommand bash\n"
    lab.monitor.run(["sh", "-c", "cat >>/root/.ssh/config"], input=options)

    done = user.types(SETUP)
    assert (lab.monitor.etc / "config.yaml").exists(), done.stdout + done.stderr
    for host in lab.servers:
        rules = (host.data / "pg_hba.conf").read_text()
        assert f"{lab.monitor.address}/32" in rules
        assert jump.address not in rules

    lab.drop(lab.monitor, user.host("pg1"), port=22)
    refused = user.types(SETUP)
    assert refused.returncode != 0
    assert "without the jump host" in refused.stderr


def test_translated_addresses_and_a_relative_socket_directory_are_detected(lab):
    user = Newcomer(lab)
    pg1, pg2 = lab.servers
    translated = {pg1: "192.0.2.111", pg2: "192.0.2.112"}
    for host, peer in ((pg1, pg2), (pg2, pg1)):
        # The server sees its peer under an address that is on none of the peer's interfaces.
        rules = (
            "table ip translate { chain input { type nat hook input priority 100;"
            f" ip saddr {peer.address} tcp dport 5432 snat to {translated[peer]}; }}; }}\n"
        )
        host.run(["nft", "-f", "-"], input=rules)
        host.run(["sh", "-c", "printf 'printf hello; umask 077\\n' >/root/.bashrc"])
        host.configure({"unix_socket_directories": "."})
        host.pg_ctl_stop()
        host.start()

    done = user.types(SETUP)
    output = done.stdout + done.stderr
    assert (lab.monitor.etc / "config.yaml").exists(), output
    assert "were not listed" not in output
    for host, peer in ((pg1, pg2), (pg2, pg1)):
        assert f"{translated[peer]}/32" in (host.data / "pg_hba.conf").read_text()

    user.types("failoverd run >/var/lib/failoverd/log 2>&1 </dev/null &")
    user.sees(lambda: user.types("failoverd check").returncode == 0, "the checks pass")
    pg1.kill9_postmaster()
    query = ["psql", "-XAt", "-h", DATA_DIR, "-c", "select pg_is_in_recovery()"]
    user.sees(
        lambda: pg2.run(query, user="postgres", check=False).stdout.strip() == "f",
        "pg2 is promoted",
    )
