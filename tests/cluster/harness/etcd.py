"""Run a real single-member etcd on this machine."""

import asyncio
import signal
import subprocess
from pathlib import Path

from failoverd import clock
from failoverd.config.daemon_section import Leadership
from failoverd.demo.postgres import free_ports
from failoverd.transport.etcd import EtcdClient, EtcdFailed
from tests.support.waiting import in_vain, wait_until


def at(*urls: str, **more: object) -> Leadership:
    """Return the leadership configuration for these etcd endpoints."""
    return Leadership.model_validate({"kind": "etcd", "endpoints": list(urls), **more})


class Store:
    """A running etcd member."""

    def __init__(self, directory: Path, *more: str, scheme: str = "http") -> None:
        client, peer = free_ports(2)
        self.url = f"{scheme}://127.0.0.1:{client}"
        peers = f"http://127.0.0.1:{peer}"
        command = [
            "etcd", "--data-dir", str(directory / "etcd"), "--listen-client-urls", self.url,
            "--advertise-client-urls", self.url, "--listen-peer-urls", peers,
            "--initial-advertise-peer-urls", peers, "--initial-cluster", f"default={peers}",
            "--logger", "zap", "--log-level", "error", "--bcrypt-cost", "4", *more,
        ]  # fmt: skip
        with (directory / "etcd.log").open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def wait(self) -> None:
        """Wait until etcd answers requests."""
        client = EtcdClient(
            at(
                self.url,
            )
        )

        async def answers() -> None:
            await until_answered(client)
            await client.close()

        asyncio.run(answers())

    def pause(self) -> None:
        """Suspend etcd and wait until all its threads have stopped."""
        self.process.send_signal(signal.SIGSTOP)
        threads = Path(f"/proc/{self.process.pid}/task")

        def all_stopped() -> bool:
            return all(
                "\nState:\tT" in (thread / "status").read_text() for thread in threads.iterdir()
            )

        wait_until(all_stopped, 20, "every thread of etcd stands still")

    def end(self) -> None:
        self.process.send_signal(signal.SIGCONT)
        self.process.kill()
        self.process.wait()


async def until_answered(client):
    deadline = clock.monotonic() + 30
    while True:
        try:
            await client.read("/t/", 10.0)
        except EtcdFailed as failed:
            if clock.monotonic() > deadline:
                raise in_vain(30, "etcd answers", str(failed)) from None
            await asyncio.sleep(0.1)
        else:
            return
