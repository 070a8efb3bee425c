"""The lab network: a bridge in its own namespace, a veth cable to each host, and its faults.

Addresses are in 192.0.2.0/24 (TEST-NET-1, RFC 5737), so no packet can reach a real network. Packets
are dropped by the receiving host's filter, so the sender sees only a bad network.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.lab.harness.hosts.host import Host, start_init, stop_init
from tests.lab.harness.machine import run
from tests.support.waiting import wait_until

PREFIX_LENGTH = 24
NETWORK = "192.0.2.0/24"
FILTER = (
    "add table inet lab\n"
    "add chain inet lab input { type filter hook input priority 0; policy accept; }\n"
)

_CAPTURE = """
import select, socket, sys
ETH_P_ALL, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 3, 33, 263, 6
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
with open(sys.argv[1], "wb") as file:
    while tap in select.select([tap, sys.stdin], [], [])[0]:
        packet, (_, _, direction, *_) = tap.recvfrom(1 << 17)
        if direction != socket.PACKET_OUTGOING:
            file.write(packet)
sys.exit(any(tap.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8)[4:]))  # the dropped packets
"""


class Network:
    def __init__(self) -> None:
        self._init = start_init({"root": None}, ["--net"])
        self._hosts: list[Host] = []
        self._bridges: dict[str, str] = {}
        self._relays = contextlib.ExitStack()
        self._ip(
            "link add br0 type bridge stp_state 0 forward_delay 0",
            "link set br0 addrgenmode none",
            "link set br0 up",
        )

    def _ip(self, *commands: str) -> None:
        enter = ["nsenter", "--target", str(self._init.pid), "--net", "--"]
        run([*enter, "ip", "-batch", "-"], input="\n".join(commands) + "\n")

    def add_remote_site(self, site: str, host_names: Sequence[str], round_trip_ms: int) -> None:
        """Put these hosts behind a delayed link. Call this before they are connected."""
        bridge, near, far = f"br-{site}", f"near-{site}", f"far-{site}"
        commands = [f"link add {bridge} type bridge stp_state 0", f"link set {bridge} up"]
        for tap, master in ((near, "br0"), (far, bridge)):
            commands += [f"tuntap add {tap} mode tap", f"link set {tap} master {master} up"]
        self._ip(*commands)
        hub = Path(self._relays.enter_context(tempfile.TemporaryDirectory())) / "hub"
        self._relay("vde_switch", "--hub", "--tap", far, "--sock", str(hub))
        wait_until((hub / "ctl").exists, 30, "the hub listens")
        self._relay("wirefilter", "-v", f"{hub}:tap://{near}", "-d", str(round_trip_ms // 2))
        self._bridges |= dict.fromkeys(host_names, bridge)

    def _relay(self, *command: str) -> None:
        """Start a program that ends with its standard input, and so with this process."""
        enter = ["nsenter", "--target", str(self._init.pid), "--net", "--"]
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        relay = subprocess.Popen([*enter, *command], stdin=subprocess.PIPE, **quiet)
        self._relays.callback(self._relays.enter_context(relay).kill)
        with contextlib.suppress(PermissionError):
            # A relay that waits for a busy CPU would add to the delay.
            os.sched_setscheduler(relay.pid, os.SCHED_FIFO, os.sched_param(1))

    @contextlib.contextmanager
    def site_cut_off(self, site: str) -> Iterator[None]:
        self._ip(f"link set near-{site} nomaster")
        try:
            yield
        finally:
            self._ip(f"link set near-{site} master br0")

    @contextlib.contextmanager
    def capture(self, file: Path) -> Iterator[None]:
        """Write every packet on the lab's cables to the file, until the block ends."""
        enter = ["nsenter", "--target", str(self._init.pid), "--net", "--"]
        command = [*enter, sys.executable, "-c", _CAPTURE, str(file)]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as capturing:
            wait_until(file.exists, 30, "the capture has begun")
            yield
        assert capturing.returncode == 0, "the capture has missed packets"

    def _bridge(self, host: Host) -> str:
        return self._bridges.get(host.name, "br0")

    def connect(self, host: Host) -> None:
        """Give the host its address, and a cable to the bridge."""
        self._ip(
            f"link add {_cable(host)} type veth peer name eth0 address {_mac(host)}"
            f" netns {host.init_pid}",
            f"link set {_cable(host)} master {self._bridge(host)} addrgenmode none",
            f"link set {_cable(host)} up",
        )
        commands = (
            "link set lo up",
            "link set eth0 addrgenmode none",
            f"addr add {host.address}/{PREFIX_LENGTH} dev eth0",
            "link set eth0 up",
        )
        host.run_in_network(["ip", "-batch", "-"], input="\n".join(commands) + "\n")
        host.run_in_network(["nft", "-f", "-"], input=FILTER)
        if host not in self._hosts:
            self._hosts.append(host)

    def disconnect(self, *hosts: Host) -> None:
        """Remove the cables of these hosts at once. No packet tells their peers."""
        self._ip(
            *(f"link set {_cable(host)} nomaster" for host in hosts),
            *(f"link del {_cable(host)}" for host in hosts),
        )
        self._hosts = [host for host in self._hosts if host not in hosts]

    def isolate(self, host: Host, others: Sequence[Host]) -> None:
        """Drop all packets between `host` and `others`, in both directions."""
        addresses = ", ".join(other.address for other in others)
        rule = f"add rule inet lab input ip saddr {{ {addresses} }} counter drop\n"
        host.run_in_network(["nft", "-f", "-"], input=rule)
        for other in others:
            self.drop(host, other)

    def drop_only(self, target: Host, sources: Sequence[Host]) -> None:
        """Atomically replace the rules of `target` with ones that drop all packets of `sources`."""
        rules = [f"add rule inet lab input ip saddr {s.address} counter drop\n" for s in sources]
        script = "".join(["flush chain inet lab input\n", *rules])
        target.run_in_network(["nft", "-f", "-"], input=script)

    def cable_command(self, host: Host) -> list[str]:
        """Return a command that sets the host's link state when `up` or `down` is appended."""
        enter = ["nsenter", "--target", str(self._init.pid), "--net", "--"]
        return [*enter, "ip", "link", "set", _cable(host)]

    def link_down(self, host: Host) -> None:
        """Pull the host's cable out of the bridge."""
        self._ip(f"link set {_cable(host)} down")

    def link_up(self, host: Host) -> None:
        self._ip(f"link set {_cable(host)} up")

    def drop(
        self, source: Host, target: Host, *, port: int | None = None, percent: int | None = None
    ) -> None:
        """Drop packets from `source` to `target`, including replies, in that direction only.

        With `port`, drop only TCP packets to that port of `target`, also on open connections. With
        `percent`, drop each packet with that probability.
        """
        words = [f"ip saddr {source.address}"]
        if port is not None:
            words.append(f"tcp dport {port}")
        if percent is not None:
            words.append(f"numgen random mod 100 < {percent}")
        rule = f"add rule inet lab input {' '.join(words)} counter drop\n"
        target.run_in_network(["nft", "-f", "-"], input=rule)

    def reject(self, source: Host, target: Host, port: int, answer: str = "tcp reset") -> None:
        """Reject packets from `source` to a TCP port of `target`, also on open connections.

        `answer` is the rejection in nft syntax, for example `icmp type host-prohibited`.
        """
        words = f"ip saddr {source.address} tcp dport {port} counter reject with {answer}"
        target.run_in_network(["nft", "-f", "-"], input=f"add rule inet lab input {words}\n")

    def drop_new(self, source: Host, target: Host, port: int) -> None:
        """Drop new connections to the TCP port. Established ones keep working."""
        words = f"ip saddr {source.address} tcp dport {port} tcp flags & (syn | ack) == syn"
        rule = f"add rule inet lab input {words} counter drop\n"
        target.run_in_network(["nft", "-f", "-"], input=rule)

    def cut_sessions(self, source: Host, target: Host, port: int) -> None:
        """Reset all connections from `source` to a TCP port of `target`. New ones still work."""
        sessions = ["state", "established", "sport", f"= :{port}", "dst", source.address]

        def peers(*options: str) -> set[str]:
            listing = target.run_in_network(["ss", *options, "-tnH", *sessions])
            return {line.split()[-1] for line in listing.splitlines()}

        before = peers()
        peers("--kill")
        # ss also succeeds on a kernel that cannot destroy sockets.
        assert not before & peers(), "ss did not reset the connections"

    def part(self, one: Host, other: Host) -> None:
        """Drop all packets between two hosts, in both directions."""
        self.drop(one, other)
        self.drop(other, one)

    def limit_rate(self, source: Host, target: Host, rate: str) -> None:
        """Limit what `source` sends to `target`, and nothing else, to a rate such as `8mbit`."""
        match = f"match ip dst {target.address}"
        commands = (
            "qdisc add dev eth0 root handle 1: htb",
            f"class add dev eth0 parent 1: classid 1:1 htb rate {rate}",
            f"filter add dev eth0 parent 1: protocol ip u32 {match} flowid 1:1",
        )
        source.run_in_network(["tc", "-batch", "-"], input="\n".join(commands) + "\n")

    def remove_rate_limit(self, source: Host) -> None:
        source.run_in_network(["tc", "qdisc", "del", "dev", "eth0", "root"])

    @contextlib.contextmanager
    def blackout(self, hosts: Sequence[Host]) -> Iterator[None]:
        """Forward no packets from or to these hosts. Their links stay up."""
        self._ip(*(f"link set {_cable(host)} nomaster" for host in hosts))
        try:
            yield
        finally:
            self._ip(*(f"link set {_cable(host)} master {self._bridge(host)}" for host in hosts))

    def dropped(self, target: Host) -> int:
        """Return how many packets to `target` the current rules have dropped."""
        listing = target.run_in_network(["nft", "list", "chain", "inet", "lab", "input"])
        words = listing.split()
        return sum(
            int(words[position + 1]) for position, word in enumerate(words) if word == "packets"
        )

    def heal(self) -> None:
        """Bring every link up and remove all filter rules."""
        for host in self._hosts:
            self.link_up(host)
            host.run_in_network(["nft", "flush", "chain", "inet", "lab", "input"])

    def stop(self) -> None:
        self._relays.close()
        stop_init(self._init)


def _mac(host: Host) -> str:
    """Return a MAC address that stays the same across reboots, as on real hardware."""
    return "02:00:" + ":".join(f"{int(part):02x}" for part in host.address.split("."))


def _cable(host: Host) -> str:
    return f"v-{host.name}"
