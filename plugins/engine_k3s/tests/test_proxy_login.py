"""A server copies its proxy into the Jobs for Helm, so only its containerd gets the proxy's login."""

import pytest
from kairos_engine_k3s.launch import Launch

from kairos_core import SecretStr
from kairos_sdk.service.environment import environment_with_proxy

LOGIN = "http://ann:p@ss%40word@proxy:3128"
PLAIN = "http://proxy:3128"


def variables(command, url=LOGIN, **own):
    launch = Launch(
        "k3s" if command == "server" else "k3s-agent",
        (command,),
        {name: SecretStr(value) for name, value in own.items()},
    )
    found = environment_with_proxy(launch.definition, {"HTTP_PROXY": url, "HTTPS_PROXY": url})
    return {name: value.get_secret_value() for name, value in found.items() if "HTTPS_PROXY" in name.upper()}


@pytest.mark.parametrize(("url", "plain"), [(LOGIN, PLAIN), ("ann:word@proxy:3128", "proxy:3128")])
def test_on_a_server_only_containerd_gets_the_login(url, plain):
    assert variables("server", url) == {
        "HTTPS_PROXY": plain,
        "https_proxy": plain,
        "CONTAINERD_HTTPS_PROXY": url,
        "CONTAINERD_https_proxy": url,
    }


@pytest.mark.parametrize(("command", "url"), [("agent", LOGIN), ("server", PLAIN)])
def test_a_worker_and_a_proxy_without_a_login_need_no_further_variables(command, url):
    assert variables(command, url) == {"HTTPS_PROXY": url, "https_proxy": url}


def test_a_server_that_still_runs_with_the_login_needs_a_restart():
    lasting = Launch("k3s", ("server",), {}).lasting
    assert environment_with_proxy(lasting, {"HTTPS_PROXY": LOGIN})["HTTPS_PROXY"] == SecretStr(PLAIN)


def test_the_users_own_variables_stay():
    assert variables("server", HTTPS_PROXY=LOGIN) == {"HTTPS_PROXY": LOGIN, "https_proxy": LOGIN}
    assert variables("server", CONTAINERD_HTTPS_PROXY="http://other:1") == {
        "HTTPS_PROXY": PLAIN,
        "https_proxy": PLAIN,
        "CONTAINERD_HTTPS_PROXY": "http://other:1",
    }
