"""One rule decides which requests go through a proxy."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from kairos_sdk.host.download import Downloader
from kairos_sdk.host.proxy import proxy_for


@pytest.mark.parametrize(
    ("url", "is_proxied"),
    [
        ("https://example.org/a", True),
        ("https://198.51.100.7:443", True),
        ("https://notcorp.example", True),
        ("https://mirror.example:444", True),
        ("http://example.org/a", False),
        ("https://me:secret@git.corp.example:8443", False),
        ("https://me:secret@mirror.example:8443", False),
        ("https://203.0.113.9:9000", False),
        ("https://[2001:db8::7]:9000", False),
        ("https://192.168.1.5", False),
        ("https://localhost:8443", False),
        ("https://ntfy.default.svc", False),
    ],
)
def test_no_proxy_has_names_and_networks_and_private_addresses_need_no_entry(monkeypatch, url, is_proxied):
    monkeypatch.setenv("https_proxy", "proxy.example:3128")
    monkeypatch.setenv("http_proxy", "")
    monkeypatch.setenv("no_proxy", ".corp.example, 203.0.113.0/24,2001:db8::/32,mirror.example:8443")
    assert proxy_for(url) == ("http://proxy.example:3128" if is_proxied else None)
    monkeypatch.setenv("no_proxy", "*")
    assert proxy_for(url) is None


def test_a_download_that_is_redirected_to_the_lan_leaves_the_proxy_and_its_login_behind(monkeypatch):
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append((self.path, "Proxy-Authorization" in self.headers))
            self.send_response(200 if self.path == "/b" else 302)
            self.send_header("Location", f"http://{address}/b")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        address = f"127.0.0.1:{server.server_port}"
        monkeypatch.setenv("http_proxy", f"http://me:secret@{address}")
        monkeypatch.setenv("no_proxy", "")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            Downloader("tool").read("http://mirror.invalid/a", "")
        finally:
            server.shutdown()
    assert requests == [("http://mirror.invalid/a", True), ("/b", False)]
