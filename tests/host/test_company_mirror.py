"""Downloads from a mirror that needs a login, or has a certificate from a company's own CA."""

import logging
import ssl
import threading
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from kairos_sdk.host.download import Downloader, DownloadError, Timeouts
from kairos_testing.private_ca import PrivateCa
from kairos_testing.releases import served

LOGIN = f"Basic {b64encode(b'ann:hunter2').decode()}"


def read(url):
    return Downloader("tool", timeouts=Timeouts(pauses=())).read(url, "Check the URL.")


@pytest.fixture(autouse=True)
def netrc(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("NETRC", "SSL_CERT_FILE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    (tmp_path / ".netrc").write_text("machine LocalHost login ann password hunter2\ndefault login ann password x\n")
    return tmp_path / ".netrc"


@pytest.fixture
def mirror():
    """`/CODE/PATH` answers with that code unless it gets the login, and then redirects to PATH, if there is one."""
    logins = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            logins.append(self.headers["Authorization"])
            code, _, target = self.path[1:].partition("/")
            is_allowed = code == "200" or logins[-1] == LOGIN
            self.send_response((302 if target else 200) if is_allowed else int(code))
            self.send_header("Location", self.path if target == "loop" else f"http://{target}")
            self.end_headers()
            self.wfile.write(b"content")

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server.server_port, logins
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("code", [401, 403, 404])
def test_a_refused_request_is_repeated_with_the_login_in_netrc(mirror, code):
    port, logins = mirror
    assert read(f"http://localhost:{port}/{code}") == b"content"
    assert logins == [None, LOGIN]


def test_a_wrong_login_is_tried_once_and_the_error_names_the_file(mirror, netrc):
    port, logins = mirror
    netrc.write_text("machine localhost login ann password outdated\n")
    assert read(f"http://localhost:{port}/200") == b"content"
    with pytest.raises(DownloadError, match=r"401 Unauthorized. .*~/.netrc") as caught:
        read(f"http://localhost:{port}/401")
    assert len(logins) == 3
    assert "outdated" not in str(caught.value)


def test_a_redirect_takes_no_login_to_another_host(mirror):
    port, logins = mirror
    with pytest.raises(DownloadError, match="401"):
        read(f"http://localhost:{port}/401/127.0.0.1:{port}/401")
    assert logins == [None, LOGIN, None]


def test_a_redirect_over_plain_http_cannot_ask_for_another_hosts_login(mirror):
    port, logins = mirror
    with pytest.raises(DownloadError, match="401"):
        read(f"http://127.0.0.1:{port}/200/localhost:{port}/401")
    assert logins == [None, None]


def test_a_redirect_cannot_pass_off_its_host_as_one_with_a_login(mirror):
    port, logins = mirror
    with pytest.raises(DownloadError):
        read(f"http://localhost:{port}/200/127.0.0.1:{port}\\@localhost/401")
    assert LOGIN not in logins


def test_the_target_of_a_redirect_reaches_no_debug_log(mirror, caplog):
    caplog.set_level(logging.DEBUG)
    port, _ = mirror
    assert read(f"http://localhost:{port}/200/localhost:{port}/200") == b"content"
    assert "/200" not in caplog.text


def test_a_loop_of_logins_and_redirects_ends(mirror):
    with pytest.raises(DownloadError, match="invalid redirect"):
        read(f"http://localhost:{mirror[0]}/401/loop")


def test_an_invalid_netrc_is_reported_without_its_content(mirror, netrc, caplog):
    netrc.write_text("machine localhost login ann password two hunter2\n")
    with pytest.raises(DownloadError, match="401"):
        read(f"http://localhost:{mirror[0]}/401")
    assert ".netrc is ignored" in caplog.text
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "CURL_CA_BUNDLE"])
@pytest.mark.parametrize("is_intermediate", [False, True])
def test_a_ca_that_curl_accepts_is_accepted(tmp_path, monkeypatch, variable, is_intermediate):
    def like_python_3_13(create=ssl.create_default_context):
        context = create()
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", like_python_3_13)
    authority = PrivateCa.create("Company", PrivateCa.create("Root") if is_intermediate else None)
    (tmp_path / "ca.pem").write_text(authority.pem)
    (tmp_path / "server.pem").write_text(authority.issue("localhost"))
    with served(tmp_path / "server.pem") as releases:
        releases.files["/file"] = b"content"
        url = f"{releases.url.replace('127.0.0.1', 'localhost')}/file"
        with pytest.raises(DownloadError, match="SSL_CERT_FILE"):
            read(url)
        monkeypatch.setenv(variable, str(tmp_path / "ca.pem"))
        assert read(url) == b"content"
