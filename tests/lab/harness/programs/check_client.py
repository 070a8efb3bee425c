"""Send health checks from a lab host's network, and print each status and duration as JSON.

    check_client.py ADDRESS PORT PATH COUNT PER_SECOND THREADS

A rate of 0 sends as fast as possible. The status is 0 if there was no answer. In PATH, {} stands
for the number of the check. This runs as a standalone program.
"""

import json
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor


def main() -> None:
    address, port, path, count, rate, threads = sys.argv[1:]
    start = time.monotonic()

    def check(number: int) -> tuple[int, float]:
        if float(rate):
            time.sleep(max(0.0, start + number / float(rate) - time.monotonic()))
        began = time.monotonic()
        try:
            with socket.create_connection((address, int(port)), timeout=10) as connection:
                connection.sendall(f"OPTIONS {path.format(number)} HTTP/1.0\r\n\r\n".encode())
                with connection.makefile("rb") as response:
                    status = int(response.readline()[9:12] or 0)
        except OSError:
            status = 0
        return status, time.monotonic() - began

    with ThreadPoolExecutor(int(threads)) as pool:
        json.dump(list(pool.map(check, range(int(count)))), sys.stdout)


if __name__ == "__main__":
    main()
