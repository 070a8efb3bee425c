"""Receives webhooks over HTTPS on loopback, and appends each body to a file as one line.

Usage: https_receiver.py PORT CERTIFICATE_AND_KEY FILE
"""

import http.server
import sys
from pathlib import Path


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with Path(sys.argv[3]).open("ab") as file:
            file.write(body.strip() + b"\n")
        self.send_response(204)
        self.end_headers()


address = ("127.0.0.1", int(sys.argv[1]))
http.server.HTTPSServer(address, Handler, certfile=sys.argv[2]).serve_forever()
