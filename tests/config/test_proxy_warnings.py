"""A proxy's value that cannot work is reported, and so is a password that k3s would put into its Jobs."""

import pytest

from kairos_core import SecretStr
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from kairos_sdk.host.agent_proxy import proxy_environment
from kairos_sdk.service.definition import Service
from kairos_sdk.service.environment import environment_with_proxy
from tests.config.conftest import TOKEN

SECTIONS = load_plugins().sections()
PLAIN = "http://proxy:3128"
LOGIN = "http://ann:hunter2@proxy:3128"
ADVISED = (
    f"env: {{HTTP_PROXY: '{PLAIN}', HTTPS_PROXY: '{PLAIN}', "
    f"CONTAINERD_HTTP_PROXY: '{LOGIN}', CONTAINERD_HTTPS_PROXY: '{LOGIN}'}}"
)


def read(p2p, k3s=""):
    config = parse_config([("a.yaml", f"p2p: {{network_token: {TOKEN}, {p2p}}}\nk3s: {{{k3s}}}")], SECTIONS)
    assert "hunter2" not in " ".join(config.warnings)
    return config


@pytest.mark.parametrize(
    "entry",
    ["10.*", "192.168.*.*", "*corp.example", "10.1.", "10.0.0.1-10.0.0.9", "*", "a.example/v2", "10.0.0.0/255.0.0.0"],
)
def test_an_exception_that_cannot_work_is_reported(entry):
    [warning] = read(f"proxy: {{url: '{PLAIN}', no_proxy: ['{entry}']}}").warnings
    assert warning.startswith(f"p2p.proxy.no_proxy: '{entry}' ")


def test_the_usual_exceptions_give_no_warning():
    entries = "localhost, '*.corp.example', .svc, my-host, 'a.example:5000', 192.0.2.1, 192.0.2.1/24, '::1', 'fd00::/8'"
    assert read(f"proxy: {{url: '{PLAIN}', no_proxy: [{entries}]}}").warnings == ()


@pytest.mark.parametrize(("url", "word"), [("http://proxy:80800", "port"), ("http://ann:'hunter2'@proxy:1", "quotes")])
def test_a_url_that_cannot_work_is_reported(url, word):
    [warning] = read(f'role: worker, proxy: {{url: "{url}"}}').warnings
    assert word in warning


@pytest.mark.parametrize(
    ("url", "k3s", "exposed"),
    [
        (LOGIN, "", "p2p.proxy.url"),
        (LOGIN, f"env: {{HTTP_PROXY: '{PLAIN}'}}", "p2p.proxy.url"),
        (LOGIN, "args: [--disable-helm-controller=false]", "p2p.proxy.url"),
        (LOGIN, f"enabled: false, {ADVISED}", "p2p.proxy.url"),
        ("", "env: {https_proxy: 'ann:hunter2@proxy:3128'}", "k3s.env.https_proxy"),
        (LOGIN, ADVISED, ""),
        (LOGIN, "replace_env: true", ""),
        (PLAIN, "", ""),
    ],
)
def test_the_warning_about_helms_jobs_appears_exactly_if_the_server_gets_the_password(url, k3s, exposed):
    config = read(f"proxy: {{url: '{url}'}}", k3s)
    assert [each.partition(": ")[0] for each in config.warnings] == ([exposed] if exposed else [])
    assert all("anybody who may read Pods or Jobs in kube-system" in each for each in config.warnings)

    own = config.settings["k3s"].in_force
    service = Service("k3s", ("k3s",), own.env, no_proxy=None if own.replace_env else ())
    variables = environment_with_proxy(service, proxy_environment(config.p2p))
    copied = [value.get_secret_value() for name, value in variables.items() if not name.startswith("CONTAINERD_")]
    assert any("hunter2" in each for each in copied) == bool(exposed)


def test_with_the_advised_settings_containerd_keeps_the_login_and_the_exceptions():
    config = read(f"proxy: {{url: '{LOGIN}', no_proxy: [.corp.example]}}", ADVISED)
    variables = environment_with_proxy(
        Service("k3s", ("k3s",), config.settings["k3s"].env), proxy_environment(config.p2p)
    )
    assert variables["CONTAINERD_HTTPS_PROXY"] == SecretStr(LOGIN)
    assert {".corp.example", "10.0.0.0/8"} <= set(variables["NO_PROXY"].get_secret_value().split(","))


@pytest.mark.parametrize(
    ("p2p", "k3s"), [("role: worker", ""), ("plugins: {engine: k0s}", ""), ("", "args: [--disable-helm-controller]")]
)
def test_a_machine_that_creates_no_such_jobs_gets_no_warning(p2p, k3s):
    assert read(f"proxy: {{url: '{LOGIN}'}}, {p2p}", k3s).warnings == ()
