"""`kairos open`: the names that it accepts, and its errors.

tests/system/applications/test_open.py opens a real application.
"""

from __future__ import annotations

import json
import time
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner
from kairos_apps import opening
from kairos_apps.authority import Authority
from kairos_apps.proxy import browsers
from kairos_apps.proxy.browsers import START_TIME
from kairos_apps.proxy.connector import Network
from kairos_apps.proxy.names import Translation, Wanted, parse_wanted
from kairos_apps.report import PathReport, Report, State, first_path

from kairos_core import ControlError, Identity
from kairos_testing.served import served_node


@pytest.mark.parametrize(
    ("text", "host", "path"),
    [
        ("shop", "shop.kairos", ""),
        (" Shop.KAIROS. ", "shop.kairos", ""),
        ("api.shop", "api.shop.kairos", ""),
        ("shop.kairos:443", "shop.kairos", ""),
        ("shop/Cart", "shop.kairos", "/Cart"),
        ("HTTPS://shop.kairos./a b?q=%20#top", "shop.kairos", "/a%20b?q=%20#top"),
        ("http://shop.kairos?q=1", "shop.kairos", "/?q=1"),
        ("http://shop.localhost:20001/cart", "shop.kairos", "/cart"),
        ("https://*.shop.kairos", "www.shop.kairos", ""),
    ],
)
def test_an_application_is_named_by_its_name_its_host_or_any_of_its_links(text, host, path):
    assert parse_wanted(text) == Wanted(host, path)


@pytest.mark.parametrize(
    "text", ["", "a b", "-x", "https://example.com", "http://localhost:20001", "a@shop", "\x1b[2J"]
)
def test_other_texts_are_refused_at_once(text):
    with pytest.raises(ValueError, match=r"is not a name below \.kairos"):
        parse_wanted(text)


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ((), ""),
        (("/api", "/"), ""),
        (("/(.*)",), ""),
        (("/wiki/admin", "/wiki"), "/wiki"),
        (("/wiki(/|$)(.*)",), "/wiki"),
        (("/wiki/.*",), "/wiki/"),
    ],
)
def test_the_first_page_is_the_shortest_path(paths, expected):
    report = Report(host="shop.kairos", paths=tuple(PathReport(path, "", State.READY) for path in paths))
    assert first_path(report) == expected


def translation(name: str = "shop.localhost") -> Translation:
    schemes = {"shop.kairos": "https", "login.kairos": "http"}
    return Translation(name=name, port=20001, main_host="shop.kairos", scheme_of=lambda host: schemes.get(host, ""))


@pytest.mark.parametrize(
    ("origin", "expected"),
    [
        ("http://shop.localhost:20001", "https://shop.kairos"),
        ("http://login.localhost:20001", "http://login.kairos"),
        ("http://shop.localhost:3000", None),
        ("http://localhost:20001", None),
        ("http://unknown.localhost:20001", None),
        ("http://shop.localhost.example:20001", None),
        ("http://shop.localhost:20001@example.com", None),
        ("https://example.com", None),
        ("null", None),
    ],
)
def test_only_the_origins_of_the_proxy_become_those_of_the_cluster(origin, expected):
    headers = translation().request_headers([("host", "shop.localhost:20001"), ("Origin", origin)])
    assert headers == [("Host", "shop.kairos"), ("Origin", expected or origin)]


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("Location", "https://shop.kairos:443/a?next=https://shop.kairos", "http://shop.localhost:20001/a?next=https://shop.kairos"),
        ("Location", "//LOGIN.kairos", "http://login.localhost:20001"),
        ("Location", "shop.kairos/relative", None),
        ("Location", "https://shop.kairos.example/", None),
        ("Location", "https://shop.kairos:8443/", None),
        ("Refresh", "0; URL=https://shop.kairos/a", "0; URL=http://shop.localhost:20001/a"),
        ("Set-Cookie", "a=Secure; domain=.Shop.kairos; secure; HttpOnly", "a=Secure; Domain=shop.localhost; HttpOnly"),
        ("Set-Cookie", "a=1; Domain=login.kairos", None),
        ("Set-Cookie", "__Host-a=1; Secure; Path=/", None),
        ("Set-Cookie", "a=1; Secure; SameSite=None", None),
    ],
)  # fmt: skip
def test_redirects_and_cookies_get_local_names(name, value, expected):
    assert translation().response_headers([(name, value)]) == [(name, expected or value)]


