"""One-to-one NAT, as in a cloud: hosts reach and see each other by addresses on no interface."""

from collections.abc import Sequence

from tests.lab.harness.hosts.host import Host

PUBLIC_NETWORK = "198.51.100.0/24"


def public_address(host: Host) -> str:
    return host.address.replace("192.0.2.", "198.51.100.")


def put_behind_nat(hosts: Sequence[Host]) -> None:
    """Translate the addresses of new connections among these hosts."""
    for host in hosts:
        peers = [(peer.address, public_address(peer)) for peer in hosts if peer is not host]
        outgoing = "".join(f"ip daddr {public} dnat to {own}; " for own, public in peers)
        incoming = "".join(f"ip saddr {own} snat to {public}; " for own, public in peers)
        host.run_in_network(["ip", "route", "add", PUBLIC_NETWORK, "dev", "eth0"])
        host.run_in_network(
            ["nft", "-f", "-"],
            input=f"table ip one_to_one {{\n"
            f"chain outgoing {{ type nat hook output priority -100; {outgoing} }}\n"
            f"chain incoming {{ type nat hook input priority 100; {incoming} }}\n}}\n",
        )
