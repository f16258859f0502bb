"""A fake download server for k3s releases on 127.0.0.1, with faults that a test can switch on."""

from __future__ import annotations

import hashlib
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

Headers = dict[str, str | None]


@dataclass
class Releases:
    """The state of the fake download server: its files, the failures to simulate, and the requests it received."""

    files: dict[str, bytes] = field(default_factory=dict)
    redirects: dict[str, str] = field(default_factory=dict)
    statuses: dict[str, list[int]] = field(default_factory=dict)  # one per request; later requests are served normally
    breaks: list[int] = field(default_factory=list)  # per request: body bytes sent before the connection is cut
    tag: str | None = '"one"'
    ranges: bool = True  # False: Range is ignored
    shift: int = 0  # added to the start offset of a partial response
    wait: float = 0.0  # seconds between pieces of a body
    length: bool = True  # False: the body ends with the connection
    asked: list[tuple[str, Headers]] = field(default_factory=list)
    reached: threading.Event = field(default_factory=threading.Event)  # set by the first request
    url: str = ""
    content_types: dict[str, str] = field(default_factory=dict)

    def add(self, version: str, name: str, content: bytes, sums: str = "sha256sum-amd64.txt") -> None:
        """Add a file to a release, and its line to the checksums."""
        place = f"/{version.replace('+', '%2B')}"
        self.files[f"{place}/{name}"] = content
        line = f"{hashlib.sha256(content).hexdigest()}  {name}\n"
        self.files[f"{place}/{sums}"] = self.files.get(f"{place}/{sums}", b"") + line.encode()

    def asked_for(self, name: str) -> list[Headers]:
        """Return the headers of each request for a file."""
        return [headers for path, headers in self.asked if path.endswith(name)]


class _ReleaseHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    releases: Releases

    def do_GET(self) -> None:
        releases = self.releases
        releases.asked.append((self.path, {name: self.headers[name] for name in ("Range", "If-Range")}))
        releases.reached.set()
        statuses = releases.statuses.get(self.path, [])
        if statuses:
            self._answer(statuses.pop(0), b"no\n")
        elif self.path in releases.redirects:
            self._answer(302, b"elsewhere\n", Location=releases.redirects[self.path])
        elif self.path not in releases.files:
            self._answer(404, b"not here\n")
        else:
            self._send(releases.files[self.path])

    def _send(self, content: bytes) -> None:
        releases = self.releases
        asked = self.headers["Range"]
        tag = {"ETag": releases.tag} if releases.tag else {}
        is_same = self.headers["If-Range"] in (None, releases.tag)
        if not asked or not releases.ranges or not is_same:
            return self._answer(200, content, **tag)
        start = int(asked.removeprefix("bytes=").rstrip("-"))
        if start >= len(content):
            return self._answer(416, b"", **{"Content-Range": f"bytes */{len(content)}"})
        place = f"bytes {start + releases.shift}-{len(content) - 1}/{len(content)}"
        return self._answer(206, content[start + releases.shift :], **tag, **{"Content-Range": place})

    def _answer(self, status: int, body: bytes, **headers: str) -> None:
        releases = self.releases
        self.send_response(status)
        if self.path in releases.content_types:
            self.send_header("Content-Type", releases.content_types[self.path])
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header(*(("Content-Length", str(len(body))) if releases.length else ("Connection", "close")))
        self.end_headers()
        whole = len(body)
        if status in (200, 206) and releases.breaks and len(body) > 200:
            body = body[: releases.breaks.pop(0)]
        with suppress(OSError):  # the client has gone
            for start in range(0, len(body), 1000 if releases.wait else max(len(body), 1)):
                self.wfile.write(body[start : start + 1000] if releases.wait else body)
                time.sleep(releases.wait)
        self.close_connection = self.close_connection or len(body) < whole

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing."""


@contextmanager
def served(certificate: Path | None = None) -> Iterator[Releases]:
    """Run the fake download server in a thread. If `certificate` (a certificate and key file) is given, use TLS."""
    releases = Releases()
    handler = type("Handler", (_ReleaseHandler,), {"releases": releases})
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    if certificate is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    scheme = "https" if certificate else "http"
    releases.url = f"{scheme}://127.0.0.1:{server.server_address[1]}"
    try:
        yield releases
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
