"""`p2p.proxy` reaches the agent's downloads and Kubernetes through the agent's environment."""

import json
import os
from unittest import mock

import pytest

from kairos_core import ConfigError
from kairos_core.config import parse_config
from kairos_sdk.host.agent_proxy import restore_environment, use_proxy
from kairos_sdk.host.download import Downloader
from kairos_sdk.host.proxy import proxy_for
from kairos_testing.agents import Network
from kairos_testing.private_ca import PrivateCa
from kairos_testing.releases import served

URL = "http://joe:p%40ss@proxy.invalid:3128"
NETWORK = Network.new(1)


@pytest.fixture(autouse=True)
def environment():
    with mock.patch.dict(os.environ, {"https_proxy": "http://own.invalid", "NO_PROXY": ".own.invalid"}, clear=True):
        yield


def p2p_with(**proxy):
    return parse_config([("file", NETWORK.cloud_config(proxy=proxy, vpn={"subnet": "198.18.0.0/24"}))]).p2p


def test_the_setting_overrides_the_environment_and_adds_to_its_exceptions():
    use_proxy(p2p_with(url=URL, no_proxy=["*.corp.invalid", "203.0.113.0/24"]))
    assert proxy_for("https://github.invalid") == proxy_for("http://github.invalid") == URL
    for host in ("a.corp.invalid", "a.own.invalid", "203.0.113.7", "198.18.0.2", "10.43.0.1", "a.b.svc", "[fd00::1]"):
        assert proxy_for(f"https://{host}") is None


def test_an_agent_that_restarts_in_place_loses_a_setting_that_was_removed():
    before = dict(os.environ)
    use_proxy(p2p_with())
    assert os.environ == before
    use_proxy(p2p_with(url=URL, ca=PrivateCa.create("Proxy").pem))
    use_proxy(p2p_with(url="http://other.invalid:3128"))
    restore_environment()
    assert os.environ == before


def test_downloads_trust_the_proxys_ca_and_a_pasted_key_goes_no_further(tmp_path):
    authority = PrivateCa.create("Proxy")
    (tmp_path / "server.pem").write_text(authority.issue("localhost"))
    use_proxy(p2p_with(ca=authority.pem + authority.issue("other")))
    assert "PRIVATE KEY" not in json.dumps(dict(os.environ))
    with served(tmp_path / "server.pem") as releases:
        releases.files["/file"] = b"content"
        assert Downloader("tool").read(f"{releases.url.replace('127.0.0.1', 'localhost')}/file", "") == b"content"


@pytest.mark.parametrize(
    "url",
    [
        "joe:hunter2@proxy:3128",
        "socks5://joe:hunter2@proxy",
        "http://joe:hunter2#@proxy",
        "http://joe:hunter2/@proxy",
        "http://joe:hunter2%@proxy",
        "http://corp\\joe:hunter2@proxy",
        "http://joe:hunter2",
        "http://joe:hunter2@proxy/proxy.pac",
    ],
)
def test_a_url_that_kubernetes_would_ignore_is_refused_without_showing_it(url):
    with pytest.raises(ConfigError, match="expected http://HOST:PORT") as caught:
        p2p_with(url=url)
    assert "hunter2" not in str(caught.value)