def test_a_client_that_uses_plain_localhost_stays_there():
    sent = [("Location", "https://shop.kairos/a"), ("Set-Cookie", "a=1; Domain=shop.kairos")]
    received = [("Location", "http://localhost:20001/a"), ("Set-Cookie", "a=1")]
    assert translation("localhost").response_headers(sent) == received


@pytest.mark.parametrize(
    ("address", "expected"), [("192.0.2.7", True), ("10.1.0.9", False), ("127.0.0.1", False), ("fe80::1", False)]
)
def test_a_laptop_dials_only_load_balancers_outside_the_vpn(address, expected):
    assert Network(vpn={"10.1.0.1": True}).may_dial(address) is expected


def test_a_missing_application_is_reported_with_the_command_that_adds_it(tmp_path):
    with served_node(tmp_path) as node:
        run = partial(CliRunner().invoke, opening.open_application)
        assert "There are no applications" in run(["--api", node.unix]).stdout
        assert json.loads(run(["--json", "--api", node.unix]).stdout) == []
        error = str(run(["Shop.kairos", "--timeout=0", "--api", node.unix]).exception)
    assert "no Ingress has the host shop.kairos. To add one: kubectl create ingress shop" in error


def test_a_link_needs_authorization_and_a_known_host(tmp_path):
    with served_node(tmp_path) as node:
        assert node.ask("POST", "/api/v1/apps/shop.kairos/link", tcp=True).status == 401
        assert node.ask("POST", "/api/v1/apps/a%20b/link").code == "bad_host"
        assert node.ask("POST", "/api/v1/apps/shop.kairos/link").code == "not_found"


@pytest.fixture
def visit(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(browsers, "START_TIME", 60.0)
    monkeypatch.setattr(browsers, "_SNAPS", tmp_path / "snap")
    root = Authority.root(Identity(bytes(range(32)))).certificate
    return browsers.Visit(url="https://shop.kairos", profile="shop", pac="", root=root)


def program(directory: Path, name: str, code: int) -> Path:
    file = directory / name
    file.write_text(f"#!/bin/sh\nexit {code}\n")
    file.chmod(0o700)
    return file


def test_a_profile_keeps_the_users_preferences_when_it_gets_the_root(tmp_path, visit):
    file = tmp_path / "kairos/browsers/chromium/shop/Default/Preferences"
    file.parent.mkdir(parents=True)
    file.write_text('{"zoom": 2}')
    browsers.start_browser(program(tmp_path, "chromium", 0), visit)
    preferences = json.loads(file.read_text())
    [root] = preferences["certificates"]["ca_certificates_with_constraints"]
    assert (preferences["zoom"], root["constraints"]) == (2, {"permitted_dns_names": ["kairos"]})


def test_a_browser_counts_as_started_after_one_and_a_half_seconds(tmp_path, visit, monkeypatch):
    def start(command):
        started.append(real_start(command))
        return started[0]

    started = []
    real_start = browsers.start_detached
    monkeypatch.setattr(browsers, "start_detached", start)
    monkeypatch.setattr(browsers, "START_TIME", START_TIME)  # `visit` has replaced it
    browser = program(tmp_path, "chromium", 0)
    browser.write_text("#!/bin/sh\nexec sleep 30\n")
    began = time.monotonic()
    browsers.start_browser(browser, visit)
    with started[0] as process:
        assert time.monotonic() - began >= 1.5
        assert process.poll() is None
        process.kill()


def test_a_browser_that_fails_is_not_reported_as_started(tmp_path, visit):
    with pytest.raises(ControlError, match="chromium has exited with the code 3"):
        browsers.start_browser(program(tmp_path, "chromium", 3), visit)


@pytest.mark.parametrize(("chosen", "expected"), [("", "chromium"), ("firefox", "firefox"), ("lynx", None)])
def test_the_variable_browser_is_obeyed(tmp_path, monkeypatch, chosen, expected):
    for name in ("chromium", "firefox", "lynx"):
        program(tmp_path, name, 0)
    for name, value in (("PATH", str(tmp_path)), ("DISPLAY", ":0"), ("BROWSER", chosen)):
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(browsers, "is_root", lambda: False)
    assert getattr(browsers.find_browser(), "name", None) == expected
