"""A TCP relay in front of a server, which can be slow or lose its connections without a trace."""

import contextlib
import select
import socket
import threading
from collections.abc import Iterator

CHUNK_BYTES = 16 << 10


class Link:
    def __init__(self, listener: socket.socket, server_port: int, bytes_per_s: float) -> None:
        self.port = listener.getsockname()[1]
        self._listener, self._server_port, self._bytes_per_s = listener, server_port, bytes_per_s
        self._peers: dict[socket.socket, socket.socket] = {}
        self._silenced: list[socket.socket] = []
        self._lock, self.is_closed = threading.Lock(), threading.Event()

    def strand_servers_side(self) -> None:
        """End each connection for its client only, as a firewall does that has lost its state."""
        with self._lock:
            for end in self._peers:
                if end.getsockname()[1] == self.port:
                    end.close()
                else:
                    self._silenced.append(end)
            self._peers.clear()

    def release_servers_side(self) -> None:
        while self._silenced:
            self._silenced.pop().close()

    def run(self) -> None:
        pause_s = 0.0
        while not self.is_closed.wait(pause_s):
            with self._lock:
                ready = select.select([self._listener, *self._peers], [], [], 0.02)[0]
                pause_s = max(1e-4, sum(map(self._forward, ready)) / self._bytes_per_s)
        self.strand_servers_side()
        self.release_servers_side()

    def _forward(self, end: socket.socket) -> int:
        if end is self._listener:
            client = end.accept()[0]
            server = socket.create_connection(("127.0.0.1", self._server_port))
            self._peers |= {client: server, server: client}
        elif end in self._peers:
            with contextlib.suppress(OSError):
                if data := end.recv(CHUNK_BYTES):
                    self._peers[end].sendall(data)
                    return len(data)
            self._peers.pop(peer := self._peers.pop(end)).close()
            peer.close()
        return 0


@contextlib.contextmanager
def link_to(server_port: int, bytes_per_s: float = float("inf")) -> Iterator[Link]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        link = Link(listener, server_port, bytes_per_s)
        thread = threading.Thread(target=link.run)
        thread.start()
        try:
            yield link
        finally:
            link.is_closed.set()
            thread.join()
