"""The host program names a tunnel that the cluster uses, and whose unit it does not know."""

import os
import subprocess

import pytest

from failoverd.host_program.program import shell_text

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or not os.access("/dev/net/tun", os.W_OK), reason="needs root and tun devices"
)

UNIT = "failoverd-shutdown-postgresql.service"
HOST = f"""
mount -t tmpfs none /etc/systemd/system && mount -t tmpfs none /run || exit
cd /etc/systemd/system
mkdir session-.scope.d multi-user.target.wants {UNIT}.d
echo '[Unit]' | tee {UNIT} >session-.scope.d/{UNIT}.conf
ip link set lo up && ip address add 10.1.0.1/24 dev lo || exit
ip tuntap add vpn0 mode tun && ip address add 10.8.0.1/24 dev vpn0 && ip link set vpn0 up || exit
say() {{ printf '%s=%s\\n' "$@"; }}
name_real_unit() {{ :; }}
name_watcher_unit() {{ WATCHER_NAME=failoverd-watcher-postgresql.service; }}
sql() {{ echo "$PEER"; }}
runs() {{ mkdir -p /run/systemd/units && ln -s id "/run/systemd/units/invocation:$1"; }}
ordered() {{ runs "$1" && echo "After=sshd.service $1" >>{UNIT}; }}
by_hand() {{ echo "After=$*" >>{UNIT}.d/override.conf; }}
"""
TWO = "ip tuntap add vpn1 mode tun;"
INSIDE, OUTSIDE = "10.8.0.2", "10.1.0.2"


@pytest.mark.parametrize(
    ("client", "peer", "preparation", "is_named"),
    [
        (INSIDE, "", "", True),
        (OUTSIDE, INSIDE, "", True),
        (OUTSIDE, OUTSIDE, "", False),
        (OUTSIDE, "10.9.0.2", "", False),
        (INSIDE, "", "ordered openvpn-client@site.service", False),
        (INSIDE, "", "ordered wg-quick@vpn0.service", False),
        (INSIDE, "", "ordered wg-quick@wg0.service; ordered tailscaled.service", True),
        (INSIDE, "", "runs own.service; by_hand own.service", False),
        (INSIDE, "", "runs own.service; by_hand onw.service", True),
        (INSIDE, "", f"{TWO} ordered openvpn-client@site.service; runs own.service", True),
        (INSIDE, "", f"{TWO} runs a.service; runs b.service; by_hand a.service", True),
        (INSIDE, "", f"{TWO} runs a.service; runs b.service; by_hand a.service b.service", False),
        (INSIDE, "", f"{TWO} runs NetworkManager.service; by_hand NetworkManager.service", False),
    ],
)
@pytest.mark.long
def test_tunnel_is_named_only_if_it_is_used_and_not_ordered(client, peer, preparation, is_named):
    functions = shell_text("utilities") + shell_text("gate")
    script = f"{functions}{HOST}{preparation}\nannounces_shutdown"
    result = subprocess.run(
        ["unshare", "--net", "--mount", "sh", "-ufc", script],
        env={**os.environ, "SSH_CONNECTION": f"{client} 40000 10.8.0.1 22", "PEER": peer},
        capture_output=True, text=True, check=False, timeout=30,
    )  # fmt: skip
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout == (f"unknown_tunnel=vpn0\nshutdown_unit={UNIT}\n" if is_named else "")
